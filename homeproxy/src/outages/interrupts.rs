//! Ctrl-C and SIGTERM while a host is silent. No signal reaches its guests then, so home ends their deputies itself.
//!
//! | since the host was last heard | what ends |
//! |---|---|
//! | SIGINT or SIGTERM from outside the job | each guest that has got one of the two, unless that is a SIGINT which it handles |
//! | a second SIGINT, or SIGTERM to the command | all guests of that host |

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use libc::{SIGINT, SIGTERM};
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

pub(crate) struct Interrupts {
    narrator: Arc<Narrator>,
    signals: VecDeque<Signal>,
    /// Guests that have been told to end.
    ending: HashSet<i32>,
    /// When the user was last told to press Ctrl-C again.
    advised: Option<Instant>,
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
            advised: None,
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
        let recent = Vec::from_iter(
            self.signals
                .iter()
                .copied()
                .filter(|signal| signal.at.elapsed() <= unheard),
        );
        let (guests, mut interrupted) = (core.guests_of(host), HashSet::new());
        let mut outside = recent
            .iter()
            .filter(|signal| signal.is_from_outside)
            .peekable();
        // A deputy that moves, or has a signalfd, keeps signals pending. A second one would leave no trace there.
        let pending = |pid| {
            [SIGINT, SIGTERM]
                .into_iter()
                .find(|signal| is_in("ShdPnd:", pid, *signal) && !is_in("SigIgn:", pid, *signal))
        };
        if host.is_lost()
            || outside.peek().is_none() && guests.iter().all(|pid| pending(*pid).is_none())
        {
            return;
        }
        let insists = |signal: &&Signal| match signal.number {
            SIGINT => !interrupted.insert(signal.pid),
            _ => signal.pid == core.command(),
        };
        let for_all = outside.find(insists).map(|signal| signal.number);
        // Guests with snapshots get their signals at home.
        if matches!(stake, Stake::Snapshots(_)) || for_all.is_some() && guests.is_empty() {
            return host.give_up("it is silent, and the job is to end");
        }
        let handlers = lock(&host.outlive_interrupts).clone();
        for pid in guests {
            let own = recent
                .iter()
                .filter(|signal| signal.pid == pid)
                .map(|signal| signal.number)
                .max();
            let is_handled =
                own == Some(SIGINT) && handlers.contains(&pid) && core.has(core.command());
            match for_all
                .or(own.filter(|_| !is_handled))
                .or_else(|| pending(pid))
            {
                Some(signal) => self.end(core, host, pid, signal),
                None if is_handled && self.advised.is_none_or(|at| at.elapsed() > unheard) => {
                    self.advised = Some(Instant::now());
                    self.narrator.warn(&format!("process {pid} gets Ctrl-C when node {} is back: press it again to end the job now", host.name));
                }
                None => {}
            }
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
        if [SIGINT, SIGTERM].contains(&number) && !is_in("SigIgn:", pid, number) {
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
