//! The deputy's threads at the [mirror](crate::mirror).

use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use confine::grants::Index;
use nix::poll::PollFlags;
use protocol::{LaneError, Receiver, Sender};
use replica::{NodeId, Request};
use sys::thread::lock;

use super::{Deputy, Setup, libraries};
use crate::journal::Journal;
use crate::mirror::Mirror;
use crate::threads;
use crate::wire::{self, Batch, ToHost, Welcome};

/// Most bytes that wait for the link before another request is answered, and before a listing is sent that nobody has asked for.
pub(super) const QUEUED_BYTES_MAX: usize = 4 << 20;
const PREFETCHED_BYTES_MAX: usize = 256 << 10;
/// Home's changes are gathered for this long.
const GATHER: Duration = Duration::from_millis(25);
/// How long the control lane is read after the log's lane has closed. The ends of jobs and their last output may still be on it.
const LAST_MESSAGES_WITHIN: Duration = Duration::from_secs(60);
/// Most process ids that the host is told.
const PIDS_MAX: usize = 64 << 10;

pub(super) fn begin(
    setup: &Setup,
    identity: [u8; 32],
    journal: Journal,
    grants: Option<Index>,
) -> anyhow::Result<(Mirror, Welcome)> {
    let (mirror, root) = Mirror::new("/".as_ref(), &setup.host, journal, grants)
        .context("read the root directory")?;
    // Repositories are mostly there, and git compares inode numbers.
    let of_user = std::env::var_os("HOME").and_then(|home| std::fs::metadata(home).ok());
    let mut pids = Vec::from_iter(sys::proc_text::processes().take(PIDS_MAX));
    pids.sort_unstable();
    let welcome = Welcome {
        device: of_user.map_or(root.attr.device, |home| home.dev()),
        root,
        hostname: nix::unistd::gethostname()
            .context("read the host name")?
            .into_vec()
            .into(),
        identity,
        pids,
    };
    Ok((mirror, welcome))
}

/// An error says why the host is given up.
pub(super) fn answer(deputy: &Deputy, request: Request) -> Result<(), String> {
    deputy.host.drain_to(QUEUED_BYTES_MAX);
    let excess = deputy.with_mirror(|mirror| {
        mirror.answer(&request);
        mirror.excess()
    });
    deputy.host.send(&ToHost::Answered(request));
    excess.map_or(Ok(()), Err)
}

pub(super) fn send_chunk(deputy: &Deputy, node: NodeId, index: u64, is_awaited: bool) {
    deputy.host.drain_to(QUEUED_BYTES_MAX);
    let send = |data: rustix::io::Result<Vec<u8>>| {
        let is_program = index == 0 && data.as_ref().is_ok_and(|data| libraries::is_program(data));
        let data = data.map(Into::into).map_err(|errno| errno.raw_os_error());
        deputy.host.send(&ToHost::Chunk { node, index, data });
        is_program
    };
    let read = |mirror: &mut Mirror| {
        if is_awaited && index == 0 {
            mirror.plan_prefetch(node);
        }
        mirror.read_chunk(node, index)
    };
    if deputy.with_mirror_then(read, send) && is_awaited {
        announce_libraries(deputy, node);
    }
}

/// Tells the host what the start of a program reads.
fn announce_libraries(deputy: &Deputy, program: NodeId) {
    let path = lock(&deputy.mirror).path(program);
    let files = libraries::closure(path, &mut lock(&deputy.announced));
    for (path, ranges) in files {
        let tell = |id: Option<NodeId>| id.map(|id| deputy.host.send(&ToHost::Likely(id, ranges)));
        deputy.with_mirror_then(|mirror| mirror.list_along(&path), tell);
    }
}

/// Sends a listing that the host is likely to need. Returns `false` if there is none.
pub(super) fn prefetch(deputy: &Deputy) -> bool {
    let has_sent = deputy.with_mirror(Mirror::prefetch);
    if has_sent {
        deputy.host.drain_to(PREFETCHED_BYTES_MAX);
    }
    has_sent
}

/// Applies the log until its lane ends.
pub(super) fn apply_log(deputy: &Arc<Deputy>, (_sender, mut receiver): (Sender, Receiver)) {
    loop {
        let batches = match wire::receive::<Batch>(&mut receiver) {
            Ok(batches) => batches,
            Err(error) => {
                if !matches!(error, LaneError::Refused(_)) {
                    drop(deputy.wait_within(LAST_MESSAGES_WITHIN, |_| false));
                }
                return deputy.lose(error.to_string());
            }
        };
        for Batch { changes, reached } in batches {
            deputy.host.drain_to(4 * QUEUED_BYTES_MAX);
            let (problems, excess) = deputy.with_mirror(|mirror| {
                mirror.apply(changes, reached);
                (mirror.take_problems(), mirror.excess())
            });
            deputy.twins.advance(deputy, reached);
            deputy.change(|state| {
                state.applied = state.applied.max(reached);
                state.add_problems(&problems);
            });
            // Only now, because the container may end at once.
            deputy.host.send(&ToHost::Acknowledged(reached));
            if let Some(why) = excess {
                return deputy.lose(why);
            }
        }
    }
}

/// Tells the host of home's changes, while it has processes.
pub(super) fn watch(deputy: &Arc<Deputy>) {
    let Some(events) = lock(&deputy.mirror).events() else {
        return;
    };
    while deputy.wait(|state| state.has_processes()).lost.is_none() {
        threads::poll([Some((events.as_fd(), PollFlags::POLLIN))], None);
        std::thread::sleep(GATHER);
        deputy.host.drain_to(4 * QUEUED_BYTES_MAX);
        deputy.with_mirror(Mirror::catch_up);
    }
}
