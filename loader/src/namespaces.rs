//! The namespaces of a restarted job, in which its pids, thread ids and clocks continue.
//!
//! The home proxy is in them, too, so that it sees the ids and clocks that the programs see. An ordinary user
//! needs a user namespace for that, with the same user and group.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use anyhow::{Context, bail, ensure};
use image::checkpoint::schema::Checkpoint;
use image::process_state::clocks::{self, Clocks};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use sys::process::{self, Ids, Side};

use crate::stand_in;

const CAP_CHECKPOINT_RESTORE: u32 = 40;
/// Free pids in a row that the home proxy may need for its threads and hosts before the job is restored.
const SPARE_IDS: i32 = 1024;
/// Pids from which the kernel begins again at the end, RESERVED_PIDS.
const LOWEST_REUSED: i32 = 300;

/// Returns in a new process that has the pid of the first process of `checkpoint`. This process
/// [stands in](stand_in) for that one until it ends.
///
/// # Errors
/// What the kernel forbids. This process is unchanged.
pub(crate) fn enter(checkpoint: &Checkpoint) -> anyhow::Result<()> {
    let ids = process::ids();
    let mask = stand_in::block_signals()?;
    let as_user = || enter_as(checkpoint, Some(ids));
    let entered = match ids.uid {
        // Root in a container may lack CAP_SYS_ADMIN.
        0 => enter_as(checkpoint, None).or_else(|_| as_user()),
        _ => as_user(),
    };
    mask.thread_set_mask()?;
    entered
}

/// As [`enter`]; `user`: the ids for a new user namespace.
fn enter_as(checkpoint: &Checkpoint, user: Option<Ids>) -> anyhow::Result<()> {
    let (mut errors, mut report) = std::io::pipe().context("make a pipe")?;
    let (outside, inside) = UnixStream::pair().context("make a socket")?;
    let namespaces =
        libc::CLONE_NEWPID | libc::CLONE_NEWNS | user.map_or(0, |_| libc::CLONE_NEWUSER);
    let hint = || sys::features::namespace_hint(&std::io::ErrorKind::PermissionDenied.into());
    let forked =
        process::fork_into(namespaces).context("make namespaces (see user.max_user_namespaces)")?;
    let Side::Parent(init) = forked else {
        drop((errors, outside));
        let forked = furnish(checkpoint, user).and_then(|()| fork_command(checkpoint, user));
        match forked {
            Ok(Side::Child) => return Ok(()),
            Ok(Side::Parent(command)) => {
                drop(report);
                stand_in::be_init(command, inside)
            }
            Err(error) => {
                // Fails if mosexec has been killed.
                let _ = write!(report, "{error:#}{}", hint());
                process::exit_now(1)
            }
        }
    };
    drop((report, inside));
    let mut why = String::new();
    if errors
        .read_to_string(&mut why)
        .is_ok_and(|bytes| bytes == 0)
    {
        drop(errors);
        stand_in::be_outside(init, outside)
    }
    // ECHILD: SIGCHLD is ignored.
    let _ = process::wait_for(init);
    bail!(why)
}

/// Gives the new namespaces their user, their /proc and their clocks.
fn furnish(checkpoint: &Checkpoint, user: Option<Ids>) -> anyhow::Result<()> {
    if let Some(Ids { uid, gid }) = user {
        let maps = [
            ("setgroups", "deny".to_owned()),
            ("uid_map", format!("{uid} {uid} 1")),
            ("gid_map", format!("{gid} {gid} 1")),
        ];
        for (name, text) in maps {
            fs::write(format!("/proc/self/{name}"), text)
                .with_context(|| format!("write {name} of a user namespace"))?;
        }
    }
    let none = None::<&str>;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    // Otherwise the new mount would propagate to the whole machine, mount_namespaces(7).
    mount(
        none,
        "/proc",
        none,
        MsFlags::MS_SLAVE | MsFlags::MS_REC,
        none,
    )
    .and_then(|()| mount(Some("proc"), "/proc", Some("proc"), flags, none))
    .context("mount /proc")?;
    let saved = Clocks {
        monotonic_ns: checkpoint.monotonic_ns,
        boottime_ns: checkpoint.boottime_ns,
    };
    unshare(CloneFlags::from_bits_retain(libc::CLONE_NEWTIME)).context("make a time namespace")?;
    clocks::set_ahead(1, saved - Clocks::now()).context("set the clocks")
}

/// Forks the process that becomes the command, which keeps the right to choose ids.
fn fork_command(checkpoint: &Checkpoint, user: Option<Ids>) -> anyhow::Result<Side> {
    let limit = sys::proc_text::read("/proc/sys/kernel/pid_max").context("read kernel.pid_max")?;
    let limit: i32 = limit.trim().parse().context("read kernel.pid_max")?;
    let ids: Vec<i32> = checkpoint.ids().collect();
    let highest = ids.iter().copied().max().unwrap_or(0);
    ensure!(
        highest < limit,
        "it has pid {highest}, but kernel.pid_max is {limit}: raise that"
    );
    let continue_after = |id: i32| {
        fs::write("/proc/sys/kernel/ns_last_pid", id.to_string()).context("choose the next pid")
    };
    continue_after(checkpoint.processes[0].kin.pid - 1)?;
    // Where SIGCHLD is ignored init would not learn how the command ends.
    process::default_action(libc::SIGCHLD);
    let side = process::fork().context("fork the command")?;
    if let Side::Child = side {
        continue_after(last_before_gap(ids, limit))?;
        if user.is_some_and(|user| user.uid != 0) {
            // The home proxy could not trace a process that has more than itself.
            sys::privileges::keep_only(CAP_CHECKPOINT_RESTORE).context("drop capabilities")?;
        }
    }
    Ok(side)
}

/// The id after which new ones are given, below `limit`: the highest of `ids` if enough follow, or else the one
/// before the longest gap.
fn last_before_gap(mut ids: Vec<i32>, limit: i32) -> i32 {
    ids.extend([LOWEST_REUSED, limit]);
    ids.sort_unstable();
    let gaps = ids
        .windows(2)
        .map(|pair| ((pair[1] - pair[0]).min(SPARE_IDS), pair[0]));
    gaps.max().map_or(LOWEST_REUSED, |(_, last)| last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_ids_follow_the_saved_ones_where_there_is_room() {
        assert_eq!(last_before_gap(vec![5000, 4000], 32768), 5000);
        assert_eq!(last_before_gap(vec![32700, 32760], 32768), 300);
        assert_eq!(last_before_gap(vec![32760, 301, 310], 32768), 310);
        assert_eq!(last_before_gap(vec![7], 32768), 300);
    }
}
