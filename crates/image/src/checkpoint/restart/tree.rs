//! The tree of a restarted job: processes with their pids, sessions and process groups, and zombies.

use std::collections::HashMap;
use std::sync::Arc;

use sys::ptrace::{self, Stop};
use sys::stub;
use sys::window::{Call, Mailbox, Window};

use crate::ImageError;
use crate::checkpoint::schema::{Checkpoint, Kin, Zombie};
use crate::deputy::{Deputised, Standing, map_window_by};
use crate::inject::batches::Maker;
use crate::inject::{Injector, Loan};
use crate::restore::init::{give_birth, start_stub};
use crate::restore::remove_window::stop;
use crate::schema::SignalAction;

/// The window of the first process, which the others inherit. All of them are stopped, except the one
/// that makes calls by it.
pub(super) struct Nursery {
    window: Arc<Window>,
    /// Address of the window in the processes.
    pub(super) address: u64,
    /// Signals that have arrived although all are blocked.
    pub(super) signals: Vec<i32>,
}

impl Nursery {
    /// Stops deputy `pid`, and takes over its window.
    pub(super) fn of(pid: i32, deputy: Deputised) -> Result<Nursery, ImageError> {
        let mut signals = Vec::new();
        stop(pid, &mut signals)?;
        Ok(Nursery {
            window: deputy.window,
            address: deputy.address,
            signals,
        })
    }

    fn mailbox(&self) -> Result<Mailbox, ImageError> {
        let mailbox = self.window.take_mailbox();
        mailbox.ok_or_else(|| ImageError::Refused("no free mailbox in the window".into()))
    }

