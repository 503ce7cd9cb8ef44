//! Data of the phases in which a process is being stopped, lacks memory, or has to leave its host.
//! The phases themselves are in `table.rs`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Instant;

use image::capture::StoppedThread;
use image::interrupted_calls::Unfinished;
use image::interrupted_calls::wait_start::Seen;
use image::process_state::resend_signals::STOPS;
use reasons::Reason;
use sys::ptrace::Stop;

use super::agenda::Deadline;
use crate::inbox::Returned;

use crate::hosts::Host;
use crate::migration::to_home::postcopy::{Arrival, Offer};
use crate::migration::to_home::precopy::Approach;
use crate::migration::to_host::precopy::Precopy;

/// A process at home whose threads are being stopped.
pub(super) struct Stopping {
    /// Threads that are stopped.
    pub(super) held: HashSet<i32>,
    /// Calls in which threads waited when they were interrupted, by thread id.
    pub(super) waits: HashMap<i32, Seen>,
    /// Interrupted system calls of the stopped threads, by thread id.
    pub(super) unfinished: HashMap<i32, Unfinished>,
    /// When they were interrupted.
    pub(super) since: Instant,
    /// Reason why they are stopped.
    pub(super) goal: Goal,
    /// Processes that leave with it because they share memory; it waits until they are stopped,
    /// too.
    pub(super) with: Vec<i32>,
    /// These go to several hosts, so that their shared memory becomes paged objects.
    pub(super) is_apart: bool,
    /// The next check for threads that do not stop.
    pub(super) check: Deadline,
}

impl Stopping {
    /// The stopped `threads` of process `pid`, for a capture: the leader first.
    pub(super) fn threads(&self, pid: i32, threads: &[i32]) -> Vec<StoppedThread> {
        let stopped = |tid: &i32| StoppedThread {
            tid: *tid,
            at_home: *tid,
            unfinished: self.unfinished.get(tid).copied(),
        };
        let mut stopped: Vec<StoppedThread> = threads.iter().map(stopped).collect();
        stopped.sort_by_key(|thread| (thread.tid != pid, thread.tid));
        stopped
    }

    /// The host that the process is stopped for.
    pub(super) fn host(&self) -> Option<&Arc<Host>> {
        match &self.goal {
            Goal::Leave(to, _) | Goal::Precopy(to) => Some(to),
            Goal::Relax | Goal::Hold => None,
        }
    }

    /// Memory of the process that has been copied to its next host.
    pub(super) fn precopy(&self) -> Option<&Arc<Precopy>> {
        match &self.goal {
            Goal::Leave(_, precopy) => precopy.as_ref(),
            _ => None,
        }
    }
}

/// Reason why the threads of a process at home are stopped.
pub(super) enum Goal {
    /// To copy its memory to this host while it runs.
    Precopy(Arc<Host>),
    /// To migrate to this host, where that memory is already.
    Leave(Arc<Host>, Option<Arc<Precopy>>),
    /// To be traced with the options of a process at home again.
    Relax,
    /// To stay stopped until a feature releases it.
    Hold,
}

/// A process at home that lacks some of its memory.
pub(super) struct PostcopyIn {
    /// Brings the missing memory, for the process and for the children that it has forked since.
    pub(super) arrival: Arc<Arrival>,
    /// Where the process migrates as soon as it has its memory.
    pub(super) next: Option<Arc<Host>>,
    /// Stops of its threads that are handled as soon as it has its memory.
    pub(super) postponed: Vec<(i32, Stop)>,
}

impl PostcopyIn {
    pub(super) fn new(arrival: Arc<Arrival>) -> PostcopyIn {
        PostcopyIn {
            arrival,
            next: None,
            postponed: Vec::new(),
        }
    }
}

/// Why a process is recalled, and where it is to run then.
#[derive(Clone)]
pub(super) struct Purpose {
    pub(super) reason: Reason,
    /// Whether it has to stay at home for a while at least.
    pub(super) binds: bool,
    /// Where it resumes; `None`: at home.
    pub(super) to: Option<Arc<Host>>,
}

impl Purpose {
    /// The process goes to `to`, or home, and is free to leave again.
    pub(super) fn new(reason: Reason, to: Option<Arc<Host>>) -> Purpose {
        Purpose {
            reason,
            binds: false,
            to,
        }
    }
}

/// A process that has to leave its host.
pub(super) struct Recall {
    pub(super) purpose: Purpose,
    /// When home has asked for nothing but a snapshot, after which the process stays; `None`: it has to leave.
    pub(super) snapshot: Option<Instant>,
    /// Most bytes of written pages for which such a snapshot is taken now.
    pub(super) bytes_max: u64,
    /// Who waits to learn whether it could return, if the snapshot is only for that.
    pub(super) examiner: Option<Sender<()>>,
    /// Whether it may first run on until most of its memory has been copied.
    pub(super) can_wait: bool,
    /// Threads whose signals are not deferred yet.
    pub(super) open: HashSet<i32>,
    /// Its number in messages; 0 until the host is asked.
    pub(super) number: u64,
    /// When its host was asked for its image.
    pub(super) asked: Option<Instant>,
    /// Memory of the process that has been copied ahead.
    pub(super) precopy: Option<Arc<Approach>>,
    /// For its memory that follows the image, if it may.
    pub(super) offer: Option<Arc<Offer>>,
    /// Image of the process, while those of the processes that share its memory are missing, or a feature holds it.
    pub(super) returned: Option<Box<Returned>>,

    /// Deferred signals that no mask blocks.
    pub(super) stops: Vec<i32>,
}

impl Recall {
    pub(super) fn new(purpose: Purpose) -> Recall {
        Recall {
            purpose,
            snapshot: None,
            bytes_max: u64::MAX,
            examiner: None,
            can_wait: false,
            open: HashSet::new(),
            number: 0,
            asked: None,
            precopy: None,
            offer: None,
            returned: None,

            stops: Vec::new(),
        }
    }

    /// Has a process that is being stopped for a snapshot leave with that.
    pub(super) fn leave_instead(&mut self, purpose: Purpose) {
        if self.snapshot.take().is_some() {
            (self.purpose, self.bytes_max) = (purpose, u64::MAX);
        }
    }

    /// Whether the host has been asked for its image: it takes no signals any more.
    pub(super) fn is_asked(&self) -> bool {
        self.asked.is_some()
    }

    /// Whether all signals are deferred, and the host has yet to be asked.
    pub(super) fn is_ready_to_ask(&self) -> bool {
        self.open.is_empty() && !self.is_asked()
    }

    /// Defers a signal that no mask blocks until the process has migrated.
    pub(super) fn keep(&mut self, signal: i32) {
        self.continued_by(signal);
        self.stops.push(signal);
    }

    /// SIGCONT takes back what was to stop the process, signal(7).
    pub(super) fn continued_by(&mut self, signal: i32) {
        if signal == libc::SIGCONT {
            self.stops.retain(|kept| !STOPS.contains(kept));
        }
    }
}
