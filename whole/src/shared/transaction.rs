//! A task as a transaction: what it begins with, and what its host sends to the mosexec that stands for it.
//!
//! The task's one stream carries a [`Verdict`], and behind it the bytes of its steps, in their order.

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use node::api::task::Dropped;
use replica::{Kind, Time};
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};

use super::encoding;
use super::entries::{kind_of, mtime};

/// Most bytes that a task writes to files and descriptors. Both machines hold them in memory.
pub(crate) const WRITTEN_BYTES_MAX: u64 = 1 << 30;

/// What a task has of its process at home.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Terms {
    /// What it executes. The first word of its command may be anything.
    pub(crate) file: OsString,
    pub(crate) pid: i32,
    pub(crate) parent: i32,
    pub(crate) group: i32,
    pub(crate) session: i32,
    /// For how long it may compute while it holds back changes or output.
    pub(crate) patience: Duration,
    /// The host has all changes of home up to this time.
    pub(crate) began: Time,
    /// The files and trees that it may change, if its job is confined.
    pub(crate) writable: Option<Vec<OsString>>,
}

/// An inherited file whose stand-in on the host passes nothing on while the task runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Held {
    /// A regular file that the task writes, from this size on.
    File(u64),
    /// The end of a pipe that it writes.
    Output,
    /// The end of a pipe that it must not read.
    Input(Supply),
    /// A connection, which it may only write.
    Socket(Supply),
}

/// What a read of an input would find at home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Supply {
    /// It would wait.
    Nothing,
    /// Some bytes.
    Bytes,
    /// The end.
    End,
}

/// What tells the versions of a file apart. Those of a directory are all alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) kind: Kind,
    version: Option<(u64, Time)>,
}

impl Stamp {
    pub(crate) fn of(meta: &Metadata) -> Stamp {
        Stamp {
            kind: kind_of(FileType::from_raw_mode(meta.mode())),
            version: (!meta.is_dir()).then(|| (meta.len(), mtime(meta))),
        }
    }
}

/// Returns a digest of the names in a directory, or of the bytes of a file.
pub(crate) fn digest(path: &Path) -> io::Result<[u8; 32]> {
    if !path.is_dir() {
        return Ok(blake3::Hasher::new()
            .update_reader(fs::File::open(path)?)?
            .finalize()
            .into());
    }
    let names = fs::read_dir(path)?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort();
    Ok(blake3::hash(names.join("/".as_ref()).as_bytes()).into())
}

/// What a task has learned of a name, and has to hold at its commit.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Observation {
    /// `None`: there is no such name.
    pub(crate) stamp: Option<Stamp>,
    /// Of a directory that it has listed, or of a file that has changed between the task's start and its open.
    pub(crate) digest: Option<[u8; 32]>,
    pub(crate) opened: Access,
    pub(crate) locked: Access,
}

/// The strongest way in which a file has been opened or locked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Access {
    #[default]
    None,
    Reading,
    Writing,
}

/// One change of home. A name that it makes has to be free.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Step {
    /// With its mode.
    Directory(OsString, u32),
    /// With its mode, and the number of its bytes.
    File(OsString, u32, u64),
    /// With its text.
    Symlink(OsString, OsString),
    /// A further name, and the file that gets it.
    Link(OsString, OsString),
    /// A name, and the file that is renamed to it.
    Move(OsString, OsString),
    /// The same for a name that is taken.
    Replace(OsString, OsString),
    Remove(OsString),
    /// So many bytes become the content of a file.
    Rewrite(OsString, u64),
    Mode(OsString, u32),
    /// The atime and the mtime.
    Times(OsString, Time, Time),
    /// So many bytes are written to the inherited file with this index, or else to the terminal.
    Output(Option<usize>, u64),
    /// The offset of an inherited file moves by so many bytes.
    Seek(usize, i64),
}

impl Step {
    /// Returns how many bytes of the stream belong to it.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Step::File(.., bytes) | Step::Rewrite(_, bytes) | Step::Output(_, bytes) => *bytes,
            _ => 0,
        }
    }

    /// Returns the name that it makes, if that was free.
    pub(crate) fn new_name(&self) -> Option<&Path> {
        match self {
            Step::Directory(path, _)
            | Step::File(path, ..)
            | Step::Symlink(path, _)
            | Step::Link(path, _)
            | Step::Move(path, _) => Some(path.as_ref()),
            _ => None,
        }
    }
}

/// All that a task has done.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Transaction {
    /// As of waitpid(2).
    pub(crate) status: i32,
    pub(crate) observed: Vec<(OsString, Observation)>,
    pub(crate) steps: Vec<Step>,
    /// The output for pipes, sockets and the terminal, which follows the steps.
    pub(crate) output: Vec<Step>,
    /// Whether it has called fsync(2).
    pub(crate) is_synced: bool,
}

/// How a task has ended on its host.
pub(crate) type Verdict = Result<Transaction, Dropped>;

/// Begins the stream.
pub(crate) fn write(verdict: &Verdict, mut stream: impl Write) -> io::Result<()> {
    let mut bytes = Vec::new();
    encoding::encode(verdict, &mut bytes);
    stream.write_all(&[&(bytes.len() as u64).to_le_bytes()[..], &bytes].concat())
}

/// Reads what [`write`] has written.
pub(crate) fn read(mut stream: impl Read) -> io::Result<Verdict> {
    let (mut length, mut bytes) = ([0; 8], Vec::new());
    stream.read_exact(&mut length)?;
    (stream.take(u64::from_le_bytes(length))).read_to_end(&mut bytes)?;
    encoding::decode(&mut &bytes[..]).map_err(io::Error::other)
}
