//! The process that mounts and serves the file system of large files.
//!
//! The mount is in namespaces of this process alone, so it needs no privilege and ends with it.
//! Standard input is a socket to the runtime.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};

use anyhow::Context;
use fuser::{Config, Session, SessionACL};
use nix::fcntl::{OFlag, open};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::Mode;
use protocol::messages::file_parts::PART_BYTES_MAX;
use sys::fdpass;
use sys::process::Ids;

use super::file_system::HomeFiles;
use crate::home::Ways;

/// Argument with which the runtime's program is this server.
pub(crate) const ROLE: &str = "--large-files";
/// Message for a step that has succeeded. Any other message is the reason of a failure.
pub(super) const DONE: &[u8] = b"\0";
/// Mount point: a directory that exists wherever FUSE does, and that the server needs no longer.
const PLACE: &str = "/dev";
/// Parts that are fetched at the same time.
const THREADS: usize = 4;

/// Serves until the runtime has ended.
///
/// # Errors
/// The step that the kernel has refused, which the runtime is told, too.
pub(crate) fn run() -> anyhow::Result<()> {
    serve().inspect_err(|error| {
        // EPIPE: the runtime has ended.
        let _ = fdpass::send(io::stdin().as_fd(), format!("{error:#}").as_bytes(), &[]);
    })
}

fn serve() -> anyhow::Result<()> {
    let runtime = io::stdin();
    nix::sys::prctl::set_name(c"homenode-files")?;
    unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS).context("make namespaces")?;
    fdpass::send(runtime.as_fd(), DONE, &[])?;
    // The runtime sends the setup when it has mapped the ids.
    let mut line = String::new();
    runtime.read_line(&mut line)?;
    let files = HomeFiles::new(Ways::of(&serde_json::from_str(&line)?)?);

    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    let (fd, Ids { uid, gid }) = (device.as_raw_fd(), sys::process::ids());
    let options =
        format!("fd={fd},rootmode=40000,user_id={uid},group_id={gid},max_read={PART_BYTES_MAX}");
    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(
        Some("homenode"),
        PLACE,
        Some("fuse"),
        flags,
        Some(&*options),
    )
    .context("mount")?;
    let mut config = Config::default();
    config.n_threads = Some(THREADS);
    // Page faults come from bodies, which may be of another user.
    let _session = Session::from_fd(files, device.into(), SessionACL::All, config)?.spawn()?;
    let root = open(PLACE, OFlag::O_PATH, Mode::empty())?;
    fdpass::send(runtime.as_fd(), DONE, &[root.as_fd()])?;
    // The runtime sends nothing more: this returns when it has ended.
    let _ = runtime.read_line(&mut line);
    sys::process::exit_now(0)
}