    /// Has stopped process `pid` make calls, and stops it again.
    pub(super) fn run<T>(
        &mut self,
        pid: i32,
        calls: impl FnOnce(&mut Maker<'_>) -> Result<T, ImageError>,
    ) -> Result<T, ImageError> {
        let mut mailbox = self.mailbox()?;
        start_stub(pid, self.address, &mailbox)?;
        let result = calls(&mut Maker::new(pid, self.address, &mut mailbox))?;
        stop(pid, &mut self.signals)?;
        Ok(result)
    }

    /// Gives stopped process `pid` windows of its own, at `places`.
    pub(super) fn map_windows(
        &self,
        pid: i32,
        places: &[u64],
    ) -> Result<Vec<Standing>, ImageError> {
        const SYSCALL_BYTES: u64 = 2;
        let mailbox = self.mailbox()?;
        let loan = Loan {
            instruction: self.address + stub::calling_offset() - SYSCALL_BYTES,
            scratch: self.address + mailbox.data_offset(),
            from_nowhere: false,
        };
        let mut injector =
            Injector::begin(pid, loan).map_err(ImageError::step("take over a thread", pid))?;
        let windows = places
            .iter()
            .map(|at| map_window_by(&mut injector, pid, *at));
        let windows = windows.collect::<Result<_, _>>()?;
        injector.end_keeping_signals(pid)?;
        Ok(windows)
    }

    /// Makes all processes of `checkpoint` from `first`, and adds them to `born`.
    pub(super) fn raise_tree(
        &mut self,
        first: i32,
        checkpoint: &Checkpoint,
        born: &mut Vec<i32>,
    ) -> Result<(), ImageError> {
        let living = checkpoint.processes.iter().map(|process| process.kin);
        let mut all: Vec<Kin> = living
            .chain(checkpoint.zombies.iter().map(|of| of.kin))
            .collect();
        // The ids may not have been kept.
        all[0].pid = first;
        self.run(first, |maker| {
            // Where SIGCHLD is ignored there are no zombies.
            maker.set_actions(&[default_action(libc::SIGCHLD)]);
            maker.run()
        })?;
        for orphan in all[1..].iter().filter(|kin| kin.parent.is_none()) {
            born.push(self.fork(first, orphan)?);
        }
        let sessions: HashMap<i32, _> = all.iter().map(|kin| (kin.pid, kin.session)).collect();
        for kin in &all {
            if let Some(parent) = kin.parent {
                born.push(self.fork(parent, kin)?);
            }
            // Before it forks: a session can only be inherited.
            let inherited = kin.parent.and_then(|parent| *sessions.get(&parent)?);
            if kin.session.is_some() && kin.session != inherited {
                self.try_call(kin.pid, libc::SYS_setsid, &[])?;
            }
        }
        self.join_groups(&all)?;
        for zombie in &checkpoint.zombies {
            self.end(zombie)?;
        }
        Ok(())
    }

    /// Has `by` fork a process: its child, or its sibling if that has no parent. Returns its pid.
    fn fork(&mut self, by: i32, kin: &Kin) -> Result<i32, ImageError> {
        let (signal, flags) = match kin.parent {
            Some(_) => (u64::from(kin.exit_signal), 0),
            None => (0, libc::CLONE_PARENT as u64),
        };
        self.run(by, |maker| {
            give_birth(by, maker.place, maker.mailbox, signal, flags, Some(kin.pid))
        })
    }

    /// A group whose leader has ended is led by its first member.
    fn join_groups(&mut self, all: &[Kin]) -> Result<(), ImageError> {
        let mut members: Vec<(i32, i32)> = all
            .iter()
            .filter_map(|kin| Some((kin.pid, kin.group?)))
            .collect();
        members.sort_by_key(|(pid, group)| pid != group);
        let mut leaders = HashMap::new();
        for (pid, group) in members {
            let leader = *leaders.entry(group).or_insert(pid);
            self.try_call(pid, libc::SYS_setpgid, &[0, leader as u64])?;
        }
        Ok(())
    }

    /// Makes a call about sessions or groups. EPERM is no error: the process leads its group already, or the
    /// leader of its session has ended.
    fn try_call(&mut self, pid: i32, nr: i64, args: &[u64]) -> Result<(), ImageError> {
        self.run(pid, |maker| {
            maker.add(nr, args, "join a session or a process group");
            maker.try_all().map(drop)
        })
    }

    /// Ends a process as the zombie has ended, but without a core file.
    fn end(&self, zombie: &Zombie) -> Result<(), ImageError> {
        let (pid, status) = (zombie.kin.pid, zombie.status);
        let step = |error| ImageError::step("end a zombie", pid)(error);
        let mut mailbox = self.mailbox()?;
        let zeros = self.address + mailbox.data_offset();
        mailbox.data()[..32].fill(0);
        let signal = libc::WTERMSIG(status) as u64;
        let mut calls = Vec::new();
        if libc::WIFSIGNALED(status) {
            let others = !(1u64.wrapping_shl(signal as u32 - 1));
            mailbox.data()[32..40].copy_from_slice(&others.to_ne_bytes());
            calls.extend([
                Call::new(libc::SYS_prctl, &[libc::PR_SET_DUMPABLE as u64, 0]),
                Call::new(libc::SYS_rt_sigaction, &[signal, zeros, 0, 8]),
                Call::new(
                    libc::SYS_rt_sigprocmask,
                    &[libc::SIG_SETMASK as u64, zeros + 32, 0, 8],
                ),
                Call::new(libc::SYS_kill, &[pid as u64, signal]),
            ]);
        }
        calls.push(Call::new(
            libc::SYS_exit_group,
            &[libc::WEXITSTATUS(status) as u64],
        ));
        start_stub(pid, self.address, &mailbox)?;
        mailbox.post(&calls);
        while let Ok(stop) = ptrace::await_stop(pid) {
            let signal = match stop {
                Stop::Signal(signal) => signal,
                _ => 0,
            };
            ptrace::resume(pid, signal).map_err(step)?;
        }
        ptrace::reap(pid);
        Ok(())
    }
}

fn default_action(signal: i32) -> SignalAction {
    SignalAction {
        signal,
        action: [0; 4],
    }
}
