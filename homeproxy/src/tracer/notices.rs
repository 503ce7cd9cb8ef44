//! What the core tells the features, and asks them.
//!
//! The core calls no feature. It queues notices, and they are handed out in order when its present step is over, before the next
//! stop or order is handled.

use std::sync::Arc;
use std::time::Instant;

use image::interrupted_calls::Unfinished;
use image::process_state::cpu_time::Spent;
use image::process_state::mapped_files::Pinned;
use image::schema::PendingSignal;
use reasons::Reason;

use super::Core;
use crate::hosts::Host;
use crate::inbox::{Request, Returned};
use crate::process::captured::Captured;
use crate::process::deputy::{Deputy, DeputyThread};
use crate::process::new_program::NewProgram;
use crate::shared_files::attachers::Attached;

/// A part of the home proxy that runs on the tracer's thread, keeps its own state, and acts through [`Core`].
pub(crate) trait Feature {
    /// Learns of an event.
    fn hear(&mut self, core: &mut Core, event: &Event);

    /// Drops what it keeps for something that is gone. The kernel reuses its id.
    fn forget(&mut self, gone: Gone);

    /// Does what is due; called before each wait of the tracer. Returns when it has to be called at the latest.
    fn poll(&mut self, core: &mut Core) -> Option<Instant>;
}

pub(crate) enum Notice {
    /// For every feature.
    Event(Event),
    Gone(Gone),
    /// For the features that decide it.
    Question(Question),
    /// The tracer is about to wait.
    Idle,
}

/// What has ended, or is not traced any more.
#[derive(Clone, Copy)]
pub(crate) enum Gone {
    Thread(i32),
    /// Follows its leading thread.
    Process {
        pid: i32,
        was_killed: bool,
    },
}

/// Something that has happened. No feature has to react.
pub(crate) enum Event {
    Born {
        pid: i32,
        parent: i32,
    },
    /// The former program of a process is over. [`Question::Program`] follows.
    Executed {
        pid: i32,
        was_guest: bool,
    },
    /// A new program is about to begin on a host as `start`. Its host does not know yet.
    Placed {
        deputy: Arc<Deputy>,
        start: Arc<Captured>,
    },
    /// A running process leaves home, where it has `spent` that much CPU time.
    Departs {
        pid: i32,
        spent: Spent,
    },
    /// Processes that share memory have left for different hosts.
    Split,
    /// A running process has left the host of `deputy`, where it has `spent` that much.
    Left {
        deputy: Arc<Deputy>,
        spent: Spent,
    },
    /// A guest runs at home again. `is_bound`: it has got a new [`Core::bound`].
    CameHome {
        pid: i32,
        from: Arc<Host>,
        is_bound: bool,
    },
    /// A recalled guest stays on its host. `was_snapshot`: it did not have to leave.
    Resumed {
        deputy: Arc<Deputy>,
        reason: Reason,
        was_snapshot: bool,
    },
    /// A host reports on a body that has ended, or is about to leave.
    Used {
        pid: i32,
        used: Spent,
    },
    /// A process is about to end; `/proc` still shows its program. At home only if it [stops](Start::stops_at_end) there.
    Ending {
        pid: i32,
    },
    /// A process is about to receive SIGILL for an instruction that no node of the job executes.
    UnknownInstruction {
        pid: i32,
    },
    /// A call of a guest is to be interrupted.
    Interrupted {
        deputy: Arc<Deputy>,
    },
    /// A signal has been sent to the host of a guest.
    Signalled {
        deputy: Arc<Deputy>,
        signal: PendingSignal,
    },
    /// Process `pid` has not received a [reserved signal](Core::reserve_signal).
    ReservedSignal {
        pid: i32,
        signal: i32,
    },
    /// A process is about to receive a [request to end](crate::signals::REQUESTS_TO_END) from outside the job.
    AskedToEnd {
        pid: i32,
        signal: i32,
    },
    /// A host is about to end, and takes no more guests.
    HostClosing {
        host: Arc<Host>,
    },
    /// A host is lost. The `incomplete` files may lack what its guests have written last.
    HostLost {
        host: Arc<Host>,
        reason: Reason,
        incomplete: Vec<String>,
    },
}

/// A decision that the core leaves to the features. Its subject waits until they have called the method that is named.
pub(crate) enum Question {
    /// Where does this program run? [`Core::start`], [`Core::keep_waiting`] or [`Core::replace_program`].
    Program(Program),
    /// Which pages is the image of this recalled guest to have? [`Core::ask_for_image`].
    Pages(Arc<Deputy>),
    /// Guest `pid` shares memory with the recalled guest `with`. [`Core::recall_along`], or another recall.
    Sharer { pid: i32, with: Arc<Deputy> },
    /// The images of a recalled group are here. [`Core::resume_images`], or hold, postpone or refuse them.
    Images(Vec<Returned>),
    /// A thread at home has mapped memory that guests may use. [`Core::resume`].
    Attached(HeldThread, Attached),
    /// A thread of the [watched](Core::watch) process `pid` is stopped before or after a system call. [`Core::resume_watched`].
    Call { pid: i32, thread: HeldThread },
    /// A thread of a body has ended. [`Core::end_thread`], now or later.
    ThreadEnded(Arc<DeputyThread>),
    /// A body has ended with a wait status, or has failed. [`Core::end_guest`] or [`Core::fail_guest`], unless it is recovered.
    BodyEnded(Arc<Deputy>, Result<i32, Reason>),
    /// Output may be held for a killed deputy. It ends at [`Order::WritesFinished`](crate::inbox::Order::WritesFinished).
    LastWrites(Arc<Deputy>),
    /// The command ends with this wait status. Its last thread resumes when this has been handled.
    Report(i32),
    /// Another thread wants something of a feature.
    Request(Request),
}

/// A process that is stopped at its execve.
#[must_use = "the process stays stopped"]
pub(crate) struct Program {
    pub(super) pid: i32,
    pub(crate) new: Arc<NewProgram>,
    /// The thread that has made the call, if it is a deputy's.
    pub(super) caller: Option<Arc<DeputyThread>>,
    /// The digests of its files, if they have been read for it.
    pub(super) pinned: Vec<Pinned>,
}

impl Program {
    pub(crate) fn pid(&self) -> i32 {
        self.pid
    }

    /// The deputy of the former program, if that was a guest.
    pub(crate) fn deputy(&self) -> Option<&Arc<Deputy>> {
        self.caller.as_ref().map(|caller| &caller.deputy)
    }
}

/// How a program starts.
pub(crate) struct Start {
    /// Its host, or why it runs at home.
    pub(crate) at: Result<Arc<Host>, Reason>,
    /// Whether it stops at its end if it runs at home, for [`Event::Ending`].
    pub(crate) stops_at_end: bool,
}

/// A stopped thread at home.
#[must_use = "the thread stays stopped"]
pub(crate) struct HeldThread {
    pub(super) tid: i32,
    /// The call that it continues.
    pub(super) rest: Option<Unfinished>,
}

impl HeldThread {
    pub(crate) fn tid(&self) -> i32 {
        self.tid
    }
}

/// The pages that home wants with an image.
pub(crate) enum WantedPages {
    /// All, but they may precede or follow the image.
    Any,
    /// All, with the image.
    All,
    /// Those that were written since the snapshot with this number; 0: there is none.
    Since(u64),
}
