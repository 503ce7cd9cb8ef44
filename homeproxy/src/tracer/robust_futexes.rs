//! The robust futexes of a process that is killed in transit, when it may have no body to release them.
//!
//! | their memory | is released by |
//! |---|---|
//! | moves with a group, or is a shared object | home's kernel: the deputy keeps its lists, and its memory. The host is told to make no body any more. If it has made one, its kernel does that, and the deputy's lists are emptied: otherwise home would release a futex that has a new owner |
//! | is paged, on the way from home | the home proxy, which has noted them |
//! | is paged, between two hosts | the former body |
//!
//! On the way home, the body stays until the process runs there.

use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use image::process_state::robust_futexes;
use protocol::messages::control::ToHost;
use sys::thread::lock;

use super::killed_guests::FLUSH_TIMEOUT;
use super::{Step, Tracer};
use crate::process::deputy::Deputy;

/// Interval at which a thread checks whether its host has answered.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

impl Tracer {
    /// Has the hosts of a killed `deputy` settle who releases its futexes. Call this before its host is asked for its
    /// end.
    pub(super) fn end_transit(&self, deputy: &Deputy) {
        let Some(captured) = lock(&deputy.image).clone() else {
            return;
        };
        if captured.image.shared.is_empty() {
            return;
        }
        let (pid, departure) = (deputy.pid, captured.image.departure);
        deputy.host.tell(&ToHost::Withdraw { departure });
        if let Some(former) = deputy.fallback().take() {
            former.deputy.host.tell(&ToHost::KillAndFlush { pid });
        }
    }

    /// Lets thread `tid` end, which is no leader, as soon as it is known whether it has had a body.
    pub(super) fn let_exit_when_settled(&mut self, tid: i32, since: Instant) {
        let is_open = self.deputy_thread(tid).is_some_and(|thread| {
            let deputy = &thread.deputy;
            self.has_image(deputy.pid) && !deputy.is_body_over.load(SeqCst)
        });
        if is_open && robust_futexes::head(tid).is_some() && since.elapsed() < FLUSH_TIMEOUT {
            let again = Step::of(tid, move |tracer| {
                tracer.let_exit_when_settled(tid, since);
                Ok(())
            });
            return (self.agenda).surely_at(Instant::now() + CHECK_INTERVAL, again);
        }
        self.let_exit(tid);
    }

    /// Keeps home's kernel from the list of thread `tid`, which ends, if a body has taken that over.
    pub(super) fn disown_futexes(&self, tid: i32) {
        if let Some(thread) = self.deputy_thread(tid)
            && !self.has_image(thread.deputy.pid)
        {
            thread.disown_futexes();
        }
    }

    /// Releases what process `pid`, which has been killed, still holds of the paged futexes with which it left home.
    pub(super) fn release_paged_futexes(&mut self, pid: i32) {
        if let Some(process) = self.processes.get_mut(pid) {
            let futexes = std::mem::take(&mut process.split.futexes);
            self.job.mapped.shared.release_futexes(futexes);
        }
    }
}
