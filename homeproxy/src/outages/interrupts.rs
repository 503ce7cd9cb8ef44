//! The terminal's keys and SIGTERM while a host is silent. No signal reaches its guests then, so home acts on their deputies itself.
//!
//! | since the host was last heard | effect |
//! |---|---|
//! | SIGINT, SIGQUIT or SIGTERM from outside the job | each guest ends that has got one of them, unless that is a key which it handles |
//! | a second such key, or SIGTERM to the command | all guests of that host end |
//! | SIGTSTP | the guest stops: at the second one if it handles that signal |

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use libc::{SIGCONT, SIGINT, SIGQUIT, SIGTERM, SIGTSTP};
use protocol::contact::Stake;
use protocol::messages::control::ToHost;
use sys::proc_text::{set_field, status};
use sys::thread::lock;

use crate::accounting::narrator::Narrator;
use crate::hosts::Host;
use crate::signals::pending::set::bit;
use crate::tracer::{Core, Event, Feature, Gone};

/// Most signals that are remembered, the latest. One Ctrl-C makes two for each guest.
const REMEMBERED_MAX: usize = 64 << 10;
const ENDING: [i32; 3] = [SIGINT, SIGQUIT, SIGTERM];

pub(crate) struct Interrupts {
    narrator: Arc<Narrator>,
    signals: VecDeque<Signal>,
    /// Guests that have been told to end.
    ending: HashSet<i32>,
    /// When the user was last told to press the key of a signal again.
    advised: HashMap<i32, Instant>,
}

#[derive(Clone, Copy)]
struct Signal {
    at: Instant,
    pid: i32,
    number: i32,
    is_from_outside: bool,
}

/// Whether the `set` with this name in `/proc/PID/status` has a signal.
fn is_in(set: &str, pid: i32, signal: i32) -> bool {
    set_field(&status(pid), set).is_some_and(|set| set & bit(signal) != 0)
}

impl Interrupts {
    pub(crate) fn new(narrator: &Arc<Narrator>) -> Interrupts {
        Interrupts {
            narrator: Arc::clone(narrator),
            signals: VecDeque::new(),
            ending: HashSet::new(),
            advised: HashMap::new(),
        }
    }

    /// Acts on the signals of the time for which `host` has been `unheard`.
    pub(crate) fn check(
        &mut self,
        core: &mut Core,
        host: &Arc<Host>,
        unheard: Duration,
        stake: Stake,
    ) {
        if host.is_lost() {
            return;
        }
        let recent = self
            .signals
            .iter()
            .filter(|signal| signal.at.elapsed() <= unheard);
        let (stops, ends): (Vec<_>, Vec<_>) = recent.partition(|signal| signal.number == SIGTSTP);
        self.stop_guests(core, host, unheard, &stops);
        self.end_guests(core, host, (unheard, stake), &ends);
    }

    fn stop_guests(
        &mut self,
        core: &mut Core,
        host: &Arc<Host>,
        unheard: Duration,
        recent: &[Signal],
    ) {
        for pid in core.guests_of(host) {
            let is_handled = lock(&host.key_handlers).contains(&(pid, SIGTSTP));
            // A deputy that moves keeps the signal pending. A second one would leave no trace there.
            let is_pending = core.is_busy(pid)
                && is_in("ShdPnd:", pid, SIGTSTP)
                && !is_in("SigIgn:", pid, SIGTSTP);
            match recent.iter().filter(|signal| signal.pid == pid).count() {
                _ if core.is_stopped(pid) => {}
                0 if !is_pending => {}
                1 if is_handled && !is_pending => self.advise(host, unheard, pid, SIGTSTP),
                _ => {
                    self.forget_stops(pid);
                    core.stop_guest(pid, SIGTSTP);
                }
            }
        }
    }

    fn forget_stops(&mut self, pid: i32) {
        (self.signals).retain(|signal| (signal.pid, signal.number) != (pid, SIGTSTP));
    }

