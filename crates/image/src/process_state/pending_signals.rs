//! Pending signals of a deputy while its dispositions change: if a signal becomes ignored, even by
//! default, the kernel discards it. The dispositions of a deputy differ from those of its process,
//! so pending signals are taken before and queued again afterwards.

use std::collections::{HashMap, VecDeque};

use sys::proc_text::set_field;
use sys::ptrace::{self, SignalInfo};
use sys::window::BATCH_CALLS_MAX;

use crate::ImageError;
use crate::inject::batches::Maker;
use crate::process_state::resend_signals::resend;
use crate::restore::remove_window;
use crate::schema::{PendingSignal, SignalAction};

/// The signals of which each instance is queued, signal(7).
pub(crate) const REAL_TIME: u64 = u64::MAX << 31;
const INFO_BYTES: usize = size_of::<SignalInfo>();
/// The kernel keeps only so much of a `siginfo_t`.
const KEPT_BYTES: usize = 48;

fn is_in(set: u64, signal: &PendingSignal) -> bool {
    set & 1 << (signal.number().clamp(1, 64) - 1) != 0
}

pub(crate) fn is_real_time(signal: &PendingSignal) -> bool {
    is_in(REAL_TIME, signal)
}

/// Returns the signals that are discarded, if pending, when these dispositions are set,
/// sigaction(2).
pub(crate) fn forgotten(actions: &[SignalAction]) -> u64 {
    const SIG_DFL: u64 = 0;
    const SIG_IGN: u64 = 1;
    let is_forgotten = |a: &&SignalAction| match a.action[0] {
        SIG_DFL => matches!(
            a.signal,
            libc::SIGCHLD | libc::SIGCONT | libc::SIGURG | libc::SIGWINCH
        ),
        handler => handler == SIG_IGN,
    };
    let forgotten = actions.iter().filter(is_forgotten);
    forgotten.fold(0, |set, a| set | 1 << (a.signal.clamp(1, 64) - 1))
}

/// Takes the pending signals in `set` of the thread that serves the mailbox, and of its process.
pub(crate) fn take_all(
    maker: &mut Maker<'_>,
    set: u64,
    into: &mut Vec<PendingSignal>,
) -> Result<(), ImageError> {
    // Mostly none is pending.
    let mut count = usize::from(set != 0);
    while count > 0 {
        // The kernel returns the thread's own signals first. Only one at a time can be told from those of its process.
        let own = own_pending(maker.tid) & set;
        count = if own == 0 { count } else { 1 };
        // A timeout of zero: do not wait.
        let at = maker.lend_words(&[set, 0, 0]);
        for index in 0..count {
            let args = [
                at,
                maker.data_address() + (index * INFO_BYTES) as u64,
                at + 8,
                8,
            ];
            maker.add(libc::SYS_rt_sigtimedwait, &args, "take a pending signal");
        }
        let results = maker.try_all()?;
        let (infos, _) = maker.mailbox.data().as_chunks();
        for (info, _) in infos
            .iter()
            .zip(&results)
            .filter(|(_, result)| **result > 0)
        {
            let mut signal = PendingSignal {
                tid: 0,
                info: *info,
            };
            if is_in(own, &signal) {
                signal.tid = maker.tid;
            }
            into.push(signal);
        }
        count = match results.last() {
            Some(1..) => BATCH_CALLS_MAX,
            _ => 0,
        };
    }
    Ok(())
}

