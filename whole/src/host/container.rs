//! The container as its parent sees it: namespaces, and the socket to their [init].

pub(super) mod command;
pub(super) mod fetch;
pub(super) mod init;
mod keeping;
pub(super) mod leader;
pub(super) mod mounts;
pub(super) mod pty;
mod results;
pub(super) mod root;
mod task;
pub(super) mod terminals;

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use anyhow::{Context, anyhow, bail, ensure};
use replica::{Kind, Mount, NodeId};
use sys::process::{self, Ids, Side};
use sys::thread::lock;

use super::files::shared_memory::Layers;
use super::fuse::Fuse;
use super::kernel::Mounted;
use super::loan::Loan;
use crate::shared::local;
use crate::shared::wire::Welcome;
use init::{FromInit, ToInit};
use mounts::{Progress, Wanted};

const NAMESPACES: i32 = libc::CLONE_NEWUSER
    | libc::CLONE_NEWNS
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC;

/// Dropping it kills all of its processes.
pub(super) struct Container {
    init: i32,
    pub(super) socket: UnixStream,
    root: Option<Mounted>,
    /// Its `/proc`.
    proc: Option<OwnedFd>,
    /// Its user namespace, as the links in `/proc` name that.
    pub(super) namespace: PathBuf,
}

fn mounted(root: NodeId, is_read_only: bool, files: Vec<OwnedFd>) -> Option<Mounted> {
    let [channel, place] = files.try_into().ok()?;
    Some(Mounted {
        root,
        is_read_only,
        channel,
        place,
    })
}

impl Container {
    /// Makes the namespaces, in which this user has the ids `inside`, and mounts a FUSE file system there.
    pub(super) fn start(inside: Ids, loan: &Loan) -> anyhow::Result<Container> {
        let refused = |error: io::Error| {
            anyhow!(
                "make namespaces: {error}{}",
                sys::features::namespace_hint(&error)
            )
        };
        ensure!(
            !sys::proc_text::read("/proc/sys/kernel/yama/ptrace_scope")
                .is_ok_and(|scope| scope.trim() == "3"),
            "its kernel.yama.ptrace_scope is 3, so the locks and sockets of jobs cannot be served: its administrator has to set a lower one, and reboot"
        );
        let (socket, of_init) = UnixStream::pair().context("make a socket")?;
        let network = if loan.has_network {
            0
        } else {
            libc::CLONE_NEWNET
        };
        let init = match process::fork_into(NAMESPACES | network).map_err(refused)? {
            Side::Parent(pid) => pid,
            Side::Child => {
                drop(socket);
                process::exit_now(init::run(&of_init, inside, loan))
            }
        };
        drop(of_init);
        let mut container = Container {
            init,
            socket,
            root: None,
            proc: None,
            namespace: PathBuf::new(),
        };
        let outside = process::ids();
        let maps = [
            ("setgroups", "deny".to_owned()),
            ("uid_map", format!("{} {} 1", inside.uid, outside.uid)),
            ("gid_map", format!("{} {} 1", inside.gid, outside.gid)),
        ];
        for (name, text) in maps {
            std::fs::write(format!("/proc/{init}/{name}"), text).map_err(refused)?;
        }
        container.namespace =
            std::fs::read_link(format!("/proc/{init}/ns/user")).map_err(refused)?;
        local::send(&container.socket, &ToInit::Mount, &[]).context("tell the container's init")?;
        let mut files = container.hear()?.1;
        container.proc = files.pop();
        container.root = mounted(NodeId::ROOT, false, files);
        Ok(container)
    }

    fn hear(&self) -> anyhow::Result<(FromInit, Vec<OwnedFd>)> {
        match local::receive(&self.socket).context("hear from the container's init")? {
            (FromInit::Failed(why), _) => bail!(why),
            heard => Ok(heard),
        }
    }

    /// Returns a pidfd of its init.
    pub(super) fn pidfd(&self) -> anyhow::Result<OwnedFd> {
        sys::pidfd::open(self.init).context("open the container's init")
    }

    /// Returns the file system of its root, and its `/proc`.
    pub(super) fn take_root(&mut self) -> anyhow::Result<(Mounted, OwnedFd)> {
        (self.root.take().zip(self.proc.take())).context("the container's root is served already")
    }

    /// Has the init enter the root, which must be served by now.
    pub(super) fn describe_home(&self, home: &Welcome) -> anyhow::Result<()> {
        let enter = ToInit::Enter {
            hostname: home.hostname.clone(),
            pids: home.pids.clone(),
            device: home.root.attr.device,
        };
        local::send(&self.socket, &enter, &[]).context("tell the container's init")
    }

    /// Waits until it has done so. Returns the socket on which the init is asked for new sockets.
    pub(super) fn await_root(&self) -> anyhow::Result<OwnedFd> {
        let (message, mut files) = self.hear()?;
        let factory = files.pop().filter(|_| matches!(message, FromInit::Entered));
        factory.context("the container's init has sent an unexpected message")
    }

    /// Gives the container home's `mounts`, which `fuse` serves.
    pub(super) fn arrange(&self, mounts: &[Mount], fuse: &Fuse) -> anyhow::Result<()> {
        let files = &fuse.files;
        let state = lock(&files.state);
        let describe = |mount: &Mount| {
            let is_directory = state.replica.attr(mount.node).ok()?.kind == Kind::Directory;
            let path =
                Some(state.replica.path(mount.node)).filter(|path| !files.points.hides(path))?;
            Some(Wanted {
                mount: *mount,
                path: path.into(),
                is_directory,
            })
        };
        let order = ToInit::Arrange(mounts.iter().filter_map(describe).collect());
        drop(state);
        self.order(&order, fuse)
    }

    /// Has the kernel forget what it knows of the names in `/dev/shm`.
    pub(super) fn refresh_shared_memory(&self, fuse: &Fuse) {
        // It fails only while the container ends.
        let _ = self.order(&ToInit::Refresh, fuse);
    }

    /// Gives the init an order about mounts, and waits until that is carried out.
    fn order(&self, order: &ToInit, fuse: &Fuse) -> anyhow::Result<()> {
        let (socket, of_init) = UnixStream::pair()?;
        local::send(&self.socket, order, &[of_init.as_fd()])?;
        drop(of_init);
        let files = &fuse.files;
        while let Ok((progress, descriptors)) = local::receive(&socket) {
            match progress {
                Progress::Connected(mount) => {
                    // The kernel holds a root without having looked it up.
                    let _ = files.with(|state| state.replica.refer(mount.node));
                    let mounted = mounted(mount.node, mount.is_read_only, descriptors);
                    fuse.connect(mounted.context("a mount without its descriptors")?)?
                }
                Progress::Disconnected(root) => {
                    files.kernel.disconnect(root);
                    files.with(|state| state.replica.forget(root, 1));
                }
                Progress::Layered => {
                    let layers = <[_; 2]>::try_from(descriptors).ok();
                    *lock(&files.shared_memory) =
                        layers.map(|[upper, lower]| Layers::new(upper, lower));
                }
            }
        }
        Ok(())
    }

    /// Kills all processes, and waits for their end.
    pub(super) fn end(&mut self) {
        if let init @ 1.. = std::mem::take(&mut self.init) {
            // Neither fails: it is our child.
            let _ =
                sys::signal_sets::kill(init, libc::SIGKILL).and_then(|()| process::wait_for(init));
        }
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // Closing the device fails all calls that wait for it.
        self.root = None;
        self.end();
    }
}
