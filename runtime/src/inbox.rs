//! Requests of other threads to the tracer.

use std::fmt;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use image::Image;
use image::interrupted_calls::Unfinished;
use image::precopy::Areas;
use image::process_state::memory_policy::Policy;
use paging::precopy::Incoming;
use paging::template::Memory;
use protocol::messages::control::{BodyId, ToHost};
use reasons::{HomeCall, Reason};
use sys::ptrace::SignalInfo;
use sys::ready::Bell;
use sys::thread::lock;
use sys::userfault::Userfault;

use crate::arrival::Arrival;
use crate::guest::{Chore, Process, Thread};
use crate::host_tid::HostTid;
use crate::lanes::client::CallLane;

/// Whether a process migrates home.
pub(crate) enum Decision {
    /// Yes: its threads have been told to stop.
    Leaves,
    /// No, for this reason.
    Remains(Reason),
}

/// The rest of a call that home has checked, mostly about memory policy.
pub(crate) enum Checked {
    /// Answer the call with this result.
    Answer(i64),
    /// Set this policy.
    Set(Option<Policy>),
    /// Answer with the policy of an address; its pages are on this node of home unless the policy
    /// names another.
    Tell {
        /// Number of the node.
        node: i32,
    },
    /// Check whether the policy of an address takes a home node.
    TakesHomeNode,
    /// Migrate the process home: the host's kernel cannot keep such a policy.
    GoHome(HomeCall),
}

/// How a thread was notified of a signal that is pending at home.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Received {
    /// The signal is about to be delivered.
    Delivered(i32),
    /// sigtimedwait has returned it.
    Waited {
        /// Where the signal's details go; 0: nowhere.
        at: u64,
        /// The rest of a call that the thread continues.
        rest: Option<Unfinished>,
    },
}

/// A body that has yet to run its first instruction.
pub(crate) struct Made {
    pub(crate) image: Image,
    /// In the order of the image's.
    pub(crate) threads: Vec<HostTid>,
    /// Reports the faults on pages that come later.
    pub(crate) userfault: Option<Userfault>,
}

/// A request to the tracer.
pub(crate) enum Order {
    /// Let a stopped thread continue.
    Resume { outer: HostTid },
    /// End the traced call of this thread with a result; `None`: let it make the call.
    Respond { outer: HostTid, result: Option<i64> },
    /// Make a body. An old one of the same pid is replaced.
    Arrive(Box<Arrival>),
    /// Start a body whose clocks have caught up with what its process has seen.
    Start { body: BodyId, made: Box<Made> },
    /// Home's answer to a call of the clone family by this thread, and the lane for its child.
    Born {
        outer: HostTid,
        result: i64,
        lane: Option<Box<CallLane>>,
    },
    /// Home has checked the call at which this thread is stopped.
    Checked {
        outer: HostTid,
        checked: Checked,
        started: Option<Instant>,
    },
    /// Home's answer for a thread that was notified of a signal pending at home: the
    /// signal's details, or `None` if another thread has taken it.
    Taken {
        outer: HostTid,
        received: Received,
        info: Option<SignalInfo>,
    },
    /// The execve of a body has failed: send the signals into it that were
    /// deferred meanwhile, then notify the sender.
    Deliver { body: BodyId, done: Sender<()> },
    /// Stop this thread before its notification is answered, then notify the sender.
    Interrupt { outer: HostTid, done: Sender<()> },
    /// Migrate this process home; the sender receives the decision.
    GoHome {
        body: BodyId,
        reason: Reason,
        decided: Sender<Decision>,
    },
    /// Home has taken over a process, or has refused: then it resumes here.
    Returned {
        body: BodyId,
        result: Result<(), Reason>,
    },
    /// Make a body that waits for the image of this process (pid at home), with room in `areas` for
    /// pre-copied memory; the sender receives where that goes.
    Prepare {
        pid: i32,
        departure: u64,
        areas: Areas,
        done: Sender<Result<Arc<Incoming>, String>>,
    },
    /// Home's answer whether it has room for pre-copied memory of this body, which
    /// is stopped: resume it and notify the sender. `None`: home has no room.
    Precede {
        body: BodyId,
        number: u64,
        goes_on: Option<Sender<()>>,
    },
    /// Discard the waiting body of this departure, unless it runs by now.
    Unprepare { pid: i32, departure: u64 },
    /// Start the process of a template, with `pid` in the guests' namespace; the sender receives its memory.
    StartZygote {
        number: u64,
        pid: i32,
        areas: Areas,
        done: Sender<Result<Memory, String>>,
    },
    /// End the process of a template.
    EndZygote { number: u64 },
    /// All pages of this body have arrived.
    PagesHere { body: BodyId },
    /// A message from home.
    Home(ToHost),
    /// The program resumes at home: end the body without reporting it.
    Discard { body: BodyId },
    /// Home is lost.
    Over,
}

