//! Threads that make rt_sigsuspend in place of ppoll and its like, so that the kernel here delivers a
//! signal under the mask of that call (`handlers/poll.rs`).
//!
//! Another thread may take the signal first. Then the thread returns to its own call.

use std::time::{Duration, Instant};

use image::interrupted_calls::Unfinished;
use sys::errno::ERESTARTNOHAND;
use sys::proc_text::stat::{self, Field};
use sys::thread::lock;

use crate::guest::{Borrowed, Task, TemporaryMask, Thread};
use crate::signals;
use crate::tracer::stopped_call::rewind;
use crate::tracer::{Result, Tracer};

/// Time after which a thread that has not received its signal is checked.
pub(crate) const SUSPENDED_LOOK: Duration = Duration::from_millis(10);

/// State of a suspended thread.
#[derive(PartialEq, Eq)]
pub(crate) enum Suspended {
    /// It was expected to receive its signal at this time.
    Since(Instant),
    /// It has been found asleep, and is to stop.
    InVain,
}

impl Tracer {
    /// Begins the suspension of a stopped thread if a worker has asked for that, or ends one whose
    /// signal is gone. Takes and returns the call that the thread is to continue.
    pub(crate) fn mind_suspension(
        &mut self,
        thread: &Thread,
        wait: Option<Unfinished>,
    ) -> Result<Option<Unfinished>> {
        let asked = thread
            .take_tasks(|task| matches!(task, Task::Suspend(_)))
            .pop();
        if let Some(Task::Suspend(temporary)) = asked {
            return Ok(self.suspend(thread, temporary)?.or(wait));
        }
        let is_suspended = lock(&thread.state).suspended.is_some();
        let Some(mask) = wait.filter(|_| is_suspended).and_then(|wait| wait.mask) else {
            return Ok(wait);
        };
        if signals::is_due(thread, Some(TemporaryMask { mask, at: 0 })) {
            self.suspended
                .insert(thread.outer, Suspended::Since(Instant::now()));
            return Ok(wait);
        }
        self.suspended.remove(&thread.outer);
        self.end_suspension(thread)?;
        // The kernel repeats the thread's own call, which waits for the rest of its time.
        let mut state = lock(&thread.state);
        state.arrived = state.interrupted.take();
        Ok(None)
    }

    /// Replaces the interrupted call of a stopped thread by rt_sigsuspend, which is returned.
    fn suspend(&mut self, thread: &Thread, temporary: TemporaryMask) -> Result<Option<Unfinished>> {
        let outer = thread.outer;
        let mut regs = outer.registers()?;
        if regs.rax as i64 != ERESTARTNOHAND {
            return Ok(None);
        }
        lock(&thread.state).suspended = Some(Borrowed {
            nr: regs.orig_rax,
            rdi: regs.rdi,
            rsi: regs.rsi,
        });
        rewind(&mut regs, libc::SYS_rt_sigsuspend as u64);
        regs.rdi = temporary.at;
        regs.rsi = 8;
        outer.set_registers(&regs)?;
        self.suspended
            .insert(outer, Suspended::Since(Instant::now()));
        Ok(Some(Unfinished::suspension(temporary.mask)))
    }

    /// Stops the threads that sleep in their suspension, which a pending signal would have ended.
    pub(crate) fn wake_suspended(&mut self) {
        let mut all = std::mem::take(&mut self.suspended);
        all.retain(|outer, suspended| {
            let thread = self.thread(*outer);
            let lasts = thread.is_some_and(|thread| lock(&thread.state).suspended.is_some());
            let is_late =
                matches!(suspended, Suspended::Since(since) if since.elapsed() >= SUSPENDED_LOOK);
            if lasts && is_late && stat::field(outer.raw(), Field::State) == Some('S') {
                *suspended = Suspended::InVain;
                self.request_stop(*outer);
            }
            lasts
        });
        self.suspended = all;
    }

    /// Ends the wait under a temporary mask: restores the guest's own call.
    pub(crate) fn end_suspension(&self, thread: &Thread) -> Result<()> {
        let Some(own) = lock(&thread.state).suspended.take() else {
            return Ok(());
        };
        let mut regs = thread.outer.registers()?;
        if (regs.orig_rax as i64) < 0 && regs.rax == libc::SYS_rt_sigsuspend as u64 {
            // The thread's own mask lets the signal through, too, so that it never began to wait.
            regs.rip += 2;
            regs.rax = ERESTARTNOHAND as u64;
        }
        regs.orig_rax = own.nr;
        regs.rdi = own.rdi;
        regs.rsi = own.rsi;
        thread.outer.set_registers(&regs)
    }
}
