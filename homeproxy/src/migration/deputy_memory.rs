//! Mapping and unmapping memory in a deputy, by system calls of its own threads.
//!
//! Only a thread that is in no call of its body can be used: an idle one. Its mailbox is locked
//! meanwhile.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use image::deputy::{WINDOW_STRIDE, WINDOWS_MAX, raise_limits};
use sys::thread::{RankedGuard, lock};
use sys::window::{BATCH_CALLS_MAX, Call, Mailbox};

use crate::process::deputies::Deputies;
use crate::process::deputy::{Deputy, DeputyThread};

/// Interval at which a waiting thread checks whether the deputy still exists.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Longest time that a call of the deputy may take to end by itself before it is interrupted.
const CALL_PATIENCE: Duration = Duration::from_millis(20);
/// Longest wait for an idle thread of a deputy whose body is stopped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which its threads are checked.
const IDLE_INTERVAL: Duration = Duration::from_millis(1);

/// Has deputies of a job map and unmap memory.
pub(crate) struct DeputyMemory {
    pub(crate) deputies: Arc<Deputies>,
    /// Has the tracer interrupt the call of a thread, by its id and the number of the request.
    pub(crate) interrupt: Box<dyn Fn(i32, u64) + Send + Sync>,
}

impl DeputyMemory {
    /// Unmaps memory of `deputy` that its body does not need any more. Returns when that is done,
    /// or `false` if the deputy is gone.
    pub(crate) fn give_up(&self, deputy: &Arc<Deputy>) -> bool {
        deputy.kept().forget_offer();
        deputy.kept().make_due();
        self.drop_due(deputy)
    }

    /// Unmaps memory of `deputy` that is due. If all of its threads wait in calls, one after the
    /// other is interrupted, and the host makes its call again. Returns as
    /// [`DeputyMemory::give_up`].
    pub(crate) fn drop_due(&self, deputy: &Arc<Deputy>) -> bool {
        let kept = deputy.kept();
        let mut patience = CALL_PATIENCE;
        for round in 0.. {
            if !kept.is_here() {
                break;
            }
            let threads = self.deputies.threads_of(deputy);
            for thread in &threads {
                self.drop_by(thread);
            }
            if threads.is_empty() {
                return !kept.is_here();
            }
            kept.await_drop(patience);
            patience = CHECK_INTERVAL;
            if kept.is_due() {
                self.free(&threads[round % threads.len()]);
            }
        }
        true
    }

    /// Has `thread` unmap memory that is due, unless it is in a call, which may be its last.
    pub(crate) fn drop_by(&self, thread: &DeputyThread) {
        if let Some(mut mailbox) = idle_mailbox(&self.deputies, thread) {
            unmap(&self.deputies, thread, &mut mailbox);
        }
    }

    /// Has the tracer end the call that `thread` waits in, if any: the host makes it again, and the
    /// thread is idle for a moment.
    fn free(&self, thread: &DeputyThread) {
        let (tid, request) = (thread.tid, thread.request.load(Ordering::SeqCst));
        // A birth takes no time, and must not happen twice.
        if thread.is_executing(request) && lock(&thread.newborn).is_none() {
            (self.interrupt)(tid, request);
        }
    }

