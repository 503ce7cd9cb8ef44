//! What more than one of the three programs needs. No module imports one that is listed after it.
//!
//! | layer | module | holds |
//! |---|---|---|
//! | basics | `threads` | starting threads, and waiting in them |
//! | | `timed` | a mutex that counts the time for which it is held |
//! | | `clock` | the wall clock, and its difference between machines |
//! | | `encoding` | messages as bytes |
//! | | `record` | record locks |
//! | | `entries` | kinds of files, and the names of conflicts |
//! | | `view` | a process's view of the file systems |
//! | | `interfaces` | this machine's network addresses |
//! | | `interpreters` | the rules of binfmt_misc |
//! | jobs | `console` | signals and the terminal, between mosexec and the leader |
//! | | `pty` | a pseudoterminal that stands for a distant one |
//! | | `transaction` | a task, and all that it has done |
//! | | `job` | a job, and how it has ended |
//! | | `workers` | the variables of `-j` |
//! | | `output` | the output of a detached job |
//! | | `life` | the states of a detached job |
//! | | `detached` | home's records of detached jobs |
//! | | `setup` | what a deputy is started with |
//! | after a failure | `untold` | messages that wait for a mosexec |
//! | | `dirty_list` | the files that are incomplete |
//! | | `saved` | changes that did not reach home |
//! | transport | `local` | messages between processes of one machine |
//! | | `outbox` | the sending half of a control lane |
//! | | `flow` | the messages of a stream |
//! | | `stream` | relays an open file |
//! | | `sockets` | the messages about sockets |
//! | protocols | `wire` | between the deputy and the host |
//! | | `requests` | between mosexec and the deputy |
//! | | `runtimes` | the start of a host's runtime |

pub(crate) mod clock;
pub(crate) mod console;
pub(crate) mod detached;
pub(crate) mod dirty_list;
pub(crate) mod encoding;
pub(crate) mod entries;
pub(crate) mod flow;
pub(crate) mod interfaces;
pub(crate) mod interpreters;
pub(crate) mod job;
pub mod life;
pub(crate) mod local;
pub(crate) mod outbox;
pub(crate) mod output;
pub(crate) mod pty;
pub(crate) mod record;
pub(crate) mod requests;
pub(crate) mod runtimes;
pub(crate) mod saved;
pub(crate) mod setup;
pub(crate) mod sockets;
pub(crate) mod stream;
pub(crate) mod threads;
pub(crate) mod timed;
pub(crate) mod transaction;
pub(crate) mod untold;
pub(crate) mod view;
pub mod wire;
pub(crate) mod workers;

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Returns a path that leads to an open file, for calls that take no descriptor.
pub(crate) fn by_proc(fd: &impl std::os::fd::AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", fd.as_raw_fd()).into()
}

/// Opens a file with `O_PATH`.
pub(crate) fn locate(path: impl AsRef<Path>) -> io::Result<File> {
    File::options()
        .read(true)
        .custom_flags(libc::O_PATH)
        .open(path)
}

pub(crate) fn error(errno: i32) -> io::Error {
    io::Error::from_raw_os_error(errno)
}
