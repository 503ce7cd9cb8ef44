//! Answers the host's requests for listings and content, from the [mirror](crate::deputy::mirror).

use std::os::unix::ffi::OsStringExt;

use anyhow::Context;
use replica::{Found, NodeId, Request, Update};
use rustix::io::Errno;
use sys::thread::lock;

use super::libraries;
use super::mirror::{Mirror, serving::listing};
use super::parts::Deputy;
use crate::shared::timed::Timed;
use crate::shared::wire::{Has, ToHost, Welcome};

/// Most bytes that wait for the link before another request is answered, and before a listing is sent that nobody has asked for.
pub(super) const QUEUED_BYTES_MAX: usize = 4 << 20;
const PREFETCHED_BYTES_MAX: usize = 256 << 10;
/// Most process ids that the host is told.
const PIDS_MAX: usize = 64 << 10;

/// Returns the first message for a host, which describes this machine and its `root`.
pub(super) fn welcome(root: Found, cancels: bool) -> anyhow::Result<Welcome> {
    let mut pids = Vec::from_iter(sys::proc_text::processes().take(PIDS_MAX));
    pids.sort_unstable();
    Ok(Welcome {
        root,
        hostname: nix::unistd::gethostname()
            .context("read the host name")?
            .into_vec()
            .into(),
        identity: blake3::hash(node::api::paths::machine().as_bytes()).into(),
        pids,
        cancels,
        boot: sys::proc_text::read("/proc/sys/kernel/random/boot_id").unwrap_or_default(),
    })
}

/// Whether a process could need home's files. That is so before the host hears of a job.
pub(super) fn is_in_use(deputy: &Deputy) -> bool {
    lock(&deputy.state).jobs.has_processes()
}

/// Lets `work` have the mirror in [turns](super::mirror::turns), and sends the updates that it has caused.
pub(super) fn in_turns<T>(deputy: &Deputy, work: impl FnOnce(&mut &Timed<Mirror>) -> T) -> T {
    // Reads of content leave them open.
    lock(&deputy.mirror).close_directories();
    let result = work(&mut &deputy.mirror);
    deputy.with_mirror(|_| result)
}

/// An error says why the host is given up.
pub(super) fn answer(deputy: &Deputy, request: Request) -> Result<(), String> {
    deputy.host.drain_to(QUEUED_BYTES_MAX);
    if let Request::Check(top) = request {
        let tell = |(round, top)| deputy.host.send(&ToHost::Checked(round, top));
        deputy.with_mirror_then(|mirror| mirror.check(top), tell);
        deputy.change(|state| state.link.awaited_checks += 1);
        return Ok(());
    }
    // The container's init looks its mount points up.
    if is_in_use(deputy) || request.dir() == NodeId::ROOT {
        in_turns(deputy, |mirror| listing::answer(mirror, &request));
    } else {
        let refusal = Update::Unlisted(request.dir(), libc::EACCES);
        deputy.host.send(&ToHost::Update(refusal));
    }
    deputy.host.send(&ToHost::Answered(request));
    lock(&deputy.mirror).excess().map_or(Ok(()), Err)
}

/// Answers a request for a chunk. Its neighbours mostly follow, so call [`pause`] when no request waits.
pub(super) fn send_chunk(
    deputy: &Deputy,
    (node, index): (NodeId, u64),
    is_awaited: bool,
    has: Has,
) {
    deputy.host.drain_to(QUEUED_BYTES_MAX);
    let mut mirror = lock(&deputy.mirror);
    let is_allowed = is_in_use(deputy).then_some(()).ok_or(Errno::ACCESS);
    if is_allowed.is_ok() && is_awaited && index == 0 {
        mirror.plan_prefetch(node);
    }
    let fetched = match is_allowed.and_then(|()| mirror.begin_read(node, index, is_awaited)) {
        Ok(reading) if reading.needs_lock => mirror.complete_read(&reading),
        Ok(reading) => {
            drop(mirror);
            let chunk = reading.read();
            mirror = lock(&deputy.mirror);
            chunk.and_then(|chunk| mirror.end_read(&reading, chunk))
        }
        Err(errno) => Err(errno),
    };
    let is_program = index == 0
        && fetched
            .as_ref()
            .is_ok_and(|chunk| libraries::is_program(&chunk.data));
    let chunk = fetched
        .map(|chunk| lock(&deputy.sent).offer(chunk, has))
        .map_err(Errno::raw_os_error);
    for update in mirror.take_updates() {
        deputy.host.send(&ToHost::Update(update));
    }
    deputy.host.gather(&ToHost::Chunk { node, index, chunk });
    drop(mirror);
    if is_awaited {
        deputy.host.flush();
    }
    if is_program && is_awaited {
        announce_libraries(deputy, node);
    }
}

/// Ends a series of chunks.
pub(super) fn pause(deputy: &Deputy) {
    deputy.host.flush();
    lock(&deputy.mirror).close_directories();
}

/// Tells the host what the start of a program reads.
fn announce_libraries(deputy: &Deputy, program: NodeId) {
    let path = lock(&deputy.mirror).path(program);
    let files = libraries::closure(path, &mut lock(&deputy.announced));
    for (path, ranges) in files {
        if let Some(id) = in_turns(deputy, |mirror| listing::list_along(mirror, &path)) {
            deputy.host.send(&ToHost::Likely(id, ranges));
        }
    }
}

/// Sends a listing that the host is likely to need. Returns `false` if there is none.
pub(super) fn prefetch(deputy: &Deputy) -> bool {
    let has_sent = is_in_use(deputy) && in_turns(deputy, |mirror| listing::prefetch(mirror));
    if has_sent {
        deputy.host.drain_to(PREFETCHED_BYTES_MAX);
    }
    has_sent
}
