//! The answers that nothing can be watched for. The deputy makes all their calls in one batch.

use sys::window::{Call, Mailbox};
use vfs::messages::{Probe, Probed};

use crate::accounting::cpu_time::TMS_CHILDREN;
use crate::job::Job;
use crate::process::deputy::DeputyThread;

const LIMITS: u32 = 16;
/// Room for the output of each call, and where that begins in the mailbox's data: behind that of the call which asks.
const ROOM_BYTES: usize = 144;
const AT: usize = image::deputy::GEOMETRY.data_bytes - 8192;

/// Samples the process of `thread`, which may have just made thread `newborn`.
pub(super) fn take(
    job: &Job,
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
    newborn: Option<i32>,
) -> Vec<Probed> {
    // The affinity of a wide process is not its deputy's.
    let is_wide = job.procfs.cpus.is_wide(&thread.deputy);
    let threads = newborn.into_iter().chain([thread.tid]).filter(|_| !is_wide);
    let affinities = threads.flat_map(|tid| [Probe::Affinity(tid), Probe::AffinityWord(tid)]);
    // Only the standard streams: to any other device `TCGETS` may mean something else.
    let streams = (0..3).flat_map(|fd| [Probe::Terminal(fd), Probe::Flags(fd)]);
    let all = (0..LIMITS)
        .map(Probe::Limit)
        .chain([Probe::System, Probe::Children, Probe::Times]);
    let all = Vec::from_iter(all.chain(affinities).chain(streams));
    let base = thread.place.address + mailbox.data_offset() + AT as u64;
    let affinity = |tid: i32, bytes: usize, at| {
        Call::new(libc::SYS_sched_getaffinity, &[tid as u64, bytes as u64, at])
    };
    let call = |(probe, at): (&Probe, u64)| match *probe {
        Probe::Limit(resource) => (Call::new(libc::SYS_getrlimit, &[resource.into(), at]), 16),
        Probe::System => (Call::new(libc::SYS_sysinfo, &[at]), 112),
        Probe::Children => (
            Call::new(libc::SYS_getrusage, &[libc::RUSAGE_CHILDREN as u64, at]),
            144,
        ),
        Probe::Times => (Call::new(libc::SYS_times, &[at]), 32),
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
    let children = job.accounts.of_children(thread.deputy.pid);
    let answer = |index: usize| {
        let (probe, result) = (all[index], mailbox.result(index));
        let bytes = match usize::try_from(result) {
            Ok(_) if matches!(probe, Probe::Flags(_)) => 0,
            Ok(_) if lengths[index] > 0 => lengths[index],
            // The length of a set of processors. One that fills the room may be cut.
            Ok(bytes @ ..ROOM_BYTES) => bytes,
            _ => (result == -i64::from(libc::ENOTTY)).then_some(0)?,
        };
        let mut data = mailbox.data()[AT + index * ROOM_BYTES..][..bytes].to_vec();
        match probe {
            Probe::Children => children.add_to_rusage(&mut data),
            Probe::Times => children.add_to_ticks(data.get_mut(TMS_CHILDREN..)?),
            _ => {}
        }
        Some(Probed {
            probe,
            result,
            data,
        })
    };
    (0..count).filter_map(answer).collect()
}