/// Queues those `signals` that are for the thread that serves the mailbox, or for its process `pid` if it is the leader. The
/// thread must send them to itself: only then does the kernel accept any sender in their `siginfo_t`.
pub(crate) fn queue_own(
    maker: &mut Maker<'_>,
    pid: i32,
    signals: &[PendingSignal],
) -> Result<(), ImageError> {
    const DOING: &str = "queue a pending signal";
    let tid = maker.tid;
    let is_own = |signal: &&PendingSignal| signal.tid == tid || signal.tid == 0 && tid == pid;
    for batch in Vec::from_iter(signals.iter().filter(is_own)).chunks(BATCH_CALLS_MAX) {
        for signal in batch {
            let (pid, number, at) = (pid as u64, signal.number() as u64, maker.lend(&signal.info));
            match signal.tid {
                0 => maker.add(libc::SYS_rt_sigqueueinfo, &[pid, number, at], DOING),
                _ => maker.add(
                    libc::SYS_rt_tgsigqueueinfo,
                    &[pid, tid as u64, number, at],
                    DOING,
                ),
            }
        }
        // EAGAIN: the queue is full. A signal would be lost natively too.
        let mut errors = maker.try_all()?.into_iter().map(|result| -result as i32);
        if let Some(errno) = errors.find(|errno| ![0, libc::EAGAIN].contains(errno)) {
            return Err(ImageError::step(DOING, tid)(
                std::io::Error::from_raw_os_error(errno),
            ));
        }
    }
    Ok(())
}

/// Returns the pending signals of these running threads of the deputy `pid`, and leaves them pending.
///
/// # Errors
/// The deputy has ended.
pub fn peek(pid: i32, tids: impl Iterator<Item = i32>) -> Result<Vec<PendingSignal>, ImageError> {
    let step = |doing| ImageError::step(doing, pid);
    let (mut all, mut stops) = (Vec::new(), Vec::new());
    for tid in tids {
        remove_window::stop(tid, &mut stops)?;
        let queues = [tid, 0].into_iter().filter(|of| *of != 0 || tid == pid);
        let read = Vec::from_iter(queues.map(|of| (of, ptrace::pending_signals(tid, of == 0))));
        ptrace::resume(tid, 0).map_err(step("resume a thread"))?;
        for (tid, infos) in read {
            let infos = infos.map_err(step("read the pending signals"))?;
            all.extend(infos.into_iter().map(|info| PendingSignal { tid, info }));
        }
    }
    resend(pid, &stops).map_err(step("send a signal again"))?;
    Ok(all)
}

/// Returns the real-time signals of `pending` that are not among the `queued` ones, and whether one is ahead of a queued
/// one of its number.
pub(crate) fn newer(
    queued: &[PendingSignal],
    pending: Vec<PendingSignal>,
) -> (Vec<PendingSignal>, bool) {
    let mut queues: HashMap<(i32, i32), VecDeque<&[u8]>> = HashMap::new();
    for signal in queued {
        let queue = queues.entry((signal.tid, signal.number())).or_default();
        queue.push_back(&signal.info[..KEPT_BYTES]);
    }
    let (mut newer, mut is_ahead) = (Vec::new(), false);
    for signal in pending.into_iter().filter(is_real_time) {
        let queue = queues.entry((signal.tid, signal.number())).or_default();
        // Not only the first: a full queue may have refused some.
        let known = queue
            .iter()
            .position(|info| **info == signal.info[..KEPT_BYTES]);
        if known.and_then(|at| queue.remove(at)).is_none() {
            is_ahead |= !queue.is_empty();
            newer.push(signal);
        }
    }
    (newer, is_ahead)
}

/// Signals that are pending for thread `tid` alone.
fn own_pending(tid: i32) -> u64 {
    set_field(&sys::proc_text::status(tid), "SigPnd:").unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signals(all: &[(u8, u8)]) -> Vec<PendingSignal> {
        let signal = |(number, value): &(u8, u8)| {
            let mut info = [0; INFO_BYTES];
            (info[0], info[24]) = (*number, *value);
            PendingSignal { tid: 0, info }
        };
        all.iter().map(signal).collect()
    }

    #[test]
    fn only_a_signal_of_the_same_number_overtakes() {
        let queued = signals(&[(34, 1), (34, 2)]);
        let behind = signals(&[(35, 7), (34, 1), (10, 0), (34, 2), (34, 3)]);
        assert_eq!(
            newer(&queued, behind),
            (signals(&[(35, 7), (34, 3)]), false)
        );
        assert_eq!(newer(&queued, signals(&[(34, 2)])), (Vec::new(), false));
        let between = signals(&[(34, 1), (34, 3), (34, 2), (34, 4)]);
        assert_eq!(
            newer(&queued, between),
            (signals(&[(34, 3), (34, 4)]), true)
        );
    }
}
