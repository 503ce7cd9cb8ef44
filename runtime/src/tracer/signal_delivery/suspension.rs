//! Threads that make rt_sigsuspend in place of ppoll and its like, so that the kernel here delivers a
//! signal under the mask of that call (`handlers/poll.rs`).
//!
//! Another thread may take the signal first. Then the thread returns to its own call.

use std::collections::HashMap;
use std::io::Result;
use std::time::{Duration, Instant};

use image::interrupted_calls::Unfinished;
use sys::errno::ERESTARTNOHAND;
use sys::proc_text::stat::{self, Field};

use crate::guest::{Chore, TemporaryMask, Thread};
use crate::host_tid::HostTid;
use crate::signalling;
use crate::tracer::stopped_call::rewind;

/// Time after which a thread that has not received its signal is checked.
const LOOK_AFTER: Duration = Duration::from_millis(10);

/// The suspended threads.
#[derive(Default)]
pub(in crate::tracer) struct Suspensions(HashMap<HostTid, Suspension>);

struct Suspension {
    /// The registers of the thread's own call.
    nr: u64,
    rdi: u64,
    rsi: u64,
    /// When the thread was expected to receive its signal. `None`: it has been found asleep, and is to stop.
    since: Option<Instant>,
}

impl Suspensions {
    pub(in crate::tracer) fn has(&self, outer: HostTid) -> bool {
        self.0.contains_key(&outer)
    }

    /// Whether thread `outer` waits for a signal that is gone.
    pub(in crate::tracer) fn is_in_vain(&self, outer: HostTid) -> bool {
        self.0.get(&outer).is_some_and(|it| it.since.is_none())
    }

    /// Begins the suspension of a stopped thread if a worker has asked for that, or ends one whose
    /// signal is gone. Takes and returns the call that the thread is to continue.
    pub(in crate::tracer) fn check(
        &mut self,
        thread: &Thread,
        wait: Option<Unfinished>,
    ) -> Result<Option<Unfinished>> {
        let asked = thread
            .chores
            .take(|chore| matches!(chore, Chore::Suspend(_)))
            .pop();
        if let Some(Chore::Suspend(temporary)) = asked {
            return Ok(self.begin(thread.outer, temporary)?.or(wait));
        }
        let mask = wait.and_then(|wait| wait.mask);
        let (Some(suspension), Some(mask)) = (self.0.get_mut(&thread.outer), mask) else {
            return Ok(wait);
        };
        if signalling::is_due(thread, Some(TemporaryMask { mask, at: 0 })) {
            suspension.since = Some(Instant::now());
            return Ok(wait);
        }
        self.end(thread.outer)?;
        // The kernel repeats the thread's own call, which waits for the rest of its time.
        thread.call.continue_wait();
        Ok(None)
    }

    /// Replaces the interrupted call of a stopped thread by rt_sigsuspend, which is returned.
    fn begin(&mut self, outer: HostTid, temporary: TemporaryMask) -> Result<Option<Unfinished>> {
        let mut regs = outer.registers()?;
        if regs.rax as i64 != ERESTARTNOHAND {
            return Ok(None);
        }
        let suspension = Suspension {
            nr: regs.orig_rax,
            rdi: regs.rdi,
            rsi: regs.rsi,
            since: Some(Instant::now()),
        };
        self.0.insert(outer, suspension);
        rewind(&mut regs, libc::SYS_rt_sigsuspend as u64);
        (regs.rdi, regs.rsi) = (temporary.at, 8);
        outer.set_registers(&regs)?;
        Ok(Some(Unfinished::suspension(temporary.mask)))
    }

    /// Ends the suspension of a stopped thread, which is then interrupted in its own call. Were it put before that, it would lose the
    /// call's mask.
    pub(in crate::tracer) fn end(&mut self, outer: HostTid) -> Result<()> {
        let Some(own) = self.0.remove(&outer) else {
            return Ok(());
        };
        outer.change_registers(|regs| {
            if (regs.orig_rax as i64) < 0 && regs.rax == libc::SYS_rt_sigsuspend as u64 {
                // The thread never began to wait: it is moved, or its own mask lets the signal through, too.
                regs.rip += 2;
                regs.rax = ERESTARTNOHAND as u64;
            }
            (regs.orig_rax, regs.rdi, regs.rsi) = (own.nr, own.rdi, own.rsi);
        })
    }

    /// Finds the threads that sleep in their suspension, which a pending signal would have ended. The caller has to stop them.
    pub(in crate::tracer) fn find_asleep(&mut self) -> Vec<HostTid> {
        let mut asleep = Vec::new();
        for (outer, suspension) in &mut self.0 {
            let is_late = suspension
                .since
                .is_some_and(|since| since.elapsed() >= LOOK_AFTER);
            if is_late && stat::field(outer.raw(), Field::State) == Some('S') {
                suspension.since = None;
                asleep.push(*outer);
            }
        }
        asleep
    }

    /// Time until that has to be done again.
    pub(in crate::tracer) fn timeout(&self) -> Option<Duration> {
        (!self.0.is_empty()).then_some(LOOK_AFTER)
    }

    pub(in crate::tracer) fn forget(&mut self, outer: HostTid) {
        self.0.remove(&outer);
    }
}
