//! Needs of programs, learned from the runs that jobs report, on any node. They are stored in the
//! node's state; if the file cannot be read or written, only experience is lost.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::load::Features;
use cluster::program::{Basis, Entry, Learned, Need, Program};
use node::api::daemon::Run;
use serde::{Deserialize, Serialize};
use sys::thread::lock;

use crate::Daemon;
use crate::state::State;

/// Version of the file. A file of another version is replaced.
const VERSION: u32 = 1;
/// Interval at which new knowledge is written.
const KEEP_EVERY: Duration = Duration::from_secs(10);
/// Least CPU time in seconds from which a program's traffic is learned.
const CPU_MIN: f64 = 0.001;

/// Storage of the learned needs in a file.
#[derive(Debug)]
pub(crate) struct Keeper {
    /// Runs that had been learned when it was written last; `None`: it is written no more.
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

/// Takes in some runs.
pub(crate) fn learn(daemon: &Daemon, runs: &[Run]) {
    let own = lock(&daemon.view)
        .own
        .map_or(1.0, |own| f64::from(own.speed));
    let speed_of = |name: &str| {
        let id = daemon.id_of(name)?;
        Some(f64::from(lock(&daemon.view).loads.get(&id)?.0.speed))
    };
    let speed = |name: &str| speed_of(name).unwrap_or(own);
    for run in runs {
        let program = Program::new(run.executable.as_bytes(), &run.arguments);
        let need = need(run, own, speed);
        lock(&daemon.learned).learn(program, need);
    }
}

/// In the policy's words: CPU time as on a core of reference speed.
fn need(run: &Run, own: f64, speed: impl Fn(&str) -> f64) -> Need {
    let away = run.away.iter().map(|(name, cpu)| cpu * speed(name));
    let cpu = run.cpu * own + away.sum::<f64>();
    Need {
        cpu,
        memory: run.memory,
        traffic: run.traffic.per(cpu.max(CPU_MIN)),
        files: run.files,
        basis: match run.away.is_empty() {
            true => Basis::Estimate,
            false => Basis::Measurement,
        },
        features: Features::default(),
    }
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

impl Keeper {
    /// For needs that have just been read.
    pub(crate) fn new(learned: &Learned) -> Keeper {
        Keeper {
            written: Some(learned.runs()),
            has_failed: false,
        }
    }

    /// Writes the needs if it is time. Returns a message for the log when writing begins to fail,
    /// and when it works again.
    fn keep(&mut self, learned: &std::sync::Mutex<Learned>, state: &State) -> Option<String> {
        let written = self.written?;
        let (runs, text) = {
            let learned = lock(learned);
            if learned.runs() == written {
                return None;
            }
            (learned.runs(), text(&learned))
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

    use cluster::link::Traffic;
    use proptest::prelude::*;

    use super::*;

    fn some() -> Learned {
        let mut learned = Learned::default();
        for number in 1..4_u8 {
            let program = Program::new::<&str>(&[number], &[]);
            learned.learn(
                program,
                Need {
                    cpu: f64::from(number) / 3.0,
                    memory: u64::from(number) << 20,
                    traffic: Traffic::of_round_trips(0.1),
                    ..Need::default()
                },
            );
        }
        learned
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
        let mut keeper = Keeper::new(&learned);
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
        let mut keeper = Keeper::new(&Learned::default());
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

    #[test]
    fn cpu_time_counts_by_the_speed_of_the_node_where_it_was_used() {
        let run = Run {
            executable: "/bin/x".to_owned(),
            arguments: Vec::new(),
            cpu: 1.0,
            away: vec![("fast".to_owned(), 2.0), ("gone".to_owned(), 1.0)],
            memory: 5,
            traffic: Traffic::of_round_trips(30.0),
            files: 0,
        };
        let speed = |name: &str| if name == "fast" { 4.0 } else { 2.0 };
        let need = need(&run, 2.0, speed);
        assert_eq!(
            (need.cpu, need.memory, need.traffic.round_trips),
            (12.0, 5, 2.5)
        );
    }

    proptest! {
        #[test]
        fn no_content_of_the_file_does_harm(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = parse(&bytes);
        }
    }
}
