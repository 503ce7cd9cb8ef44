//! Needs of programs, as jobs have learned them. They are stored in the
//! node's state; if the file cannot be read or written, only experience is lost.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::learned::{Entry, Learned};
use serde::{Deserialize, Serialize};
use sys::thread::lock;

use crate::Daemon;
use crate::state::State;

/// Version of the file. A file of another version is replaced.
const VERSION: u32 = 1;
/// Interval at which new knowledge is written.
const KEEP_EVERY: Duration = Duration::from_secs(10);

/// Storage of the learned needs in a file.
#[derive(Debug)]
pub(crate) struct ProfileFile {
    /// Its number of changes when it was written last; `None`: it is written no more.
    written: Option<u64>,
    /// Whether the last attempt has failed; logged once.
    has_failed: bool,
}

/// The file's content.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Kept {
    version: u32,
    programs: Vec<Entry>,
}

/// Reads the learned needs of an earlier daemon; nothing, with a message, if they cannot be read.
pub(crate) fn load(state: &State) -> (Learned, Option<String>) {
    let read = |text: Option<Vec<u8>>| text.map_or(Ok(Learned::default()), |text| parse(&text));
    match state.learned().and_then(read) {
        Ok(learned) => (learned, None),
        Err(error) => {
            let said = format!("the saved program profiles are discarded: {error:#}");
            (Learned::default(), Some(said))
        }
    }
}

fn parse(text: &[u8]) -> anyhow::Result<Learned> {
    /// The fields that tell whether the rest can be read.
    #[derive(Deserialize)]
    struct Head {
        version: u32,
    }
    let head: Head = serde_json::from_slice(text).context("the file is damaged")?;
    ensure!(
        head.version == VERSION,
        "the file is of version {}, this daemon knows version {VERSION}",
        head.version
    );
    let kept: Kept = serde_json::from_slice(text).context("the file is damaged")?;
    Ok(Learned::of(&kept.programs))
}

fn text(learned: &Learned) -> anyhow::Result<Vec<u8>> {
    let kept = Kept {
        version: VERSION,
        programs: learned.entries(),
    };
    let mut text = serde_json::to_vec(&kept)?;
    text.push(b'\n');
    Ok(text)
}

/// Writes again and again what was learned, until the daemon ends.
pub(crate) fn run(daemon: &Arc<Daemon>) {
    loop {
        thread::sleep(KEEP_EVERY);
        keep(daemon);
    }
}

/// Writes what was learned since it was written last, if anything.
pub(crate) fn keep(daemon: &Daemon) {
    let said = lock(&daemon.keeper).keep(&daemon.learned, &daemon.state);
    if let Some(said) = said {
        daemon.event(&said);
    }
}

/// Nothing is written from now on: this node leaves its cluster.
pub(crate) fn stop(daemon: &Daemon) {
    lock(&daemon.keeper).written = None;
}

impl ProfileFile {
    /// For needs that have just been read.
    pub(crate) fn new(learned: &Learned) -> ProfileFile {
        ProfileFile {
            written: Some(learned.changes()),
            has_failed: false,
        }
    }

