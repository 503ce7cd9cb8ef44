//! Home's records of detached jobs. Each has a directory with the job's name, until `--attach` has collected it.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use node::api::job::shown;
use protocol::messages::supervisor_setup::Detached;
use serde::{Deserialize, Serialize};

use crate::shared::by_proc;

/// The files of a record: how the job is reached, its status once home has heard that, and lines for the user.
const JOB: &str = "job.json";
const STATUS: &str = "status";
const PROBLEMS: &str = "problems";
/// It exists while the host may have nothing of the job: during its start, and once its end has been reported.
const EXPENDABLE: &str = "expendable";
/// Beyond these bytes a problem is only counted, as an empty line.
const PROBLEM_BYTES_MAX: u64 = 1 << 20;
const NAME_BYTES_MAX: usize = 64;
/// The beginning of the names of its deputies' sockets.
pub(crate) const SOCKET: &str = "detached-";

/// The error of a deputy whose connection has ended within a handover, as when the job ends just then.
pub(crate) const CUT_SHORT: &str = "the job's handover was cut short";
/// A part of a deputy's error if home cannot take a handover's changes.
pub(crate) const NOT_TAKEN: &str = "the job keeps its changes";
/// The errors of a host whose runtime of the job takes long to end, that has no directory of the job, and that has
/// [changes to fetch](crate::life::Answer::Fetch).
pub(crate) const STILL_SAVING: &str = "the job's changes are being saved";
pub(crate) const FORGOTTEN: &str = "it has nothing of the job in ~/.local/state";
pub(crate) const UNFETCHED: &str = "the job's changes have to be fetched";

/// What home needs to reach a job. Later releases read it: fields are only added, with a default.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DetachedJob {
    /// What the user calls it.
    pub name: String,
    /// Its host as ssh knows that, or the number of a private node.
    pub host: String,
    /// Whether it is a private node.
    pub is_embedded: bool,
    pub(crate) has_host_network: bool,
    pub(crate) runtime: Detached,
    /// The beginning of its command line.
    pub command: String,
    /// When it was started, in seconds since 1970.
    pub began_s: u64,
}

/// The open directory of a record.
pub(crate) struct Record(File);

/// The open file with a record's problems. It stays readable when another `--attach` collects the job.
pub(crate) struct Problems(Option<File>);

fn all() -> anyhow::Result<PathBuf> {
    let state = node::api::paths::state_of_user();
    Ok((state.context("detached jobs need HOME or XDG_STATE_HOME: set one")?).join("detached"))
}

/// Checks the name of a job.
///
/// # Errors
/// In words, what is expected.
pub fn check_name(name: &str) -> Result<String, String> {
    let is_plain = |letter: char| letter.is_alphanumeric() || "._-+=,@".contains(letter);
    let is_valid = name.starts_with(char::is_alphanumeric) && name.chars().all(is_plain);
    (is_valid && name.len() <= NAME_BYTES_MAX)
        .then(|| name.to_owned())
        .ok_or_else(|| {
            format!("expected a letter or a digit, then those or ._-+=,@, at most {NAME_BYTES_MAX}")
        })
}

/// Returns this user's detached jobs by their names, each with its status of waitpid(2) if home has heard of its end.
pub fn detached_jobs() -> Vec<(DetachedJob, Option<i32>)> {
    let entries = all().ok().and_then(|all| fs::read_dir(all).ok());
    let read = |entry: fs::DirEntry| {
        let record = Record(File::open(entry.path()).ok()?);
        let status = fs::read_to_string(record.path(STATUS)).unwrap_or_default();
        Some((record.job().ok()?, status.parse().ok()))
    };
    let mut jobs = Vec::from_iter(entries.into_iter().flatten().flatten().filter_map(read));
    jobs.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
    jobs
}

impl Record {
    /// Returns the directory for the job with this `name`.
    pub(crate) fn directory(name: &str) -> anyhow::Result<PathBuf> {
        Ok(all()?.join(name))
    }

