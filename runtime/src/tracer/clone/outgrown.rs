//! Forks beyond a limit of Homenode or of this host. Natively they would succeed, so the process makes them at home.

use std::sync::Arc;

use image::capacity;
use protocol::messages::calls::FORKS_AT_HOME;
use protocol::messages::control::ToHome;
use reasons::HomeCall;

use crate::clone::Birth;
use crate::forwarding::worker::Worker;
use crate::host_tid::HostTid;
use crate::inbox::Order;
use crate::tracer::{Result, Tracer};

impl Tracer {
    /// A thread is stopped at such a fork, and its deputy has no child. If the process cannot migrate, the call fails
    /// as at a limit of the kernel.
    pub(crate) fn fork_at_home(&mut self, outer: HostTid) -> Result<()> {
        let Some(thread) = self.thread(outer) else {
            return Ok(());
        };
        self.give_held_back(&thread);
        let regs = outer.registers()?;
        if thread.process.is_leaving() {
            return self.repeat_call(outer, regs);
        }
        let what = HomeCall::described("clone", format!("clone, for {}", capacity::OUTGROWN));
        let Some(why) = self.obstacle(&thread.process) else {
            return self.park(&thread, what);
        };
        let outcome = format!("and cannot migrate home since {why}: answered EAGAIN");
        thread
            .process
            .reports
            .say_once(&self.supervisor.home, &what, &outcome);
        self.answer_call(outer, regs, -i64::from(libc::EAGAIN))
    }

    /// The deputy has forked, but the body could not: removes the deputy's child, which has run no code of the
    /// program. The thread stays stopped, and then forks at home.
    pub(crate) fn undo_birth(&mut self, outer: HostTid, birth: &Birth) {
        self.births.take_lane(outer);
        let Some(thread) = self.thread(outer) else {
            return;
        };
        let (supervisor, birth) = (Arc::clone(&self.supervisor), *birth);
        self.supervisor.helpers.run(Box::new(move || {
            if birth.is_thread() {
                let (body, tid) = (thread.process.body, birth.pid);
                supervisor.home.tell(&ToHome::ThreadExited { body, tid });
            } else {
                let mut worker = Worker::new(Arc::clone(&supervisor));
                let child = birth.pid as u64;
                let calls = [
                    (libc::SYS_kill, [child, libc::SIGKILL as u64, 0, 0, 0, 0]),
                    (libc::SYS_wait4, [child, 0, libc::__WALL as u64, 0, 0, 0]),
                ];
                for (nr, args) in calls {
                    // ECHILD: the process does not wait for its children.
                    if let Some(row) = syscalls::row(nr as u32) {
                        worker.internal_call(&thread, row, &args, &thread.memory());
                    }
                }
            }
            supervisor.inbox.send(Order::Born {
                outer,
                result: FORKS_AT_HOME,
                lane: None,
            });
        }));
    }
}
