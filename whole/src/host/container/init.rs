//! The first process of a container. It builds the root, forks the [leader](super::leader) of each job, makes sockets, and reaps orphans.

use std::hash::{BuildHasher, RandomState};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;

use anyhow::{Context, bail};
use nix::poll::PollFlags;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use sys::limits;
use sys::process::{self, Ids, Side};
use sys::signal_sets::{self, Pending};

use super::mounts::{Mounts, Wanted};
use super::terminals::Terminals;
use super::{leader, root};
use crate::host::loan::{Bind, Loan};
use crate::host::network;
use crate::shared::interpreters::{Registered, Rules};
use crate::shared::wire::JobId;
use crate::shared::{local, locate, threads};

/// Signals that programs do not send. After the second the init hangs up on all processes, and ends with the last.
const PARENT_IS_DEAD: Signal = Signal::SIGSTKFLT;
pub(crate) const HANG_UP: i32 = libc::SIGPWR;
/// The kernel uses no lower id again.
pub(super) const PID_MIN: i32 = 300;
/// `CAP_NET_ADMIN`, `CAP_NET_RAW` and `CAP_SYS_ADMIN`. With them a job of root could change the container's mounts and routes.
const WITHHELD: [u32; 3] = [12, 13, 21];

#[derive(Serialize, Deserialize)]
pub(crate) enum ToInit {
    /// Its ids are mapped. The answer has the files of [`Mounted`](crate::host::kernel::Mounted), and `/proc`.
    Mount,
    /// The answer is [`FromInit::Entered`].
    Enter {
        hostname: ByteBuf,
        pids: Vec<i32>,
        device: u64,
    },
    /// Comes with a socket for [`Progress`](super::mounts::Progress), which the init closes when it is done.
    Arrange(Vec<Wanted>),
    /// A layer of `/dev/shm` has changed. Comes with such a socket, too.
    Refresh,
    /// Comes with the leader's socket. It has the numbers of home's terminals, that of the job's, and home's rules.
    Lead(JobId, Vec<u32>, Option<u32>, Option<Rules>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum FromInit {
    Mounted,
    /// Comes with the socket on which the init is asked for new sockets.
    Entered,
    Failed(String),
    /// No process is left of the jobs up to this one.
    Empty(JobId),
}

/// Returns the exit code. The container's processes end with this one.
pub(crate) fn run(parent: &UnixStream, ids: Ids, loan: &Loan) -> i32 {
    let Err(error) = prepare(parent, ids, loan)
        .and_then(|(factory, mounts)| serve(parent, &factory, mounts, loan))
    else {
        return 0;
    };
    // The parent may have ended.
    let _ = local::send(parent, &FromInit::Failed(format!("{error:#}")), &[]);
    1
}

/// Returns the socket on which the parent asks for sockets, and the mounts.
fn prepare(parent: &UnixStream, ids: Ids, loan: &Loan) -> anyhow::Result<(UnixStream, Mounts)> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    local::receive::<ToInit>(parent)?;
    // Jobs must not reach this machine's files through our descriptors.
    prctl::set_dumpable(false)?;
    prctl::set_name(c"homenode-init")?;
    process::discard(0..3)?;
    limits::raise(0, limits::RLIMIT_NOFILE, limits::UNLIMITED)?;
    let lent = loan
        .binds()
        .map(Bind::open)
        .collect::<Result<Vec<_>, _>>()?;
    let (place, channel, proc) = root::mount(ids, loan)?;
    local::send(
        parent,
        &FromInit::Mounted,
        &[channel.as_fd(), locate(place)?.as_fd(), proc.as_fd()],
    )?;
    drop((channel, proc));
    let fuse = locate("/dev/fuse")?;
    let (
        ToInit::Enter {
            hostname,
            pids,
            device,
        },
        _,
    ) = local::receive(parent)?
    else {
        bail!("an unexpected order")
    };
    root::enter(place, loan.binds().zip(lent))?;
    nix::unistd::sethostname(std::ffi::OsStr::from_bytes(&hostname))
        .context("set the host name")?;
    if !loan.has_network {
        network::configure();
    }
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
    sys::seccomp::watch::check_listener_is_free().map_err(anyhow::Error::msg)?;
    let (factory, of_parent) = UnixStream::pair()?;
    local::send(parent, &FromInit::Entered, &[of_parent.as_fd()])?;
    Ok((factory, Mounts::new(fuse, device, ids)?))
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

fn serve(
    parent: &UnixStream,
    factory: &UnixStream,
    mut mounts: Mounts,
    loan: &Loan,
) -> anyhow::Result<()> {
    signal_sets::ignore(0);
    signal_sets::block(u64::MAX);
    let taken = [libc::SIGCHLD, PARENT_IS_DEAD as i32, HANG_UP];
    let signals = Pending::open(taken.into_iter().map(signal_sets::of).sum())?;
    prctl::set_pdeathsig(PARENT_IS_DEAD)?;
    let (mut last, mut terminals, mut has_hung_up) = (0, Terminals::default(), false);
    let mut interpreters = Registered::default();
    loop {
        let files = [parent.as_fd(), factory.as_fd(), signals.as_fd()];
        let [order, request, _] =
            threads::poll(files.map(|fd| Some((fd, PollFlags::POLLIN))), None);
        let mut reaps = false;
        while let Some(signal) = signals.take() {
            reaps = true;
            if signal == PARENT_IS_DEAD as i32 {
                // A thread of the parent may wait for a call that nobody will answer, and keep the connections open.
                mounts.abort();
                return Ok(());
            } else if signal == HANG_UP {
                has_hung_up = true;
                // ESRCH: there is no process.
                let _ = signal_sets::kill(-1, libc::SIGHUP)
                    .and_then(|()| signal_sets::kill(-1, libc::SIGCONT));
            }
        }
        if !request.is_empty() {
            network::make_socket(factory)?;
        }
        if !order.is_empty() {
            let (order, mut files) = local::receive(parent).inspect_err(|_| mounts.abort())?;
            let socket = UnixStream::from(files.pop().context("an order without its socket")?);
            match order {
                ToInit::Arrange(wanted) => {
                    mounts.arrange(&wanted, &socket);
                    // A new mount may have covered a point. The next job reports a failure.
                    let _ = (last > 0).then(|| root::show(loan));
                }
                ToInit::Refresh => mounts.refresh_overlay(),
                ToInit::Lead(job, of_home, own, rules) => {
                    interpreters.update(rules);
                    (last, reaps) = (job, true);
                    let master = terminals.update(of_home, own);
                    match process::fork() {
                        Ok(Side::Child) => {
                            drop((mounts, terminals));
                            process::exit_now(leader::run(&socket, master, loan))
                        }
                        Ok(Side::Parent(_)) => {}
                        Err(error) => leader::refuse(&socket, format!("fork: {error}")),
                    }
                }
                _ => bail!("an unexpected order"),
            }
        }
        if !reaps {
            continue;
        }
        loop {
            match signal_sets::changed_child() {
                Ok(Some(_)) => terminals.reserve(),
                Ok(None) => break,
                Err(_) if has_hung_up => return Ok(()),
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
