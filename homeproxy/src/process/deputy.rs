//! Deputies: the half at home of processes whose code runs on another node.

use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use image::interrupted_calls::Shortened;
use image::process_state::own_filters::{FILTERS_MAX, Filter};
use image::restore::at_home::{self, Returning};
use protocol::messages::calls::GONE;
use protocol::messages::control::BodyId;
use reasons::Reason;
use sys::thread::{Ranked, RankedGuard, lock};
use sys::window::{Mailbox, Window};

use super::captured::Captured;
use super::parts::Parts;
use super::write_errors::WriteErrors;
use crate::hosts::host::Host;
use crate::lock_order::{MAILBOX, PLACES};
use crate::process::guest_clock::GuestClock;

/// Lowest result of a call that has returned: -MAX_ERRNO. Marks such as [`GONE`] are lower.
const LOWEST_RESULT: i64 = -4095;

/// First and longest interval at which a call checks whether the signals of its process are still deferred.
const WITHHELD_LOOK: Duration = Duration::from_micros(50);
const WITHHELD_LOOK_MAX: Duration = Duration::from_millis(20);

/// Whether a deputy's thread has returned from a call with this result.
pub(crate) fn has_returned(result: i64) -> bool {
    result >= LOWEST_RESULT
}

/// What may be delegated for a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delegable {
    All,
    /// Only what its deputy has opened: it may lack rights that the home proxy has.
    OpenFiles,
    Nothing,
}

/// A window of a deputy.
#[derive(Clone)]
pub(crate) struct Place {
    /// Our mapping.
    pub(crate) window: Arc<Window>,
    /// Address in the deputy.
    pub(crate) address: u64,
}

/// The deputy of a process whose code runs on another node.
pub(crate) struct Deputy {
    /// Process id.
    pub(crate) pid: i32,
    /// The host of its body, which may still be in transit.
    pub(crate) host: Arc<Host>,
    /// Descriptor of the process.
    pub(crate) pidfd: OwnedFd,
    /// Its present body.
    pub(crate) body: BodyId,
    /// Number of the first body that it has had since it came to its host, or was born there.
    pub(crate) first_body: u64,
    /// Windows mapped in it; children inherit them.
    pub(crate) places: Ranked<Vec<Place>>,
    /// Read-locked while a child is made, write-locked while a window is: a child inherits exactly
    /// the windows in `places`. The tracer never takes it.
    pub(crate) births: RwLock<()>,
    /// Number of the last signal that its host was notified of.
    pub(crate) signals: AtomicU64,
    /// Image of the process until its body runs: if that fails, the process resumes at home.
    pub(crate) image: Mutex<Option<Arc<Captured>>>,
    /// Whether it has been forked and its host has bound no lane to it yet: its body may not exist.
    pub(crate) lacks_body: AtomicBool,
    /// Whether its body has made a call: then it runs, or did, even if its host has not reported
    /// that.
    pub(crate) has_begun: AtomicBool,
    /// Signals that have gone to the host before the body ran. They are delivered at home if it never does.
    pub(crate) early_signals: Mutex<Vec<image::schema::PendingSignal>>,
    /// Whether the last stop signal that has gone to its host has had its effect, or SIGCONT has followed it.
    pub(crate) is_stop_over: AtomicBool,
    /// Whether signals are deferred until its host reports that its body runs.
    pub(crate) is_withheld: AtomicBool,
    /// Whether signals are deferred because it is about to leave its host.
    pub(crate) is_leaving: AtomicBool,
    /// Whether another process had the same descriptor table when it left.
    pub(crate) shares_descriptors: bool,
    /// What may be delegated for it. Its children inherit that.
    pub(crate) delegable: Delegable,
    /// Seccomp filters of its body, noted when that is about to execute a program.
    pub(crate) filters: Mutex<Vec<Filter>>,
    /// Calls that its body has forwarded from its present host.
    pub(crate) calls: AtomicU64,
    /// When and why it has last had to stay on its host, for a reason that lasts.
    pub(crate) refusal: Mutex<Option<(Instant, Reason)>>,
    /// Those of its job.
    pub(crate) write_errors: Arc<WriteErrors>,
    /// What features keep for it.
    pub(crate) parts: Parts,
    pub(crate) clock: GuestClock,
    /// Its host has nothing more to report of its body.
    pub(crate) is_body_over: AtomicBool,
    /// Whether a store into a file that it has mapped has found no room on the disk. It ends by SIGBUS.
    pub(crate) has_lost_store: AtomicBool,
}

