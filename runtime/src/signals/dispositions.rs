//! What each signal does to a process, as far as the runtime must know. Pure.

use image::deputy::CHILD_FLAGS;
use image::schema::SignalAction;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposition {
    Default,
    Ignored,
    Handled,
}

impl Disposition {
    /// That of the `sa_handler` of sigaction(2).
    pub(crate) fn of(handler: u64) -> Disposition {
        match handler as usize {
            libc::SIG_DFL => Disposition::Default,
            libc::SIG_IGN => Disposition::Ignored,
            _ => Disposition::Handled,
        }
    }

    /// Whether the kernel drops `signal` unless it is blocked.
    pub(crate) fn ignores(self, signal: i32) -> bool {
        match self {
            Disposition::Default => is_ignored_by_default(signal),
            Disposition::Ignored => true,
            Disposition::Handled => false,
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Dispositions {
    /// By the number of the signal, 1 to 64.
    of: [Disposition; 65],
    /// The flags of SIGCHLD that the deputy has too.
    child_flags: u64,
    /// The `sa_handler` of SIGSEGV, which the runtime puts back after a fault of its own making.
    pub(super) fault_handler: u64,
    /// Whether it has SA_RESETHAND.
    handles_one_fault: bool,
}

impl Default for Dispositions {
    fn default() -> Dispositions {
        Dispositions {
            of: [Disposition::Default; 65],
            child_flags: 0,
            fault_handler: 0,
            handles_one_fault: false,
        }
    }
}

impl Dispositions {
    /// Those of an image.
    pub(super) fn of(actions: &[SignalAction]) -> Dispositions {
        let mut all = Dispositions::default();
        for SignalAction { signal, action } in actions {
            let [handler, flags, ..] = *action;
            all.set(*signal, handler, flags);
        }
        all
    }

    pub(super) fn get(&self, signal: i32) -> Disposition {
        self.of[signal.clamp(0, 64) as usize]
    }

    /// Returns whether the deputy's disposition differs now: it ignores the same signals, and has the same flags for SIGCHLD.
    pub(super) fn set(&mut self, signal: i32, handler: u64, flags: u64) -> bool {
        if signal == libc::SIGSEGV {
            self.fault_handler = handler;
            self.handles_one_fault = flags as i32 & libc::SA_RESETHAND != 0;
        }
        let now = Disposition::of(handler);
        let before = std::mem::replace(&mut self.of[signal.clamp(0, 64) as usize], now);
        let mut differs = (before == Disposition::Ignored) != (now == Disposition::Ignored);
        if signal == libc::SIGCHLD {
            let flags = flags & CHILD_FLAGS;
            differs |= std::mem::replace(&mut self.child_flags, flags) != flags;
        }
        differs
    }

    /// Records that the handler of `signal` is about to run.
    pub(super) fn note_handled(&mut self, signal: i32) {
        if signal == libc::SIGSEGV && self.handles_one_fault {
            self.set(signal, libc::SIG_DFL as u64, 0);
        }
    }

    /// Resets handled signals to their default action, as CLONE_CLEAR_SIGHAND does.
    pub(super) fn clear_handlers(&mut self) {
        if self.get(libc::SIGSEGV) == Disposition::Handled {
            self.set(libc::SIGSEGV, libc::SIG_DFL as u64, 0);
        }
        for of in &mut self.of {
            if *of == Disposition::Handled {
                *of = Disposition::Default;
            }
        }
    }
}

/// Whether the default action of `signal` is to do nothing, signal(7).
fn is_ignored_by_default(signal: i32) -> bool {
    matches!(signal, libc::SIGCHLD | libc::SIGURG | libc::SIGWINCH)
}

/// Whether the default action of `signal` is to end the process, signal(7).
pub(crate) fn ends(signal: i32) -> bool {
    use libc::{SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU};
    !is_ignored_by_default(signal)
        && !matches!(signal, SIGCONT | SIGSTOP | SIGTSTP | SIGTTIN | SIGTTOU)
}

#[cfg(test)]
mod tests {
    use super::Disposition::{Handled, Ignored};
    use super::*;

    #[test]
    fn home_hears_only_of_ignored_signals_and_of_the_flags_for_children() {
        let [default, ignore, handler] = [0, 1, 0x1000];
        let (mut all, no_zombies) = (Dispositions::default(), libc::SA_NOCLDWAIT as u64);
        assert!(!all.set(libc::SIGINT, handler, no_zombies));
        assert!(all.set(libc::SIGINT, ignore, 0) && all.set(libc::SIGINT, handler, 0));
        assert!(!all.set(libc::SIGCHLD, handler, libc::SA_RESTART as u64));
        assert!(all.set(libc::SIGCHLD, handler, no_zombies));
        assert!(!all.set(libc::SIGCHLD, default, no_zombies));
    }

    #[test]
    fn ignored_signals_outlast_the_handlers() {
        let action = |signal, handler| SignalAction {
            signal,
            action: [handler, 0, 0, 0],
        };
        let mut all = Dispositions::of(&[action(1, 1), action(2, 0x1000)]);
        assert_eq!([all.get(1), all.get(2)], [Ignored, Handled]);
        all.clear_handlers();
        assert_eq!([all.get(1), all.get(2)], [Ignored, Disposition::Default]);
    }
}
