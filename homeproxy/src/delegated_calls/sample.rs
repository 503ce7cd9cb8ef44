//! The answers that nothing can be watched for. The deputy makes their calls in batches.

use sys::window::{Call, Mailbox};
use vfs::messages::{Probe, Probed};

use crate::accounting::cpu_time::TMS_CHILDREN;
use crate::job::Job;
use crate::process::deputy::DeputyThread;

const LIMITS: u32 = 16;
/// Most children of which a sample tells.
const CHILDREN_MAX: usize = 512;
/// Room for the output of each call, and for that of a batch. It begins `AT` in the mailbox's data: behind that of the call which asks.
const ROOM_BYTES: usize = 144;
const BATCH_BYTES: usize = 8192;
const AT: usize = image::deputy::GEOMETRY.data_bytes - BATCH_BYTES;
/// The length of a `siginfo_t` up to the end of its `si_pid`, which is 0 if waitid(2) has found nothing.
const UP_TO_PID: usize = 20;

/// Samples the process of `thread`, which may have just made thread `newborn`, and its children if it is asked `with_children`.
pub(super) fn take(
    job: &Job,
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
    newborn: Option<i32>,
    with_children: bool,
) -> Vec<Probed> {
    let threads = newborn.into_iter().chain([thread.tid]);
    let affinities = threads.flat_map(|tid| [Probe::Affinity(tid), Probe::AffinityWord(tid)]);
    // Only the standard streams: to any other device `TCGETS` may mean something else.
    let streams = (0..3).flat_map(|fd| [Probe::Terminal(fd), Probe::Flags(fd)]);
    let children = with_children.then(|| sys::proc_text::children(thread.deputy.pid).ok());
    let children = children.flatten().into_iter().flatten().take(CHILDREN_MAX);
    let all = (0..LIMITS)
        .map(Probe::Limit)
        .chain([Probe::System, Probe::Children, Probe::Times])
        .chain(affinities)
        .chain(streams)
        .chain(children.map(Probe::Child));
    Vec::from_iter(all)
        .chunks(BATCH_BYTES / ROOM_BYTES)
        .flat_map(|probes| ask(job, thread, mailbox, probes))
        .collect()
}

/// Has the deputy make the calls of `probes` in one batch.
fn ask(job: &Job, thread: &DeputyThread, mailbox: &mut Mailbox, probes: &[Probe]) -> Vec<Probed> {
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
        Probe::Child(pid) => {
            let only_looks = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
            let args = [libc::P_PID.into(), pid as u64, at, only_looks as u64, 0];
            (Call::new(libc::SYS_waitid, &args), UP_TO_PID)
        }
    };
    let (calls, lengths): (Vec<_>, Vec<_>) = probes
        .iter()
        .zip((base..).step_by(ROOM_BYTES))
        .map(call)
        .unzip();
    mailbox.post(&calls);
    mailbox.wait(None);
    // The first result tells if the batch has not been made.
    if mailbox.result(0) < 0 {
        return Vec::new();
    }
    let children = job.accounts.of_children(thread.deputy.pid);
    let answer = |index: usize| {
        let (probe, result) = (probes[index], mailbox.result(index));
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
            Probe::Child(_) => std::mem::take(&mut data).ends_with(&[0; 4]).then_some(())?,
            _ => {}
        }
        Some(Probed {
            probe,
            result,
            data,
        })
    };
    (0..probes.len()).filter_map(answer).collect()
}