    /// Maps `areas` in `deputy` for memory that comes ahead of its body, which is stopped.
    ///
    /// # Errors
    /// In words, why there is no room.
    pub(crate) fn make_room(
        &self,
        deputy: &Arc<Deputy>,
        areas: &[(u64, u64)],
    ) -> Result<(), String> {
        let deputies = &self.deputies;
        let first = lock(&deputy.places)
            .first()
            .map_or(0, |place| place.address);
        let windows = (first, first + WINDOWS_MAX * WINDOW_STRIDE);
        let is_in_the_way = |(start, end): &(u64, u64)| *start < windows.1 && windows.0 < *end;
        if areas.iter().any(is_in_the_way) {
            return Err("it has memory where its windows are at home".to_owned());
        }
        let since = Instant::now();
        while since.elapsed() < IDLE_TIMEOUT {
            for thread in deputies.threads_of(deputy) {
                let Some(mut mailbox) = idle_mailbox(deputies, &thread) else {
                    continue;
                };
                // An earlier pre-copy may have left some.
                unmap(deputies, &thread, &mut mailbox);
                return match deputy.kept().is_here() {
                    true => Err("its memory from the last migration is not freed yet".to_owned()),
                    false => map(deputies, &thread, &mut mailbox, areas),
                };
            }
            std::thread::sleep(IDLE_INTERVAL);
        }
        Err("all of its threads are in calls".to_owned())
    }
}

fn map(
    deputies: &Deputies,
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
    areas: &[(u64, u64)],
) -> Result<(), String> {
    let kept = thread.deputy.kept();
    // Raise the limits only with the mailbox locked: a migration home raises them, too, and locks all
    // mailboxes for that.
    let _limits = raise_limits(thread.deputy.pid).map_err(|error| error.reason().to_string())?;
    kept.begin_map();
    for part in areas.chunks(BATCH_CALLS_MAX / 2) {
        let calls: Vec<Call> = part.iter().flat_map(map_for_no_child).collect();
        if !make(deputies, thread, mailbox, &calls) {
            return Err("it has ended".to_owned());
        }
        let is_made =
            |(index, area): &(usize, &(u64, u64))| mailbox.result(index * 2) == area.0 as i64;
        let made = part.iter().enumerate().filter(is_made);
        let made: Vec<(u64, u64)> = made.map(|(_, area)| *area).collect();
        kept.add_mapped(&made);
        if made.len() < part.len() {
            kept.make_due();
            unmap(deputies, thread, mailbox);
            return Err("its memory cannot be mapped at home".to_owned());
        }
    }
    Ok(())
}

fn unmap(deputies: &Deputies, thread: &DeputyThread, mailbox: &mut Mailbox) {
    let kept = thread.deputy.kept();
    let Some(ranges) = kept.begin_drop() else {
        return;
    };
    for part in ranges.chunks(BATCH_CALLS_MAX) {
        let call = |(start, end): &(u64, u64)| Call::new(libc::SYS_munmap, &[*start, end - start]);
        let calls: Vec<Call> = part.iter().map(call).collect();
        if !make(deputies, thread, mailbox, &calls) {
            return;
        }
    }
    kept.end_drop();
}

/// Returns the mailbox of a thread that is in no call.
fn idle_mailbox<'a>(
    deputies: &Deputies,
    thread: &'a DeputyThread,
) -> Option<RankedGuard<'a, Mailbox>> {
    let mailbox = thread.mailbox.try_lock()?;
    let is_idle = !thread.is_in_call() && !deputies.is_gone(thread);
    is_idle.then_some(mailbox)
}

/// Has the thread make these calls. Returns `false` if it has ended.
fn make(deputies: &Deputies, thread: &DeputyThread, mailbox: &mut Mailbox, calls: &[Call]) -> bool {
    mailbox.post(calls);
    while !mailbox.wait(Some(CHECK_INTERVAL)) {
        if deputies.is_gone(thread) {
            return false;
        }
    }
    true
}

/// Returns two calls that map memory which no child inherits.
fn map_for_no_child((start, end): &(u64, u64)) -> [Call; 2] {
    let flags =
        libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED_NOREPLACE | libc::MAP_NORESERVE;
    let prot = (libc::PROT_READ | libc::PROT_WRITE) as u64;
    let bytes = end - start;
    [
        Call::new(
            libc::SYS_mmap,
            &[*start, bytes, prot, flags as u64, u64::MAX, 0],
        ),
        Call::new(
            libc::SYS_madvise,
            &[*start, bytes, libc::MADV_DONTFORK as u64],
        ),
    ]
}
