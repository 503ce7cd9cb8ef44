//! The tracer's loop: stops, orders, deadlines, and a wait for more.

use std::sync::Arc;
use std::time::Instant;

use protocol::messages::control::ToHost;
use sys::ptrace::{self, Change};

use super::{Core, Notice, Step, Tracer};
use crate::job::Job;

impl Core {
    /// Seizes the process that will become the command.
    pub(crate) fn attach(job: &Arc<Job>) -> anyhow::Result<Core> {
        Tracer::attach(job).map(Core)
    }

    /// Traces until no process of the job is left. `features` gets all notices. Returns a thread of the command, if that is
    /// the last one and is still stopped at its end.
    #[expect(clippy::disallowed_methods, reason = "the main loop reaps")]
    pub(crate) fn run(mut self, mut features: impl FnMut(&mut Core, Notice)) -> Option<i32> {
        let mut last = None;
        // The first program has to know the offers.
        self.obey_orders(&mut features);
        loop {
            while let Ok(Some((tid, change))) =
                ptrace::next_change(|child| self.0.before_reaping(child))
            {
                recorder::event!("stop {tid} {change:?}");
                match change {
                    Change::Ended(status) => self.0.ended(tid, status),
                    Change::Stopped(stop) => self.0.handle(tid, stop),
                }
                self.finish_step(&mut features);
            }
            self.obey_orders(&mut features);
            while self.0.finish_reading() {
                self.finish_step(&mut features);
            }
            let now = Instant::now();
            while let Some(step) = self.0.agenda.pop_due(now) {
                self.0.agenda.push(step);
                self.finish_step(&mut features);
            }
            last = last.or_else(|| self.0.take_last_thread());
            self.finish_step(&mut features);
            self.0.wake = None;
            features(&mut self, Notice::Idle);
            // What one feature has done may be news to another that was polled before it.
            if self.finish_step(&mut features) {
                continue;
            }
            if self.0.tracees.is_empty() {
                break;
            }
            let next = self.0.agenda.next_deadline();
            self.0.job.inbox.wait(next);
        }
        for host in self.0.job.hosts.all_ready() {
            host.tell(&ToHost::Shutdown);
        }
        last
    }

    fn obey_orders(&mut self, features: &mut impl FnMut(&mut Core, Notice)) {
        for order in self.0.job.inbox.take() {
            self.0.obey(order);
            self.finish_step(features);
        }
    }

    /// Works off what is ready on the agenda. Returns whether there was anything.
    fn finish_step(&mut self, features: &mut impl FnMut(&mut Core, Notice)) -> bool {
        let mut was_any = false;
        while let Some(step) = self.0.agenda.pop() {
            was_any = true;
            match step {
                Step::Tell(notice) => features(self, *notice),
                Step::Run(tid, task) => self.0.attempt(tid, "continue it", task),
                Step::Nothing => {}
            }
        }
        was_any
    }
}
