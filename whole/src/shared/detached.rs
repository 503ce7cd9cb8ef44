//! Home's records of detached jobs. Each has a directory with the job's name, until `--attach` has reported its end.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use protocol::messages::supervisor_setup::Detached;
use serde::{Deserialize, Serialize};

use crate::shared::by_proc;

/// The files of a record: how the job is reached, its status once home has heard that, and lines for the user.
const JOB: &str = "job.json";
const STATUS: &str = "status";
const PROBLEMS: &str = "problems";
const PROBLEM_BYTES_MAX: u64 = 16 << 10;
const NAME_BYTES_MAX: usize = 64;
/// The beginning of the names of its deputies' sockets.
pub(crate) const SOCKET: &str = "detached-";

/// The error of a deputy whose connection has ended within a handover, as when the job ends just then.
pub(crate) const CUT_SHORT: &str = "the job's handover was cut short";

/// What home needs to reach a job. Later releases read it: fields are only added, with a default.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DetachedJob {
    /// What the user calls it.
    pub name: String,
    /// Its host as ssh knows that, or the number of a private node.
    pub host: String,
    pub(crate) is_embedded: bool,
    pub(crate) has_host_network: bool,
    pub(crate) runtime: Detached,
    /// The beginning of its command line.
    pub command: String,
    /// When it was started, in seconds since 1970.
    pub began_s: u64,
}

/// The open directory of a record.
pub(crate) struct Record(File);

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
        // Starts that were interrupted have left empty directories.
        for entry in fs::read_dir(all).into_iter().flatten().flatten() {
            let unused = File::open(entry.path())
                .ok()
                .filter(|it| it.try_lock().is_ok());
            let _ = unused.map(|_locked| fs::remove_dir(entry.path()));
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

    /// Keeps `lines` about the job's files for the `--attach` that sees its end.
    pub(crate) fn add_problems(&self, lines: &[String]) {
        let mut options = File::options();
        let options = options.append(true).create(true).mode(0o600);
        for line in lines {
            let file = options.open(self.path(PROBLEMS)).ok();
            let has_room = |it: &File| it.metadata().is_ok_and(|it| it.len() < PROBLEM_BYTES_MAX);
            // On a full disk the host still names the changes that it has saved.
            let _ = (file.filter(has_room)).map(|mut file| writeln!(file, "{line}"));
        }
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        let text = fs::read_to_string(self.path(PROBLEMS)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    pub(crate) fn remove(&self) {
        // Another `--attach` has removed it.
        let _ = fs::read_link(by_proc(&self.0)).and_then(fs::remove_dir_all);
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
