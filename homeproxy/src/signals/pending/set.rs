//! Which signals of one process stay pending at home, and which of them its host knows.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use image::interrupted_calls::signal_sources;
use nix::sys::epoll::Epoll;
use protocol::messages::control::HELD_MAX;
use sys::proc_text::fdinfo::FdInfo;
use sys::proc_text::set_field;
use sys::thread::{Ranked, lock};
use syscalls::wire::WireCall;

use crate::lock_order::TOLD;
use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part};

/// The signals of one deputy that stay pending at home.
pub(crate) struct Waiting {
    /// Bit n-1 for signal n.
    set: AtomicU64,
    /// Pending signals that the host was notified of and has not asked for since: thread (0: the
    /// process) and signal.
    pub(crate) told: Ranked<BTreeSet<(i32, i32)>>,
    pub(crate) watch: OnceLock<Watch>,
}

/// Descriptors that report a deputy's pending signals, for as long as it lives.
pub(crate) struct Watch {
    pub(crate) epoll: Epoll,
    pub(crate) _signals: OwnedFd,
}

impl Default for Waiting {
    fn default() -> Waiting {
        Waiting::new(0)
    }
}

impl Waiting {
    pub(crate) fn new(set: u64) -> Waiting {
        Waiting {
            set: set.into(),
            told: Ranked::new(&TOLD, BTreeSet::new()),
            watch: OnceLock::new(),
        }
    }

    /// Which signals stay pending at home, as bits.
    pub(crate) fn set(&self) -> u64 {
        self.set.load(Ordering::SeqCst)
    }

    /// Whether `signal` stays pending at home.
    pub(crate) fn has(&self, signal: i32) -> bool {
        self.set() & bit(signal) != 0
    }

    /// Adds `set`. Returns whether any of these signals is new.
    pub(crate) fn add(&self, set: u64) -> bool {
        set & !self.set.fetch_or(set, Ordering::SeqCst) != 0
    }

    /// Forgets that the host knows of pending signals of `set`: it is about to take one, or has
    /// made the body discard it. Signals that are still pending then are reported again.
    pub(crate) fn forget(&self, set: u64) {
        lock(&self.told).retain(|(_, signal)| set & bit(*signal) == 0);
    }

    /// As [`Waiting::forget`], if `call` takes or forgets signals.
    pub(crate) fn forget_by(&self, call: &WireCall<'_>) {
        if self.set() == 0 {
            return;
        }
        match i64::from(call.nr) {
            libc::SYS_rt_sigtimedwait => {
                let set = call.input(0, 8).and_then(|bytes| bytes.first_chunk());
                self.forget(set.map_or(0, |bytes| u64::from_ne_bytes(*bytes)));
            }
            libc::SYS_rt_sigaction => self.forget(bit(call.args[0] as i32)),
            _ => {}
        }
    }
}

/// The bit of `signal` in a set; 0 for what is no signal.
pub(crate) fn bit(signal: i32) -> u64 {
    match signal {
        1..=64 => 1 << (signal - 1),
        _ => 0,
    }
}

/// Signals for which process `pid` has a signalfd or, if `timers`, a timer.
pub(crate) fn of_process(pid: i32, timers: bool) -> u64 {
    let mut set = 0;
    for (fd, link) in sys::proc_text::links(pid) {
        if link.as_os_str() == "anon_inode:[signalfd]" {
            let info = FdInfo::of(pid, fd).unwrap_or_default();
            set |= info.number("sigmask:", 16).unwrap_or(0);
        }
    }
    let text = match timers {
        true => sys::proc_text::read(format!("/proc/{pid}/timers")).unwrap_or_default(),
        false => String::new(),
    };
    // Timers that only count show a signal too, which does no harm.
    let signals = text
        .lines()
        .filter_map(|line| line.strip_prefix("signal: "));
    for signal in signals.filter_map(|line| line.split('/').next()?.parse().ok()) {
        set |= bit(signal);
    }
    set & HELD_MAX
}

/// Signals that have to stay pending at home from `call` on, because it makes a signalfd or a timer
/// for them.
pub(crate) fn wanted(call: &WireCall<'_>) -> u64 {
    let nr = i64::from(call.nr);
    match signal_sources::bytes_of(nr) {
        0 => 0,
        bytes => signal_sources::signals_of(nr, call.input(1, bytes)) & HELD_MAX,
    }
}

/// Whether a signal is pending that the thread does not block; `mask`: in the call that it was
/// interrupted in.
pub(crate) fn has_due_signal(tid: i32, mask: Option<u64>) -> bool {
    let status = sys::proc_text::status(tid);
    let set = |name| set_field(&status, name).unwrap_or(0);
    let blocked = mask.unwrap_or_else(|| set("SigBlk:"));
    (set("SigPnd:") | set("ShdPnd:")) & !blocked != 0
}

/// An execve ends the timers, and may close signalfds. At home the kernel delivers what is pending.
impl Part for Waiting {
    const FORK: Fate<Self> = Fate::Carried(|waiting| Waiting::new(waiting.set()));
    const EXECVE: Fate<Self> = Fate::Given;
    const MOVE: Fate<Self> = Fate::Carried(|waiting| Waiting::new(waiting.set()));
    const HOME: AtHome<Self> = AtHome::Dropped;
}

impl Deputy {
    /// Signals that stay pending at home until the body takes them.
    pub(crate) fn waiting(&self) -> &Waiting {
        self.parts.get()
    }
}
