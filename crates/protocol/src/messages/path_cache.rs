//! The path cache: what home has said about paths that the programs of a job look up again and again.
//!
//! Home watches everything that such an answer depends on. Any change begins a new *generation*, in which all
//! earlier answers are void. A host hears of it before any result or signal that could tell a guest of the change.

use serde::{Deserialize, Serialize};

/// Longest file whose whole content is cached.
pub const CONTENT_BYTES_MAX: u64 = 512 << 10;
/// Bytes that are cached of a longer file: the headers of a library.
pub const HEAD_BYTES: u64 = 4096;
/// Longest path that is cached.
pub const PATH_BYTES_MAX: usize = 1024;

/// A host's message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Answered with [`Facts`].
    Examine(Examine),
    /// Guests open no more files of earlier generations, so home may close them. It has no answer.
    Release {
        /// The host's generation.
        generation: u64,
        /// Threads, each with the number of its deferred messages that home has to execute first.
        after: Vec<(i32, u64)>,
    },
}

/// A host's question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examine {
    /// An absolute path.
    #[serde(with = "serde_bytes")]
    pub path: Vec<u8>,
    /// Whether guests open the file.
    pub is_read: bool,
}

/// The result of a call, or its errno; `None`: it may change unnoticed, or changes often.
pub type Known<T> = Option<Result<T, u8>>;

/// `struct stat` of x86-64.
pub type Stat = [u64; 18];

/// Home's answer. The data of its frame are the first bytes of the file, if that can be opened. `F` identifies the
/// content of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts<F> {
    /// The generation in which they hold.
    pub generation: u64,
    /// access(2), by mode.
    pub access: [Known<()>; 8],
    /// stat(2).
    pub stat: Known<Stat>,
    /// lstat(2).
    pub lstat: Known<Stat>,
    /// readlink(2).
    pub link: Known<Vec<u8>>,
    /// open(2) for reading: the number under which home keeps the file.
    pub open: Known<u64>,
    /// The content, if guests have mapped the file before and may execute it.
    pub mapped: Option<F>,
}

/// How a thread sees files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The generation in which this holds.
    pub generation: u64,
    /// Whether it has the root, the mounts and the rights of the home proxy: only then the cache is for it.
    pub is_usual: bool,
    /// Whether it holds for the next program, too: no security module can give that other rights.
    pub outlasts_exec: bool,
    /// Whether its process may hold record locks, fcntl(2).
    pub has_locks: bool,
    /// Its working directory, if a change of that path would be noticed.
    pub directory: Option<Vec<u8>>,
}

/// Who answers from the cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answering {
    /// Nobody.
    Off,
    /// The runtime.
    Host,
    /// Compilers and their tools answer within themselves, the runtime for all others.
    #[default]
    Compilers,
    /// All programs answer within themselves.
    All,
}
