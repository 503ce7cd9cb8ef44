//! Signals that stay pending at home until the body takes them.
//!
//! Other signals stop the deputy at once and go to the body, where they stay pending if the body
//! blocks them. But a signalfd at home does not see what is pending there, and no timer counts it
//! as its overrun. So signals for which the process has a signalfd or a timer are blocked in the
//! deputy, and stay pending in the kernel at home. The host is notified and sends a plain signal
//! into the body, which stays pending there as long as the body blocks it. When the body receives
//! that signal, or takes it by sigtimedwait, the deputy takes the real one. If a signalfd was read
//! meanwhile there is none, and the body has received nothing.
//!
//! A blocked signal stops no thread. It is reported by a signalfd in an epoll set. Both are made by
//! the deputy, since a signalfd belongs to the process that waits for it, and then moved here. A
//! reader of a signalfd also sees signals of its own: so the thread that waits for reports keeps
//! one pending that it never takes. The set is edge-triggered: each signal is reported once.

pub(crate) mod set;

use std::os::fd::AsFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use image::deputy::{GEOMETRY, raise_limits};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::signal::{SigSet, Signal, raise};
use protocol::messages::calls::ResultFlags;
use protocol::messages::control::ToHost;
use sys::pidfd;
use sys::thread::{SMALL_STACK_BYTES, lock};
use sys::window::{Call, Mailbox};

use crate::inbox::{Inbox, Order};
use crate::process::deputies::Deputies;
use crate::process::deputy::{Deputy, DeputyThread};
use set::{Waiting, Watch, bit};

/// Offset in a mailbox's data at which the kernel writes the set of pending signals.
const PENDING_AT: usize = GEOMETRY.data_bytes - 256;
/// The signal that the waiting thread keeps pending for itself.
const OWN_SIGNAL: Signal = Signal::SIGURG;

/// Reports pending signals of all deputies to their hosts.
pub(crate) struct SignalWatch {
    deputies: Arc<Deputies>,
    inbox: Arc<Inbox>,
    /// The epoll sets of all deputies, once there is one. `None`: they cannot be watched.
    epoll: OnceLock<Option<Epoll>>,
}

impl SignalWatch {
    pub(crate) fn new(deputies: &Arc<Deputies>, inbox: &Arc<Inbox>) -> SignalWatch {
        SignalWatch {
            deputies: Arc::clone(deputies),
            inbox: Arc::clone(inbox),
            epoll: OnceLock::new(),
        }
    }

    /// Adds `set` to the signals of the thread's process that stay pending at home. The tracer has
    /// the deputy's other threads block them; one that stops for such a signal before that is made
    /// to block it then.
    pub(crate) fn hold(self: &Arc<Self>, thread: &DeputyThread, mailbox: &mut Mailbox, set: u64) {
        if !thread.deputy.waiting().add(set) {
            return;
        }
        let base = thread.place.address + mailbox.data_offset();
        mailbox.data()[..8].copy_from_slice(&set.to_ne_bytes());
        let how = libc::SIG_BLOCK as u64;
        mailbox.call(Call::new(libc::SYS_rt_sigprocmask, &[how, base, 0, 8]));
        let pid = thread.deputy.pid;
        let (done, blocked) = std::sync::mpsc::channel();
        self.inbox.order(Order::HoldSignals { pid, done });
        // Before the call returns: a signal that has stopped another thread is not pending, and a signalfd would miss it.
        let _ = blocked.recv();
        self.watch(thread, mailbox);
    }

    /// Starts to watch a deputy's signals, if some of them stay pending at home.
    pub(crate) fn watch(self: &Arc<Self>, thread: &DeputyThread, mailbox: &mut Mailbox) {
        let waiting = thread.deputy.waiting();
        if waiting.set() == 0 || waiting.watch.get().is_some() {
            return;
        }
        let Some(all) = self.epoll() else {
            return;
        };
        match make_watch(thread, mailbox) {
            Ok(watch) => {
                // Edge-triggered, so the events in it need not be read.
                let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLET;
                let event = EpollEvent::new(flags, thread.deputy.pid as u64);
                if let Err(error) = all.add(&watch.epoll.0, event) {
                    tracing::warn!("watch pending signals: {error}");
                }
                // Another lane may have been faster: one is enough.
                let _ = waiting.watch.set(watch);
            }
            Err(error) => {
                let pid = thread.deputy.pid;
                tracing::warn!("pending signals of process {pid} are not watched: {error}");
            }
        }
        self.look(&thread.deputy);
    }

    /// Handles the result of the [`probe`] that was executed behind a call: the host is notified of
    /// pending signals before the guest gets the call's result.
    pub(crate) fn after_call(&self, thread: &DeputyThread, mailbox: &mut Mailbox) {
        let mut word = [0; 8];
        word.copy_from_slice(&mailbox.data()[PENDING_AT..PENDING_AT + 8]);
        if u64::from_ne_bytes(word) & thread.deputy.waiting().set() != 0 {
            self.look(&thread.deputy);
        }
    }

    /// Notifies the host of pending signals that it does not know of.
    pub(crate) fn look(&self, deputy: &Deputy) {
        let set = deputy.waiting().set();
        if set == 0 {
            return;
        }
        let mut told = lock(&deputy.waiting().told);
        let mut tell = |tid: i32, pending: u64| {
            for signal in (1..=64).filter(|signal| pending & set & bit(*signal) != 0) {
                if told.insert((tid, signal)) {
                    let pid = deputy.pid;
                    self.deputies.tell_signal(deputy, |seq| ToHost::Waits {
                        pid,
                        tid,
                        seq,
                        signal,
                    });
                }
            }
        };
        let pid = deputy.pid;
        for tid in sys::process::threads(pid) {
            let status = sys::proc_text::read(format!("/proc/{pid}/task/{tid}/status"));
            let status = status.unwrap_or_default();
            let pending = |name| sys::proc_text::set_field(&status, name).unwrap_or(0);
            tell(tid, pending("SigPnd:"));
            tell(0, pending("ShdPnd:"));
        }
    }