/// One thread of a deputy.
pub(crate) struct DeputyThread {
    /// Thread id.
    pub(crate) tid: i32,
    /// Deputy of its process.
    pub(crate) deputy: Arc<Deputy>,
    /// Window with its mailbox.
    pub(crate) place: Place,
    /// Number of its mailbox, also while a lane thread holds the mailbox.
    pub(crate) mailbox_index: usize,
    /// Address of its mailbox in the deputy.
    pub(crate) mailbox_address: u64,
    /// Mailbox of the thread; held by the lane thread during a call.
    pub(crate) mailbox: Arc<Ranked<Mailbox>>,
    /// Request under way, for interruption; 0: none, whatever else the thread has been handed.
    pub(crate) request: AtomicU64,
    /// Request that is to be interrupted. It may not have arrived yet, since it comes on another
    /// connection.
    pub(crate) interrupt: AtomicU64,
    /// Bytes or messages that the call under way had transferred when stops cut it short: its result counts only the rest.
    pub(crate) copied: AtomicU64,
    /// A stop has ended the read under way below its low-water mark.
    pub(crate) is_below_low_water: AtomicBool,
    /// Mailbox and kind (thread or process) of the child that the call under way makes.
    pub(crate) newborn: Mutex<Option<(Place, Mailbox)>>,
    /// Whether that child is a thread.
    pub(crate) newborn_is_thread: AtomicBool,
    /// Whether the call under way makes a child.
    pub(crate) is_forking: AtomicBool,
    /// Whether the thread is in a group-stop, as last seen by the tracer.
    pub(crate) is_stopped: AtomicBool,
    /// Whether the thread no longer belongs to the deputy: the process has migrated home, or to
    /// another host.
    pub(crate) is_over: AtomicBool,
}

impl Deputy {
    /// Whether its body will not run again, or its calls are not executed any more.
    pub(crate) fn is_ending(&self) -> bool {
        self.is_body_over.load(Ordering::SeqCst) || self.has_lost_store.load(Ordering::SeqCst)
    }

    /// Returns the deputy of a `body` that is about to run on `host`. The other fields
    /// have the values of a process that has just been born there; other callers set them with
    /// `..Deputy::new(...)`.
    pub(crate) fn new(
        body: BodyId,
        host: &Arc<Host>,
        pidfd: OwnedFd,
        places: Vec<Place>,
        write_errors: &Arc<WriteErrors>,
    ) -> Deputy {
        Deputy {
            pid: body.pid,
            host: Arc::clone(host),
            pidfd,
            body,
            first_body: body.number,
            places: Ranked::new(&PLACES, places),
            births: RwLock::default(),
            signals: 0.into(),
            image: Mutex::default(),
            lacks_body: false.into(),
            has_begun: false.into(),
            early_signals: Mutex::default(),
            is_stop_over: AtomicBool::new(false),
            is_withheld: false.into(),
            is_leaving: false.into(),
            shares_descriptors: false,
            delegable: Delegable::All,
            filters: Mutex::default(),
            calls: 0.into(),
            refusal: Mutex::default(),
            write_errors: Arc::clone(write_errors),
            parts: Parts::default(),
            clock: GuestClock::new(),
            is_body_over: false.into(),
            has_lost_store: false.into(),
        }
    }

    /// Whether its body is on `host`, or about to be.
    pub(crate) fn is_at(&self, host: &Arc<Host>) -> bool {
        Arc::ptr_eq(&self.host, host)
    }

    /// Whether signals are deferred: until its body runs, or until it has left its host.
    pub(crate) fn tells_later(&self) -> bool {
        self.is_withheld.load(Ordering::SeqCst) || self.is_leaving.load(Ordering::SeqCst)
    }

    /// Notes filter number `index` of its body, and forgets those from there on. Returns the result for
    /// the host, which is untrusted.
    pub(crate) fn note_filter(&self, index: u64, flags: u64, program: &[u8]) -> i64 {
        let mut filters = lock(&self.filters);
        let index = usize::try_from(index).unwrap_or(usize::MAX);
        match Filter::new(program.to_vec(), flags) {
            Some(filter) if index <= filters.len() && index < FILTERS_MAX => {
                filters.truncate(index);
                filters.push(filter);
                0
            }
            _ => -i64::from(libc::EINVAL),
        }
    }
}