impl Order {
    /// The body that has to be here for the order. Each order without one has a reason.
    #[deny(
        clippy::wildcard_enum_match_arm,
        clippy::match_wildcard_for_single_variants
    )]
    pub(crate) fn body(&self) -> Option<BodyId> {
        match self {
            Order::Deliver { body, .. }
            | Order::Start { body, .. }
            | Order::GoHome { body, .. }
            | Order::Returned { body, .. }
            | Order::Precede { body, .. }
            | Order::PagesHere { body }
            | Order::Discard { body }
            | Order::Home(ToHost::CallHome { body, .. } | ToHost::Remain { body, .. }) => {
                Some(*body)
            }
            // Outer ids are not used again.
            Order::Resume { .. }
            | Order::Respond { .. }
            | Order::Born { .. }
            | Order::Checked { .. }
            | Order::Taken { .. }
            | Order::Interrupt { .. } => None,
            // The body is not made yet, and departures are not used again.
            Order::Arrive(_)
            | Order::Prepare { .. }
            | Order::Unprepare { .. }
            | Order::Home(ToHost::Withdraw { .. }) => None,
            // A body that is still in transit stops before its first instruction.
            Order::Home(ToHost::Freeze { .. } | ToHost::Thaw { .. }) => None,
            // These belong to the process, whichever body it has by now.
            Order::Home(
                ToHost::Signal { .. }
                | ToHost::Waits { .. }
                | ToHost::Kill { .. }
                | ToHost::KillAndFlush { .. },
            ) => None,
            // A template belongs to no process.
            Order::StartZygote { .. } | Order::EndZygote { .. } => None,
            // These end the runtime.
            Order::Over | Order::Home(ToHost::Shutdown) => None,
            // The control lane's thread handles these itself.
            Order::Home(
                ToHost::Place { .. }
                | ToHost::Prepare { .. }
                | ToHost::Files { .. }
                | ToHost::Template { .. }
                | ToHost::Object { .. },
            ) => None,
        }
    }
}

/// Shows what the order is and whom it is about, and nothing of the program.
impl fmt::Debug for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Order::Resume { outer } => write!(f, "Resume {outer}"),
            Order::Respond { outer, .. } => write!(f, "Respond {outer}"),
            Order::Arrive(arrival) => write!(f, "Arrive {}", arrival.image.pid),
            Order::Start { body, .. } => write!(f, "Start {body:?}"),
            Order::Born { outer, result, .. } => write!(f, "Born {outer} {result}"),
            Order::Checked { outer, .. } => write!(f, "Checked {outer}"),
            Order::Taken { outer, info, .. } => write!(f, "Taken {outer} {}", info.is_some()),
            Order::Deliver { body, .. } => write!(f, "Deliver {body:?}"),
            Order::Interrupt { outer, .. } => write!(f, "Interrupt {outer}"),
            Order::GoHome { body, .. } => write!(f, "GoHome {body:?}"),
            Order::Returned { body, result } => write!(f, "Returned {body:?} {}", result.is_ok()),
            Order::Prepare { pid, departure, .. } => write!(f, "Prepare {pid} {departure}"),
            Order::Precede { body, number, .. } => write!(f, "Precede {body:?} {number}"),
            Order::Unprepare { pid, departure } => write!(f, "Unprepare {pid} {departure}"),
            Order::StartZygote { number, .. } => write!(f, "StartZygote {number}"),
            Order::EndZygote { number } => write!(f, "EndZygote {number}"),
            Order::PagesHere { body } => write!(f, "PagesHere {body:?}"),
            Order::Home(message) => message.fmt(f),
            Order::Discard { body } => write!(f, "Discard {body:?}"),
            Order::Over => f.write_str("Over"),
        }
    }
}

/// Orders that the tracer has not yet carried out.
pub(crate) struct Inbox {
    orders: Mutex<Vec<Order>>,
    bell: Bell,
}

impl Inbox {
    pub(crate) fn new(bell: Bell) -> Inbox {
        Inbox {
            orders: Mutex::default(),
            bell,
        }
    }

    /// Adds an order and wakes the tracer.
    pub(crate) fn send(&self, order: Order) {
        recorder::event!("order {order:?}");
        lock(&self.orders).push(order);
        self.bell.ring();
    }

    /// Has the tracer stop `thread` behind the call that it is in. Returns `false` if the tracer is gone.
    pub(crate) fn stop_behind_call(&self, thread: &Thread) -> bool {
        let (done, is_done) = mpsc::channel();
        let outer = thread.outer;
        self.send(Order::Interrupt { outer, done });
        is_done.recv().is_ok()
    }

    /// Has the tracer do `chore` at that stop. Returns `false` if the tracer is gone.
    pub(crate) fn run_behind_call(&self, thread: &Thread, chore: Chore) -> bool {
        thread.chores.add(chore);
        self.stop_behind_call(thread)
    }

    /// Asks for the migration home of a process whose `call` works only there, and waits for the decision.
    pub(crate) fn migrate_home(&self, process: &Process, call: HomeCall) -> Decision {
        self.migrate_home_for(process, Reason::Called(call))
    }

    /// The same for any `reason`.
    pub(crate) fn migrate_home_for(&self, process: &Process, reason: Reason) -> Decision {
        let (decided, decision) = mpsc::channel();
        self.send(Order::GoHome {
            body: process.body,
            reason,
            decided,
        });
        // The sender is dropped if the process ends meanwhile.
        decision.recv().unwrap_or(Decision::Remains(Reason::Ended))
    }

    /// Takes all orders. Only the tracer calls this.
    pub(crate) fn take(&self) -> Vec<Order> {
        std::mem::take(&mut lock(&self.orders))
    }

    /// Waits for an order or a traced thread; at most for the `timeout`.
    pub(crate) fn wait(&self, timeout: Option<std::time::Duration>) {
        self.bell.wait(timeout);
    }
}
