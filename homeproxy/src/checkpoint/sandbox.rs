//! Finds a Landlock domain, which a restart would lose: the kernel does not tell its rules.

use std::io::Read;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use image::checkpoint::credentials::Credentials;
use image::process_state::landlock;
use sys::process::Ids;

use super::take::Stopped;

/// Checks that no thread of process `pid` is in a Landlock domain that the home proxy lacks.
pub(super) fn check(pid: i32, stopped: &Stopped) -> anyhow::Result<()> {
    if may_inspect(pid, stopped, std::process::id())? {
        return Ok(());
    }
    // That may be for the rights that it has given up, so it gets a process that has no more.
    let theirs = Credentials::of(pid)?;
    let mut peer = start_peer(Ids {
        uid: theirs.users[0],
        gid: theirs.groups[0],
    })
    .context("cannot start /bin/sh as its user, to check for a Landlock domain")?;
    let is_free = may_inspect(pid, stopped, peer.id());
    // Its user may have stopped it.
    peer.kill()?;
    peer.wait()?;
    ensure!(is_free?, "it has entered a Landlock domain");
    Ok(())
}

/// Whether all threads of process `pid` may inspect process `other`.
fn may_inspect(pid: i32, stopped: &Stopped, other: u32) -> anyhow::Result<bool> {
    let guest = match stopped {
        Stopped::AtHome(threads) => return Ok(landlock::may_all_inspect(pid, threads, other)?),
        Stopped::Guest(guest) => guest,
    };
    for thread in &guest.threads {
        let mut mailbox = thread.mailbox.try_lock().context("a thread is in a call")?;
        if !landlock::may_deputy_inspect(thread.tid, thread.place.address, &mut mailbox, other)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Starts a process with these ids and no capabilities, which ends with its input. A mere fork would show that user our keys.
fn start_peer(ids: Ids) -> anyhow::Result<Child> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", "echo; read line"]).env_clear();
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    sys::privileges::drop_in(command.stderr(Stdio::null()), ids);
    let mut peer = command.spawn()?;
    // Only when it writes is its execve surely over.
    if let Some(Err(error)) = peer.stdout.as_mut().map(|out| out.read_exact(&mut [0])) {
        peer.wait()?;
        return Err(error.into());
    }
    Ok(peer)
}
