//! Errors of writes that had returned already.
//!
//! An error belongs to the open file and to the process that has written, wherever they are by then:
//!
//! * The next write, fsync or close of that open file reports it, by any descriptor and in any process of the job.
//! * So does the writer's own next such call, even if another process was first.
//! * If the file is closed before any of them has, the writer's next rename or link fails: that could put it in the place of a sound one.
//! * A writer that no call has told ends with [`STATUS`] instead of 0.
//!
//! The job keeps the errors, so no fork, execve or move has to pass them on. Calls of guests are checked by their lanes, those at
//! home by the tracer.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use sys::proc_text::{descriptors, processes};
use sys::process::have_same_open_file;
use sys::thread::lock;

use super::kin;

/// Exit status of a process that would have reported success: `EX_IOERR` of sysexits(3).
pub(crate) const STATUS: i32 = 74;

/// Calls that report an error of the file in their first argument.
const REPORTING: [i64; 8] = [
    libc::SYS_write,
    libc::SYS_pwrite64,
    libc::SYS_writev,
    libc::SYS_pwritev,
    libc::SYS_pwritev2,
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_close,
];
/// Calls that give a file another name.
const PUBLISHING: [i64; 5] = [
    libc::SYS_rename,
    libc::SYS_renameat,
    libc::SYS_renameat2,
    libc::SYS_link,
    libc::SYS_linkat,
];
/// Calls that may close the last descriptor of a file.
const CLOSING: [i64; 4] = [
    libc::SYS_close,
    libc::SYS_close_range,
    libc::SYS_dup2,
    libc::SYS_dup3,
];

/// The unreported errors of a job.
pub(crate) struct WriteErrors {
    failures: Mutex<Vec<Failure>>,
    /// Whether there are `failures`. It spares other jobs the lock.
    has_any: AtomicBool,
    /// Returns when the tracer sees the next call of each thread at home.
    watch_home: Box<dyn Fn() + Send + Sync>,
}

/// The failed writes of one process to one open file.
struct Failure {
    /// A duplicate of the open file; `None`: the job has closed it.
    file: Option<File>,
    errno: i32,
    /// The process that has written, until it has been told.
    writer: Option<i32>,
    /// Whether a call of any process has reported the error.
    is_reported: bool,
}

fn own(file: &File) -> (i32, i32) {
    (std::process::id().cast_signed(), file.as_raw_fd())
}

impl Failure {
    /// Whether this descriptor, a thread and a number, refers to the open file.
    fn is_of(&self, (tid, fd): (i32, i32)) -> bool {
        let Some(file) = &self.file else {
            return false;
        };
        // Containers forbid kcmp(2). Then every descriptor of the file counts.
        have_same_open_file(own(file), (tid, fd)).unwrap_or_else(|_| {
            let inode = |(tid, fd)| {
                let meta = std::fs::metadata(format!("/proc/{tid}/fd/{fd}")).ok()?;
                Some((meta.dev(), meta.ino()))
            };
            inode(own(file)).is_some_and(|own| Some(own) == inode((tid, fd)))
        })
    }

    /// Counts the descriptors of the open file that thread `tid` has.
    fn descriptors_in(&self, tid: i32) -> usize {
        let all = descriptors(tid).into_iter().flatten();
        all.filter(|fd| self.is_of((tid, *fd))).count()
    }

    fn is_settled(&self) -> bool {
        self.writer.is_none() && (self.is_reported || self.file.is_none())
    }
}

impl WriteErrors {
    pub(crate) fn new(watch_home: impl Fn() + Send + Sync + 'static) -> WriteErrors {
        WriteErrors {
            failures: Mutex::default(),
            has_any: false.into(),
            watch_home: Box::new(watch_home),
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Vec<Failure>) -> T) -> T {
        let mut failures = lock(&self.failures);
        let result = change(&mut failures);
        failures.retain(|failure| !failure.is_settled());
        self.has_any.store(!failures.is_empty(), SeqCst);
        result
    }

    /// Records that a write of process `pid` has failed. Without the open `file` only the exit status reports that. Returns
    /// whether the error is new.
    pub(crate) fn add(&self, pid: i32, file: Option<File>, errno: i32) -> bool {
        let is_new = self.change(|failures| {
            let is_same = |known: &&mut Failure| {
                known.writer == Some(pid) && file.as_ref().is_none_or(|file| known.is_of(own(file)))
            };
            if let Some(known) = failures.iter_mut().find(is_same) {
                known.is_reported = false;
                return false;
            }
            failures.push(Failure {
                file,
                errno,
                writer: Some(pid),
                is_reported: false,
            });
            true
        });
        if is_new {
            (self.watch_home)();
        }
        is_new
    }

    /// Takes the error that call `nr` about descriptor `fd` reports, as its result. Thread `tid` of process `pid` is about to
    /// make the call. Only a close is made all the same.
    pub(crate) fn take(&self, (pid, tid): (i32, i32), nr: i64, fd: i32) -> Option<i64> {
        if self.has_any() && PUBLISHING.contains(&nr) {
            return self.change(|failures| {
                let is_due = |of: &&mut Failure| {
                    of.writer == Some(pid) && of.file.is_none() && !of.is_reported
                };
                let failure = failures.iter_mut().find(is_due)?;
                failure.is_reported = true;
                Some(-i64::from(failure.errno))
            });
        }
        if !self.has_any() || !REPORTING.contains(&nr) {
            return None;
        }
        self.change(|failures| {
            let mut result = None;
            for failure in failures.iter_mut().filter(|of| of.is_of((tid, fd))) {
                let is_writer = failure.writer == Some(pid);
                if is_writer || !failure.is_reported {
                    result = Some(-i64::from(failure.errno));
                    failure.is_reported = true;
                }
                // Few programs check the close of a duplicate.
                if is_writer && (nr != libc::SYS_close || failure.descriptors_in(tid) == 1) {
                    failure.writer = None;
                }
            }
            result
        })
    }

    /// Records that a process has made call `nr`.
    pub(crate) fn note_call(&self, nr: i64) {
        if CLOSING.contains(&nr) {
            self.close_unused();
        }
    }

    /// Closes the files that no process of the job has open any more: their locks must end, and they may be executed.
    pub(crate) fn close_unused(&self) {
        if self.has_any() {
            self.change(|failures| {
                let job = Vec::from_iter(processes().filter(|pid| kin::is_of_job(*pid)));
                for failure in failures {
                    if job.iter().all(|pid| failure.descriptors_in(*pid) == 0) {
                        failure.file = None;
                    }
                }
            });
        }
    }

    /// Forgets process `pid`, which has ended. Others that have its open files are still told.
    pub(crate) fn forget(&self, pid: i32) {
        if self.has_any() {
            self.change(|failures| {
                for failure in failures {
                    failure.writer.take_if(|writer| *writer == pid);
                }
            });
            self.close_unused();
        }
    }

    /// Whether any process is yet to be told of an error.
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(SeqCst)
    }

    /// Whether a write of process `pid` has failed, and no call has told it.
    pub(crate) fn is_untold(&self, pid: i32) -> bool {
        let is_own = |failure: &Failure| failure.writer == Some(pid);
        self.has_any() && lock(&self.failures).iter().any(is_own)
    }
}