    /// Returns the set of all deputies' sets. The first call starts the thread that waits for it.
    fn epoll(self: &Arc<Self>) -> Option<&Epoll> {
        let epoll = self.epoll.get_or_init(|| {
            let own = Arc::clone(self);
            let started =
                sys::thread::spawn("signal-watch", SMALL_STACK_BYTES, move || own.report());
            let made = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(std::io::Error::from);
            match started.and(made) {
                Ok(epoll) => Some(epoll),
                Err(error) => {
                    tracing::error!("watch pending signals: {error}");
                    None
                }
            }
        });
        epoll.as_ref()
    }

    /// Looks after each deputy that has a new pending signal.
    fn report(&self) {
        let mut own = SigSet::empty();
        own.add(OWN_SIGNAL);
        let armed = own.thread_block().and_then(|()| raise(OWN_SIGNAL));
        if let Err(error) = armed {
            return tracing::error!("watch pending signals: {error}");
        }
        let Some(epoll) = self.epoll.wait() else {
            return;
        };
        let mut events = [EpollEvent::empty(); 16];
        loop {
            let count = match epoll.wait(&mut events, EpollTimeout::NONE) {
                Ok(count) => count,
                Err(nix::errno::Errno::EINTR) => 0,
                Err(error) => return tracing::error!("watch pending signals: {error}"),
            };
            for event in &events[..count] {
                if let Some(deputy) = self.deputies.deputy(event.data() as i32) {
                    empty(deputy.waiting());
                    self.look(&deputy);
                }
            }
        }
    }
}

/// Has the deputy's thread make the descriptors that report its pending signals.
fn make_watch(thread: &DeputyThread, mailbox: &mut Mailbox) -> std::io::Result<Watch> {
    let deputy = &thread.deputy;
    let _limits = raise_limits(deputy.pid).map_err(std::io::Error::other)?;
    let base = thread.place.address + mailbox.data_offset();
    let events = (libc::EPOLLIN | libc::EPOLLET) as u32;
    let data = mailbox.data();
    data[..8].fill(0xff);
    // A packed `struct epoll_event`.
    data[8..12].copy_from_slice(&events.to_ne_bytes());
    data[12..20].fill(0);
    let mut call = |nr, args: &[u64]| match mailbox.call(Call::new(nr, args)) {
        result if result < 0 => Err(std::io::Error::from_raw_os_error(-result as i32)),
        result => Ok(result as u64),
    };
    let flags = (libc::SFD_CLOEXEC | libc::SFD_NONBLOCK) as u64;
    let signals = call(libc::SYS_signalfd4, &[u64::MAX, base, 8, flags])?;
    let made = call(libc::SYS_epoll_create1, &[libc::EPOLL_CLOEXEC as u64]).and_then(|epoll| {
        let add = libc::EPOLL_CTL_ADD as u64;
        let added = call(libc::SYS_epoll_ctl, &[epoll, add, signals, base + 8]).and_then(|_| {
            let fetch = |fd: u64| pidfd::getfd(deputy.pidfd.as_fd(), fd as i32);
            Ok(Watch {
                epoll: Epoll(fetch(epoll)?),
                _signals: fetch(signals)?,
            })
        });
        let closed = call(libc::SYS_close, &[epoll]);
        added.and_then(|watch| closed.map(|_| watch))
    });
    call(libc::SYS_close, &[signals])?;
    made
}

/// Returns the call that must follow another one in its batch for [`SignalWatch::after_call`]: it
/// finds the pending signals.
pub(crate) fn probe(thread: &DeputyThread, mailbox: &mut Mailbox) -> Option<Call> {
    if thread.deputy.waiting().set() == 0 {
        return None;
    }
    // The call may not be executed.
    mailbox.data()[PENDING_AT..PENDING_AT + 8].fill(0);
    let at = thread.place.address + mailbox.data_offset() + PENDING_AT as u64;
    Some(Call::new(libc::SYS_rt_sigpending, &[at, 8]))
}

/// Takes the report out of a deputy's own set.
fn empty(waiting: &Waiting) {
    if let Some(watch) = waiting.watch.get() {
        // The set has one descriptor at most, and the call fails only if it has none.
        let _ = watch
            .epoll
            .wait(&mut [EpollEvent::empty()], EpollTimeout::ZERO);
    }
}

/// Returns the number of the last signal that the host of `thread` was notified of, for an answer to that host; with
/// [`ResultFlags::MORE_SIGNALS`] if another one is pending here that natively would be taken before the call returns.
pub(crate) fn last_signal(deputies: &Deputies, thread: &DeputyThread) -> (u64, ResultFlags) {
    if thread.deputy.tells_later() {
        // Read the number before the check: a signal that is sent to any host from here on has a higher one.
        let told = deputies.last_signal();
        if set::has_due_signal(thread.tid, Some(thread.deputy.waiting().set())) {
            return (told, ResultFlags::MORE_SIGNALS);
        }
    }
    let told = thread.deputy.signals.load(Ordering::SeqCst);
    (told, ResultFlags::empty())
}