    fn end_guests(
        &mut self,
        core: &mut Core,
        host: &Arc<Host>,
        (unheard, stake): (Duration, Stake),
        recent: &[Signal],
    ) {
        let (guests, mut interrupted) = (core.guests_of(host), HashSet::new());
        let mut outside = recent
            .iter()
            .filter(|signal| signal.is_from_outside)
            .peekable();
        // A deputy that moves, or has a signalfd, keeps signals pending. A second one would leave no trace there.
        let pending = |pid| {
            ENDING
                .into_iter()
                .find(|signal| is_in("ShdPnd:", pid, *signal) && !is_in("SigIgn:", pid, *signal))
        };
        if outside.peek().is_none() && guests.iter().all(|pid| pending(*pid).is_none()) {
            return;
        }
        let insists = |signal: &&Signal| match signal.number {
            SIGTERM => signal.pid == core.command(),
            _ => !interrupted.insert(signal.pid),
        };
        let for_all = outside.find(insists).map(|signal| signal.number);
        // Guests with snapshots get their signals at home.
        if matches!(stake, Stake::Snapshots(_)) || for_all.is_some() && guests.is_empty() {
            return host.give_up("it is silent, and the job is to end");
        }
        let handlers = lock(&host.key_handlers).clone();
        for pid in guests {
            let own = recent.iter().filter(|signal| signal.pid == pid);
            let is_handled =
                |key: &i32| handlers.contains(&(pid, *key)) && core.has(core.command());
            let (handled, fatal): (Vec<_>, Vec<_>) = own.map(|it| it.number).partition(is_handled);
            match for_all.or(fatal.into_iter().max()).or_else(|| pending(pid)) {
                Some(signal) => self.end(core, host, pid, signal),
                None => handled
                    .into_iter()
                    .for_each(|key| self.advise(host, unheard, pid, key)),
            }
        }
    }

    /// Says once in a silence that the key of this `signal` has to wait.
    fn advise(&mut self, host: &Host, unheard: Duration, pid: i32, signal: i32) {
        let (key, effect) = match signal {
            SIGINT => ("Ctrl-C", "end"),
            SIGQUIT => ("the quit key", "end"),
            _ => ("Ctrl-Z", "stop"),
        };
        if self
            .advised
            .get(&signal)
            .is_none_or(|at| at.elapsed() > unheard)
        {
            self.advised.insert(signal, Instant::now());
            self.narrator.warn(&format!(
                "process {pid} gets {key} when node {} is back: press it again to {effect} the job now",
                host.name
            ));
        }
    }

    fn end(&mut self, core: &mut Core, host: &Host, pid: i32, signal: i32) {
        if self.ending.insert(pid) {
            core.deputy(pid)
                .inspect(|deputy| _ = deputy.recovery().expose("it was told to end"));
            host.tell(&ToHost::Kill { pid });
            core.end_guest(pid, Some(signal));
        }
    }
}

impl Feature for Interrupts {
    fn hear(&mut self, _: &mut Core, event: &Event) {
        let (pid, number, is_from_outside) = match event {
            Event::AskedToEnd { pid, signal } => (*pid, *signal, true),
            Event::Signalled { deputy, signal } => (deputy.pid, signal.number(), false),
            _ => return,
        };
        if number == SIGCONT {
            self.forget_stops(pid);
        } else if (number == SIGTSTP || ENDING.contains(&number)) && !is_in("SigIgn:", pid, number)
        {
            self.signals
                .drain(..self.signals.len().saturating_sub(REMEMBERED_MAX));
            self.signals.push_back(Signal {
                at: Instant::now(),
                pid,
                number,
                is_from_outside,
            });
        }
    }

    /// The signals of a process that has ended still show that the user wants an end.
    fn forget(&mut self, gone: Gone) {
        if let Gone::Process { pid, .. } = gone {
            self.ending.remove(&pid);
        }
    }

    fn poll(&mut self, _: &mut Core) -> Option<Instant> {
        None
    }
}