impl DeputyThread {
    /// Creates a thread that serves `mailbox` of the window at `place`.
    pub(crate) fn new(
        tid: i32,
        deputy: Arc<Deputy>,
        place: Place,
        mailbox: Mailbox,
    ) -> DeputyThread {
        DeputyThread::serving(tid, deputy, place, Arc::new(Ranked::new(&MAILBOX, mailbox)))
    }

    /// Creates the same thread for `deputy`, which takes the place of its present one.
    pub(crate) fn passed_to(&self, deputy: &Arc<Deputy>) -> DeputyThread {
        let (place, mailbox) = (self.place.clone(), Arc::clone(&self.mailbox));
        DeputyThread::serving(self.tid, Arc::clone(deputy), place, mailbox)
    }

    fn serving(
        tid: i32,
        deputy: Arc<Deputy>,
        place: Place,
        mailbox: Arc<Ranked<Mailbox>>,
    ) -> DeputyThread {
        let (mailbox_index, offset) = {
            let mailbox = lock(&mailbox);
            (mailbox.index(), mailbox.offset())
        };
        DeputyThread {
            tid,
            deputy,
            mailbox_address: place.address + offset,
            place,
            mailbox_index,
            mailbox,
            request: AtomicU64::new(0),
            interrupt: AtomicU64::new(0),
            copied: AtomicU64::new(0),
            is_below_low_water: AtomicBool::new(false),
            newborn: Mutex::new(None),
            newborn_is_thread: AtomicBool::new(false),
            is_forking: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
        }
    }

    /// The body has made a call, so it runs. Waits until its host has received the signals that
    /// came before the call.
    pub(crate) fn begins(&self) {
        let deputy = &self.deputy;
        deputy.has_begun.store(true, Ordering::SeqCst);
        let mut pause = WITHHELD_LOOK;
        while deputy.is_withheld.load(Ordering::SeqCst)
            && !self.is_over.load(Ordering::SeqCst)
            && !deputy.host.is_lost()
        {
            thread::sleep(pause);
            pause = (pause + pause / 16).min(WITHHELD_LOOK_MAX);
        }
    }

    /// Locks the mailbox for the thread of a lane. Waits for calls that were posted without waiting:
    /// they unmap memory, or end the thread.
    pub(crate) fn own_mailbox(&self) -> RankedGuard<'_, Mailbox> {
        let mailbox = lock(&self.mailbox);
        mailbox.wait(None);
        mailbox
    }

    /// Ends all its calls: the thread has ended, or another thread has replaced its program.
    pub(crate) fn abandon(&self) {
        self.place.window.abandon(self.mailbox_index, GONE);
    }

    /// Ends the call under way, if any, with `result`, since the thread will not.
    pub(crate) fn finish(&self, result: i64) {
        self.place.window.finish(self.mailbox_index, result);
    }

    /// Returns the result of the whole call that has ended with `result`.
    pub(crate) fn whole(&self, result: i64) -> i64 {
        match self.copied.swap(0, Ordering::SeqCst) {
            copied if has_returned(result) => Shortened::whole(copied, result),
            _ => result,
        }
    }

    /// Whether the thread has been handed calls that it has not finished.
    pub(crate) fn is_in_call(&self) -> bool {
        self.place.window.is_busy(self.mailbox_index)
    }

    /// Whether request `request` is under way.
    pub(crate) fn is_executing(&self, request: u64) -> bool {
        request != 0 && self.request.load(Ordering::SeqCst) == request && self.is_in_call()
    }
}

/// Returns the deputy's `threads` with their mailboxes, for a restore.
pub(crate) fn returning<'a>(
    threads: &[Arc<DeputyThread>],
    mailboxes: &'a mut [RankedGuard<'_, Mailbox>],
) -> Returning<'a> {
    let places = threads.first().map(|leader| lock(&leader.deputy.places));
    let places = places.iter().flat_map(|places| places.iter());
    Returning {
        windows: places.map(|place| place.address).collect(),
        threads: threads
            .iter()
            .zip(mailboxes)
            .map(|(thread, mailbox)| at_home::DeputyThread {
                tid: thread.tid,
                place: thread.place.address,
                mailbox,
            })
            .collect(),
    }
}

/// Takes the mailboxes of all threads; `None`: a lane holds one.
pub(crate) fn take_mailboxes(
    threads: &[Arc<DeputyThread>],
) -> Option<Vec<RankedGuard<'_, Mailbox>>> {
    let taken = threads.iter().map(|thread| thread.mailbox.try_lock());
    taken.collect()
}
