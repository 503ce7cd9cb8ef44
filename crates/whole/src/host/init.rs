//! The first process of a container. It builds the root, forks the [leader](super::leader) of each job, makes sockets, and reaps orphans.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;

use anyhow::{Context, anyhow, bail};
use nix::poll::PollFlags;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use sys::process::{self, Ids, Side};
use sys::signal_sets::{self, Pending};

use super::{calls, leader, network, root};
use crate::wire::JobId;
use crate::{local, threads};

/// A signal that programs do not send.
const PARENT_IS_DEAD: Signal = Signal::SIGSTKFLT;
/// The kernel uses no lower id again.
const PID_MIN: i32 = 300;
/// `CAP_NET_ADMIN`, `CAP_NET_RAW` and `CAP_SYS_ADMIN`. With them a job of root could change the container's mounts and routes.
const WITHHELD: [u32; 3] = [12, 13, 21];

#[derive(Serialize, Deserialize)]
pub(super) enum ToInit {
    /// Its ids are mapped. The answer has the descriptor of `/dev/fuse`.
    Mount,
    /// The answer is [`FromInit::Entered`].
    Enter { hostname: ByteBuf, pids: Vec<i32> },
    /// Comes with the leader's socket.
    Lead(JobId),
}

#[derive(Serialize, Deserialize)]
pub(super) enum FromInit {
    Mounted,
    /// Comes with the files of [`Entered`](super::container::Entered).
    Entered {
        device: u64,
    },
    Failed(String),
    /// No process is left of the jobs up to this one.
    Empty(JobId),
}

/// Returns the exit code. The container's processes end with this one.
pub(super) fn run(parent: &UnixStream, ids: Ids) -> i32 {
    let Err(error) = prepare(parent, ids).and_then(|factory| serve(parent, &factory)) else {
        return 0;
    };
    // The parent may have ended.
    let _ = local::send(parent, &FromInit::Failed(format!("{error:#}")), &[]);
    1
}

/// Returns the socket on which the parent asks for sockets.
fn prepare(parent: &UnixStream, ids: Ids) -> anyhow::Result<UnixStream> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    local::receive::<ToInit>(parent)?;
    // Jobs must not reach this machine's files through our descriptors.
    prctl::set_dumpable(false)?;
    prctl::set_name(c"homenode-init")?;
    process::discard(0..3)?;
    let (place, device) = root::mount(ids)?;
    local::send(parent, &FromInit::Mounted, &[device.as_fd()])?;
    drop(device);
    let (ToInit::Enter { hostname, pids }, _) = local::receive(parent)? else {
        bail!("an unexpected order")
    };
    root::enter(place)?;
    nix::unistd::sethostname(std::ffi::OsStr::from_bytes(&hostname))
        .context("set the host name")?;
    network::configure();
    let limit = sys::proc_text::read("/proc/sys/kernel/pid_max")
        .ok()
        .and_then(|text| text.trim().parse().ok());
    let last = unused_pid(
        &pids,
        limit.unwrap_or(32_768),
        RandomState::new().hash_one(0),
    );
    // A kernel without CONFIG_CHECKPOINT_RESTORE lacks the file. Then the ids begin at 2.
    let _ = std::fs::write("/proc/sys/kernel/ns_last_pid", last.to_string());
    // ENOSYS or EPERM: jobs cannot use keys either.
    let _ = sys::privileges::leave_keyring();
    WITHHELD
        .into_iter()
        .try_for_each(sys::privileges::bound)
        .context("drop capabilities")?;
    let calls = calls::trap(ids).map_err(|error| match error.raw_os_error() {
        Some(libc::EBUSY) => anyhow!("another program serves the system calls of this login by seccomp, as WSL2 does with mirrored networking, and the kernel allows only one: use another host"),
        _ => anyhow!("install a seccomp filter: {error}"),
    })?;
    let (factory, of_parent) = UnixStream::pair()?;
    let entered = FromInit::Entered {
        device: std::fs::metadata("/")?.dev(),
    };
    local::send(
        parent,
        &entered,
        &[
            File::open("/proc")?.as_fd(),
            calls.as_fd(),
            of_parent.as_fd(),
        ],
    )?;
    Ok(factory)
}

/// Returns an id in the widest gap between home's `pids`, so that names such as `/tmp/work.$$` do not collide. Home's next processes
/// may take the beginning of the gap, and other containers draw other numbers.
fn unused_pid(pids: &[i32], limit: i32, random: u64) -> i32 {
    let inner = pids
        .iter()
        .copied()
        .filter(|pid| (PID_MIN..limit).contains(pid));
    let bounds = Vec::from_iter([PID_MIN].into_iter().chain(inner).chain([limit]));
    let gaps = bounds.windows(2).map(|pair| (pair[1] - pair[0], pair[0]));
    let (width, start) = gaps.max().unwrap_or_default();
    start + width / 4 + (random % (width.max(2) as u64 / 2)) as i32
}

fn serve(parent: &UnixStream, factory: &UnixStream) -> anyhow::Result<()> {
    signal_sets::ignore(0);
    signal_sets::block(u64::MAX);
    let children = Pending::open(signal_sets::of(libc::SIGCHLD))?;
    let orphaned = Pending::open(signal_sets::of(PARENT_IS_DEAD as i32))?;
    prctl::set_pdeathsig(PARENT_IS_DEAD)?;
    let mut last = 0;
    loop {
        let [order, request, _, death] = threads::poll(
            [
                parent.as_fd(),
                factory.as_fd(),
                children.as_fd(),
                orphaned.as_fd(),
            ]
            .map(|fd| Some((fd, PollFlags::POLLIN))),
            None,
        );
        if !death.is_empty() {
            // This aborts the FUSE connection. A thread of the parent may wait for a call that nobody will answer, and keep it open.
            let _ = nix::mount::umount2("/", nix::mount::MntFlags::MNT_FORCE);
            return Ok(());
        }
        if !request.is_empty() {
            network::make_socket(factory)?;
        }
        if order.is_empty() && !request.is_empty() {
            continue;
        } else if !order.is_empty() {
            let (ToInit::Lead(job), mut files) = local::receive(parent)? else {
                bail!("an unexpected order")
            };
            let socket = UnixStream::from(files.pop().context("an order without its socket")?);
            last = job;
            match process::fork() {
                Ok(Side::Child) => process::exit_now(leader::run(&socket)),
                Ok(Side::Parent(_)) => {}
                Err(error) => leader::refuse(&socket, format!("fork: {error}")),
            }
        }
        children.take();
        loop {
            match signal_sets::changed_child() {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => break local::send(parent, &FromInit::Empty(last), &[])?,
            }
        }
    }
}

#[test]
fn new_ids_begin_far_from_those_of_home() {
    let pids = [1, 2, 900, 1000, 30_000, 2_000_000];
    for random in [0, 1, 12_345, u64::MAX] {
        assert!((8000..23_000).contains(&unused_pid(&pids, 32_768, random)));
        assert!((2_500_000..3_700_000).contains(&unused_pid(&pids, 4 << 20, random)));
    }
}
