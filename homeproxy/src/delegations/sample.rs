//! The answers that nothing can be watched for. The deputy makes all their calls in one batch.

use sys::window::{Call, Mailbox};
use vfs::messages::{Probe, Probed};

use crate::process::deputy::DeputyThread;

const LIMITS: u32 = 16;
/// Room for the output of each call, and where that begins in the mailbox's data: behind that of the call which asks.
const ROOM_BYTES: usize = 128;
const AT: usize = image::deputy::GEOMETRY.data_bytes - 4096;

/// Samples the process of `thread`, which may have just made thread `newborn`. `is_wide`: its affinity is [not its deputy's](crate::cpus).
pub(super) fn take(
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
    newborn: Option<i32>,
    is_wide: bool,
) -> Vec<Probed> {
    let threads = newborn.into_iter().chain([thread.tid]).filter(|_| !is_wide);
    let affinities = threads.flat_map(|tid| [Probe::Affinity(tid), Probe::AffinityWord(tid)]);
    // Only the standard streams: to any other device `TCGETS` may mean something else.
    let streams = (0..3).flat_map(|fd| [Probe::Terminal(fd), Probe::Flags(fd)]);
    let all = (0..LIMITS).map(Probe::Limit).chain([Probe::System]);
    let all = Vec::from_iter(all.chain(affinities).chain(streams));
    let base = thread.place.address + mailbox.data_offset() + AT as u64;
    let affinity = |tid: i32, bytes: usize, at| {
        Call::new(libc::SYS_sched_getaffinity, &[tid as u64, bytes as u64, at])
    };
    let call = |(probe, at): (&Probe, u64)| match *probe {
        Probe::Limit(resource) => (Call::new(libc::SYS_getrlimit, &[resource.into(), at]), 16),
        Probe::System => (Call::new(libc::SYS_sysinfo, &[at]), 112),
        Probe::Affinity(tid) => (affinity(tid, ROOM_BYTES, at), 0),
        Probe::AffinityWord(tid) => (affinity(tid, 8, at), 0),
        Probe::Flags(fd) => (
            Call::new(libc::SYS_fcntl, &[fd as u64, libc::F_GETFL as u64]),
            0,
        ),
        Probe::Terminal(fd) => (
            Call::new(libc::SYS_ioctl, &[fd as u64, libc::TCGETS as _, at]),
            36,
        ),
    };
    let (calls, lengths): (Vec<_>, Vec<_>) = all
        .iter()
        .zip((base..).step_by(ROOM_BYTES))
        .map(call)
        .unzip();
    mailbox.post(&calls);
    mailbox.wait(None);
    // The first result tells if the batch has not been made.
    let count = if mailbox.result(0) >= 0 { all.len() } else { 0 };
    let answer = |index: usize| {
        let (probe, result) = (all[index], mailbox.result(index));
        let bytes = match usize::try_from(result) {
            Ok(_) if matches!(probe, Probe::Flags(_)) => 0,
            Ok(0) => lengths[index],
            // The length of a set of processors. One that fills the room may be cut.
            Ok(bytes @ ..ROOM_BYTES) => bytes,
            _ => (result == -i64::from(libc::ENOTTY)).then_some(0)?,
        };
        let data = mailbox.data()[AT + index * ROOM_BYTES..][..bytes].to_vec();
        Some(Probed {
            probe,
            result,
            data,
        })
    };
    (0..count).filter_map(answer).collect()
}
