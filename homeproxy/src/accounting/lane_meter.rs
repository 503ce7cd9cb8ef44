//! Measures what the distance from home costs the thread of one lane.
//!
//! The host reports how long it has waited for an answer, in a frame that leaves with its next
//! request. Home subtracts the time that the call took here: a wait4(2) or a read of an empty pipe
//! blocks as long natively. The rest is the cost of the distance.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};

use protocol::messages::calls::MapRequest;
use protocol::messages::waited::Waited;
use protocol::{Fixed, Frame, Kind};
use syscalls::row::Arg;
use syscalls::wire::WireCall;

use crate::accounting::fact::Fact;
use crate::accounting::ledger::Ledger;
use crate::accounting::waits::{FILE_COPY, INTERNAL, Target, Wait};

/// The meter of one lane. It does nothing unless a report or a timeline was asked for.
pub(crate) struct LaneMeter<'a> {
    ledger: Option<&'a Ledger>,
    node: u32,
    /// Arrival of the frame that is being served.
    arrived: Instant,
    /// Time for which the next request was held up behind earlier calls of its process, which may be stopped.
    held_up: Duration,
    /// The last request, until the host has reported its latency.
    request: Option<Request>,
}

struct Request {
    tid: i32,
    call: &'static str,
    target: Target,
    arrived: Instant,
    at_home: Duration,
}

impl<'a> LaneMeter<'a> {
    /// Makes the meter for a lane of the host on `node`.
    pub(crate) fn new(ledger: &'a Ledger, node: u32) -> LaneMeter<'a> {
        LaneMeter {
            ledger: ledger.times_waits_on(node).then_some(ledger),
            node,
            arrived: Instant::now(),
            held_up: Duration::ZERO,
            request: None,
        }
    }

    /// Notes the arrival of a frame for thread `tid`.
    pub(crate) fn begin(&mut self, frame: &Frame<'_>, tid: i32) {
        if self.ledger.is_none() {
            return;
        }
        self.arrived = Instant::now();
        match (frame.kind, MapRequest::decode(frame.payload)) {
            (Kind::DescribeFile, Ok(request)) => {
                self.count(tid, "mmap", of_descriptor(tid, request.source.get()));
            }
            (Kind::FetchFile, _) => self.count(tid, FILE_COPY, Target::None),
            (Kind::Fork, _) => self.count(tid, "clone", Target::None),
            // Calls are counted when they are parsed. Images count towards starts and moves.
            _ => {}
        }
    }

    /// Counts the call in that frame. Call this before it is executed: it may close its descriptor.
    pub(crate) fn call(&mut self, call: &WireCall<'_>, tid: i32) {
        if self.ledger.is_some() {
            let name = syscalls::row(call.nr).map_or(INTERNAL, |row| row.name);
            self.count(tid, name, of_call(call, tid).unwrap_or(Target::None));
        }
    }

    fn count(&mut self, tid: i32, call: &'static str, target: Target) {
        if let Some(ledger) = self.ledger {
            ledger.record(tid, Fact::RoundTrip { call });
        }
        self.request = Some(Request {
            tid,
            call,
            target,
            arrived: self.arrived,
            at_home: Duration::ZERO,
        });
    }

    /// Notes that the next request has been held up `since` then, while the deputy caught up.
    pub(crate) fn held_up(&mut self, since: Instant) {
        if self.ledger.is_some() {
            self.held_up += since.elapsed();
        }
    }

    /// Notes that the request has been executed. Sending its answer is a cost of the distance.
    pub(crate) fn executed(&mut self) {
        if let Some(request) = &mut self.request {
            request.at_home = request.arrived.elapsed() + std::mem::take(&mut self.held_up);
        }
    }

    /// Records the waits that the host reports. `tid`: the lane's present thread.
    pub(crate) fn waited(&mut self, waited: Waited, tid: Option<i32>) {
        let Some(ledger) = self.ledger else { return };
        let record = |wait: &Wait, ago_us| ledger.record(wait.tid, Fact::Waited { wait, ago_us });
        if let Some(answer_us) = waited.answer_us
            && let Some(request) = self.request.take()
        {
            let at_home_us = request.at_home.as_micros() as u64;
            let wait = Wait {
                node: self.node,
                tid: request.tid,
                call: request.call,
                target: request.target,
                distance_us: answer_us.saturating_sub(at_home_us),
                at_home_us,
            };
            // The request was in transit for about half of that.
            let early_us = wait.distance_us / 2;
            let since_us = request.arrived.elapsed().as_micros() as u64;
            record(&wait, since_us + early_us);
        }
        if let Some(tid) = tid.filter(|_| waited.content_us > 0) {
            let wait = Wait {
                node: self.node,
                tid,
                call: if waited.fd < 0 { "lookup" } else { "read" },
                target: of_descriptor(tid, waited.fd),
                distance_us: waited.content_us,
                at_home_us: 0,
            };
            record(&wait, waited.content_us);
        }
    }
}

/// Returns what a call is about: its first path, or else its first descriptor.
fn of_call(call: &WireCall<'_>, tid: i32) -> Option<Target> {
    let row = syscalls::row(call.nr)?;
    let first = |kind| row.args.iter().position(|arg| *arg == kind);
    let fd = first(Arg::Fd).map(|index| call.args[index] as i32);
    let path = first(Arg::Path).and_then(|index| call.path(index));
    Some(match path {
        Some(path) if path.is_absolute() => of_file(path),
        Some(path) => of_file(&link(tid, fd.unwrap_or(libc::AT_FDCWD))?.join(path)),
        None if row.name.starts_with("getdents") => Target::Directory(link(tid, fd?)?),
        None => of_descriptor(tid, fd?),
    })
}

/// Returns the name of a descriptor of thread `tid`, or of its working directory: proc_pid_fd(5).
fn link(tid: i32, fd: i32) -> Option<PathBuf> {
    let link = match fd {
        libc::AT_FDCWD => format!("/proc/{tid}/cwd"),
        fd => format!("/proc/{tid}/fd/{fd}"),
    };
    fs::read_link(link).ok()
}

fn of_descriptor(tid: i32, fd: i32) -> Target {
    link(tid, fd).map_or(Target::None, |name| of_file(&name))
}

/// Returns the directory of a file, by its name alone.
fn of_file(name: &Path) -> Target {
    match name.as_os_str().as_bytes() {
        [b'/', ..] => {}
        text if text.starts_with(b"pipe:") => return Target::Pipe,
        text if text.starts_with(b"socket:") => return Target::Socket,
        _ => return Target::None,
    }
    let mut directory = PathBuf::new();
    for component in name.components() {
        match component {
            Component::ParentDir => drop(directory.pop()),
            other => directory.push(other),
        }
    }
    directory.pop();
    Target::Directory(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_counts_towards_its_directory() {
        let directory = |name: &str| Target::Directory(name.into());
        for (name, target) in [
            (
                "/usr/lib/gcc/../../include/./a.h",
                directory("/usr/include"),
            ),
            ("/../..", directory("/")),
            ("/vmlinuz", directory("/")),
            ("pipe:[12]", Target::Pipe),
            ("socket:[13]", Target::Socket),
            ("anon_inode:[eventfd]", Target::None),
        ] {
            assert_eq!(of_file(Path::new(name)), target, "{name}");
        }
    }
}
