//! System V shared memory: guests on one host share its copy of a segment, which the kernel here maps into
//! them. Segments themselves are at home.

use std::collections::BTreeSet;
use std::sync::Arc;

use image::capture::maps;
use image::process_state::mapped_files::Mappable;
use image::schema::segment_of;
use protocol::messages::calls::MapFlags;
use reasons::HomeCall;
use syscalls::memory::GuestMemory;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest::{Attachment, Chore, Thread};
use crate::guest_memory::page_stage::Stage;
use crate::handlers::mmap::{ask, begin_change, object_file};
use crate::host_tid::HostTid;

const EINVAL: i64 = -(libc::EINVAL as i64);
/// Attached segments begin at a multiple of this.
const SHMLBA: u64 = 4096;
/// Offset of `shm_nattch` in `struct shmid_ds`.
const COUNT_AT: u64 = 88;
/// Commands of shmctl(2) that describe a segment and return its identifier.
const SHM_STAT: i32 = 13;
const SHM_STAT_ANY: i32 = 15;

/// shmat(2).
pub(super) fn attach(worker: &mut Worker, call: Syscall) -> Verdict {
    try_attach(worker, call).unwrap_or_else(|verdict| verdict)
}

/// An error is the verdict of a step that has ended the call.
fn try_attach(worker: &mut Worker, call: Syscall) -> Result<Verdict, Verdict> {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let (id, at, flags) = (args[0] as i32, args[1], args[2] as i32);
    let has = |flag| flags & flag != 0;
    let at = match at % SHMLBA {
        0 => at,
        rest if has(libc::SHM_RND) => at - rest,
        _ => return Ok(Verdict::Answer(EINVAL)),
    };
    if id < 0 || at == 0 && has(libc::SHM_REMAP) {
        return Ok(Verdict::Answer(EINVAL));
    }
    let is_read_only = has(libc::SHM_RDONLY);
    let _change = begin_change(thread);
    let mut wanted = MapFlags::SEGMENT;
    wanted.set(MapFlags::WRITTEN, !is_read_only);
    let describe = || ask(worker, thread, id, wanted);
    let mut described = describe()?;
    if let Ok(Mappable::AtHome(_)) = described
        && worker.supervisor.shared_memory.tell_unused()
    {
        // Home had something attached for guests that do not use it any more.
        described = describe()?;
    }
    let segment = match described {
        Ok(Mappable::Shared { object, .. }) => object_file(worker, thread, object, is_read_only)?,
        Ok(Mappable::AtHome(what)) => return Ok(worker.migrate_home(thread, what)),
        Ok(Mappable::Copied { .. }) => {
            return Ok(worker.migrate_home(thread, HomeCall::named(row.name)));
        }
        Err(errno) => return Ok(Verdict::error(errno)),
    };
    let written = if is_read_only { 0 } else { libc::PROT_WRITE };
    let executed = if has(libc::SHM_EXEC) {
        libc::PROT_EXEC
    } else {
        0
    };
    let attachment = Attachment::Attach {
        segment,
        at,
        prot: libc::PROT_READ | written | executed,
        fixed: match at {
            0 => 0,
            _ if has(libc::SHM_REMAP) => libc::MAP_FIXED,
            _ => libc::MAP_FIXED_NOREPLACE,
        },
    };
    Ok(finish(worker, thread, attachment))
}

/// shmdt(2).
pub(super) fn detach(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, args) = (call.thread, call.args);
    // The deputy of a process that has just left home has the segment attached until it drops its memory.
    thread.process.memory.pages().wait_for(Stage::Alone);
    let attached = attachments(worker, thread.outer, None);
    let ranges: Vec<_> = attached
        .into_iter()
        .filter(|(at, _)| *at == args[0])
        .map(|(_, range)| range)
        .collect();
    match ranges.is_empty() {
        true => Verdict::Answer(EINVAL),
        false => finish(worker, thread, Attachment::Detach(ranges)),
    }
}

/// shmctl(2). How many times a segment is attached is counted here: at home it is attached for all guests at
/// once, and by processes that have just left.
pub(super) fn control(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let verdict = worker.forward(thread, row, args);
    let Verdict::Answer(result @ 0..) = verdict else {
        return verdict;
    };
    let id = match args[1] as i32 {
        libc::IPC_STAT => args[0] as i32,
        SHM_STAT | SHM_STAT_ANY => result as i32,
        _ => return verdict,
    };
    if !worker.supervisor.shared_memory.objects.has_segment(id) {
        return verdict;
    }
    let bodies = worker.supervisor.threads.leaders().into_iter();
    let count: usize = bodies
        .map(|body| {
            let parts = attachments(worker, body, Some(id));
            parts
                .iter()
                .map(|(at, _)| at)
                .collect::<BTreeSet<_>>()
                .len()
        })
        .sum();
    let at = args[2].wrapping_add(COUNT_AT);
    // The call has written there a moment ago.
    let _ = thread.memory().write(at, &(count as u64).to_ne_bytes());
    verdict
}

/// Returns where body `outer` has segments attached, all or segment `id`: the address of the attachment,
/// and address and length of each part.
fn attachments(worker: &Worker, outer: HostTid, id: Option<i32>) -> Vec<(u64, (u64, u64))> {
    let lines = maps::read(outer.raw()).unwrap_or_default().into_iter();
    let is_one = |line: &maps::Line| {
        let found = worker
            .supervisor
            .shared_memory
            .number_of(line.inode)
            .and_then(segment_of);
        line.shared && found.is_some_and(|found| id.is_none_or(|id| id == found))
    };
    lines
        .filter(is_one)
        .map(|line| {
            let range = (line.start, line.end - line.start);
            (line.start.wrapping_sub(line.offset), range)
        })
        .collect()
}

/// Leaves the rest to the tracer, which gives the thread the result before it runs.
pub(super) fn finish(worker: &Worker, thread: &Arc<Thread>, attachment: Attachment) -> Verdict {
    thread.chores.add(Chore::Attach(attachment));
    if let Some(apart) = thread.process.memory.apart() {
        thread.chores.add(Chore::Remap(apart.begin_change()));
    }
    match worker.supervisor.inbox.stop_behind_call(thread) {
        true => Verdict::Answer(0),
        false => Verdict::Gone,
    }
}