    /// Writes the needs if it is time. Returns a message for the log when writing begins to fail,
    /// and when it works again.
    fn keep(&mut self, learned: &std::sync::Mutex<Learned>, state: &State) -> Option<String> {
        let written = self.written?;
        let (runs, text) = {
            let learned = lock(learned);
            if learned.changes() == written {
                return None;
            }
            (learned.changes(), text(&learned))
        };
        match text.and_then(|text| state.keep_learned(&text)) {
            Ok(()) => {
                self.written = Some(runs);
                let had_failed = std::mem::replace(&mut self.has_failed, false);
                had_failed.then(|| "program profiles are saved again".to_owned())
            }
            Err(error) => {
                let had_failed = std::mem::replace(&mut self.has_failed, true);
                (!had_failed).then(|| format!("program profiles cannot be saved: {error:#}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::sync::Mutex;

    use proptest::prelude::*;

    use super::*;

    fn some() -> Learned {
        let entry = |number: u32| {
            let text = format!(
                r#"{{"executable":{number},"shape":2,"cpu":0.{number},"memory":9,"calls":0.1}}"#
            );
            serde_json::from_str(&text).unwrap()
        };
        Learned::of(&[2, 3, 4].map(entry))
    }

    #[test]
    fn needs_survive_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let state = State::at(directory.path());
        let (learned, said) = load(&state);
        assert_eq!(
            (learned.programs(), said),
            (0, None),
            "there is no file yet"
        );
        let mut keeper = ProfileFile::new(&learned);
        let learned = Mutex::new(some());
        assert_eq!(keeper.keep(&learned, &state), None);
        let (again, said) = load(&state);
        assert_eq!((again.programs(), said), (3, None));
        for (one, other) in lock(&learned).entries().iter().zip(again.entries()) {
            assert_eq!(one, &other);
        }
        // Nothing new: nothing is written.
        fs::remove_file(directory.path().join("learned.json")).unwrap();
        assert_eq!(keeper.keep(&learned, &state), None);
        assert_eq!(load(&state).0.programs(), 0);
        lock(&learned).clone_from(&some());
        keeper.written = None;
        assert_eq!(keeper.keep(&learned, &state), None, "it leaves");
        assert_eq!(load(&state).0.programs(), 0);
    }

    #[test]
    fn an_unreadable_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let state = State::at(directory.path());
        let path = directory.path().join("learned.json");
        let whole = String::from_utf8(text(&some()).unwrap()).unwrap();
        for (content, expected) in [
            ("", "the file is damaged"),
            (&whole[..whole.len() / 2], "the file is damaged"),
            (
                &whole.replace(":1,", ":9,"),
                "of version 9, this daemon knows version 1",
            ),
            (&whole.replace("cpu", "gpu"), "unknown field `gpu`"),
            (&" ".repeat(8 << 20), "longer than"),
        ] {
            fs::write(&path, content).unwrap();
            let (learned, said) = load(&state);
            let said = said.unwrap();
            assert!(said.contains(expected), "{said}");
            assert_eq!(learned.programs(), 0);
        }
    }

    #[test]
    fn a_write_error_is_reported_once() {
        let directory = tempfile::tempdir().unwrap();
        let state = State::at(directory.path());
        let path = directory.path().join("learned.json");
        // No file can take the place of a directory.
        fs::create_dir(&path).unwrap();
        let learned = Mutex::new(some());
        let mut keeper = ProfileFile::new(&Learned::default());
        let said = keeper.keep(&learned, &state).unwrap();
        assert!(said.contains("cannot be saved: write "), "{said}");
        assert_eq!(keeper.keep(&learned, &state), None, "it was said");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        fs::remove_dir(&path).unwrap();
        let said = keeper.keep(&learned, &state);
        assert_eq!(said.as_deref(), Some("program profiles are saved again"));
        assert_eq!(load(&state).0.programs(), 3);
    }

    #[test]
    fn the_state_of_the_first_release_opens_whole() {
        let directory = tempfile::tempdir().unwrap();
        let state = State::at(directory.path());
        let first = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/release-1");
        for name in ["key", "members.json", "learned.json"] {
            fs::copy(first.join(name), directory.path().join(name)).unwrap();
        }
        let (key, members) = state.load().unwrap();
        let own = members.by_key(&key.public()).expect("the node itself");
        assert_eq!(own.name, "alpha");
        assert_eq!(own.address, "127.0.0.1:17746".parse().ok());
        let (learned, said) = load(&state);
        assert_eq!((learned.programs(), said), (2, None));
    }

    proptest! {
        #[test]
        fn no_content_of_the_file_does_harm(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = parse(&bytes);
        }
    }
}