    /// Takes a `name` for a new job. It is free again if this process ends before the job is [written](Self::write).
    pub(crate) fn reserve(name: &str) -> anyhow::Result<Record> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700);
        let all = all()?;
        let turn = (builder.create(&all).and_then(|()| File::open(&all)))
            .with_context(|| format!("make {}", all.display()))?;
        // Another start's directory is empty and not locked for a moment. Some file systems have no locks.
        let _ = turn.lock();
        // Starts that were interrupted have left directories without a job.
        for entry in fs::read_dir(all).into_iter().flatten().flatten() {
            let unused = File::open(entry.path()).ok().filter(|it| {
                it.try_lock().is_ok() && matches!(entry.path().join(JOB).try_exists(), Ok(false))
            });
            let _ = unused.map(|_locked| fs::remove_dir_all(entry.path()));
        }
        let path = Record::directory(name)?;
        let made = builder.create(&path);
        let record = (made.and_then(|()| File::open(&path)).map(Record))
            .with_context(|| format!("make {}", path.display()))?;
        let is_starting = matches!(record.0.try_lock(), Err(fs::TryLockError::WouldBlock));
        ensure!(
            !is_starting && !record.path(JOB).exists(),
            "there is a detached job {name} already: choose another name, or collect that job with \
             `mosexec --whole --attach {name}`"
        );
        Ok(record)
    }

    /// Opens the record of a job that may be starting.
    pub(crate) fn at(name: &str) -> anyhow::Result<Record> {
        let path = Record::directory(name)?;
        (File::open(&path).map(Record)).with_context(|| format!("open {}", path.display()))
    }

    /// Opens the record of a job that has started.
    pub(crate) fn open(name: &str) -> anyhow::Result<Record> {
        ensure!(
            Record::directory(name)?.join(JOB).try_exists()?,
            "there is no detached job {name}: `mosps` lists those that you have"
        );
        Record::at(name)
    }

    /// The directory may have been removed, and its name given to another job.
    fn path(&self, file: &str) -> PathBuf {
        by_proc(&self.0).join(file)
    }

    pub(crate) fn job(&self) -> anyhow::Result<DetachedJob> {
        serde_json::from_slice(&fs::read(self.path(JOB))?).context("the job's record is damaged")
    }

    /// Puts the record on the disk.
    pub(crate) fn write(&self, job: &DetachedJob) -> anyhow::Result<()> {
        let mut draft = tempfile::NamedTempFile::new_in(self.path(""))?;
        serde_json::to_writer_pretty(&mut draft, job)?;
        draft.persist(self.path(JOB))?.sync_all()?;
        Ok(self.0.sync_all()?)
    }

    /// Leaves the lock of a [reserved](Self::reserve) record to the job's first deputy.
    pub(crate) fn unlock(&self) {
        // A file system without locks has none to give up.
        let _ = self.0.unlock();
    }

    /// Waits until the last deputy and its guard have ended, and keeps the next one waiting in turn.
    pub(crate) fn lock(&self) {
        // Without locks only the name of the socket keeps two deputies apart.
        let _ = self.0.lock();
    }

    /// Returns a file without a name on the same disk.
    pub(crate) fn temporary_file(&self) -> std::io::Result<File> {
        tempfile::tempfile_in(self.path(""))
    }

    pub(crate) fn note_status(&self, status: i32) {
        // It is only for listings.
        let _ = fs::write(self.path(STATUS), status.to_string());
    }

    pub(crate) fn set_expendable(&self, is_expendable: bool) {
        // Otherwise the user is told to remove the record.
        let _ = match is_expendable {
            true => File::create(self.path(EXPENDABLE)).and_then(|_| self.0.sync_all()),
            false => fs::remove_file(self.path(EXPENDABLE)),
        };
    }

    pub(crate) fn is_expendable(&self) -> bool {
        self.path(EXPENDABLE).exists()
    }

    fn open_problems(&self) -> io::Result<File> {
        let mut options = File::options();
        let options = options.read(true).append(true).create(true).mode(0o600);
        options.open(self.path(PROBLEMS))
    }

    /// Puts `lines` about the job's files on the disk, for the `--attach` that sees its end.
    pub(crate) fn add_problems(&self, lines: &[String]) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        let mut file = self.open_problems()?;
        for line in lines {
            let has_room = file.metadata()?.len() < PROBLEM_BYTES_MAX;
            let line = if has_room { shown(line) } else { String::new() };
            file.write_all((line + "\n").as_bytes())?;
        }
        file.sync_all().and_then(|()| self.0.sync_all())
    }

    pub(crate) fn problems(&self) -> Problems {
        Problems(self.open_problems().ok())
    }

    pub(crate) fn remove(&self) {
        // Another `--attach` has removed it. Without its first file the next start removes the rest.
        let _ = fs::remove_file(self.path(JOB));
        let _ = fs::read_link(by_proc(&self.0)).and_then(fs::remove_dir_all);
    }
}

impl Problems {
    /// Returns each problem once: a handover or a fetch that is repeated reports its problems again.
    pub(crate) fn read(&self) -> Vec<String> {
        let mut bytes = Vec::new();
        let failure = self
            .0
            .as_ref()
            .and_then(|mut file| file.read_to_end(&mut bytes).err());
        let (text, mut seen) = (String::from_utf8_lossy(&bytes), HashSet::new());
        let (counted, mut named): (Vec<_>, Vec<_>) = text.lines().partition(|line| line.is_empty());
        // Equal counts stand for different files.
        named.retain(|line| line.starts_with(char::is_numeric) || seen.insert(*line));
        let more = (!counted.is_empty())
            .then(|| format!("there are {} more such problems", counted.len()));
        let failure = failure.map(|error| format!("cannot read the job's problems: {error}"));
        (named
            .into_iter()
            .map(str::to_owned)
            .chain(more)
            .chain(failure))
        .collect()
    }

    /// Drops the problems that the user has been told, and may mend.
    pub(crate) fn clear(&self) {
        // Otherwise the next `--attach` tells them again.
        let _ = self.0.as_ref().map(|file| file.set_len(0));
    }
}

#[test]
fn the_first_format_of_a_record_is_read() {
    let text = r#"{"name":"train","host":"login","is_embedded":false,"has_host_network":true,"command":"train",
        "runtime":{"id":"5e","secret":"c0","is_queued":true,
        "address":{"machine":"gpu7","ips":[],"port":4711,"version":9}},
        "began_s":1800000000}"#;
    let job: DetachedJob = serde_json::from_str(text).unwrap();
    assert_eq!(job.runtime.address.unwrap().port, 4711);
}
