//! Mapped files that are too large to be copied: the host fetches the parts that guests touch.
//!
//! Guests map a file of a private file system, fuse(4), whose reads go home. So the kernel's page
//! cache reads ahead, shares pages among guests, and drops them when memory runs short.
//!
//! A process of its own serves the file system, from the first large file on. A thread would not do:
//! the runtime reads guests' memory, and a process that is killed while it waits for its own answer
//! never ends.

mod file_system;
pub(crate) mod server;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use image::process_state::mapped_files::FileIdentity;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use protocol::messages::supervisor_setup::RuntimeSetup;
use sys::fdpass;
use sys::process::Ids;

/// Large files of one job.
pub(crate) struct LargeFiles {
    setup: RuntimeSetup,
    /// Ids of bodies on this node.
    bodies: Ids,
    /// The file system, or the reason why this node cannot have one.
    mounted: OnceLock<Result<Mounted, String>>,
}

struct Mounted {
    root: OwnedFd,
    /// The server ends when this is closed.
    _server: UnixStream,
}

impl LargeFiles {
    pub(crate) fn new(setup: &RuntimeSetup, bodies: Ids) -> LargeFiles {
        LargeFiles {
            setup: setup.clone(),
            bodies,
            mounted: OnceLock::new(),
        }
    }

    /// Opens a file that reads as `wanted` does at home.
    ///
    /// # Errors
    /// This node has no FUSE for the runtime's user; in words for the user.
    pub(crate) fn open(&self, wanted: &FileIdentity) -> io::Result<File> {
        let mounted = self.mounted.get_or_init(|| {
            let lack = |error| format!("its host needs /dev/fuse for that: {error}");
            self.mount().map_err(lack)
        });
        let mounted = mounted
            .as_ref()
            .map_err(|why| io::Error::other(why.clone()))?;
        let name = file_system::name(wanted);
        let flags = OFlag::O_RDONLY | OFlag::O_CLOEXEC;
        Ok(openat(&mounted.root, name.as_str(), flags, Mode::empty())?.into())
    }

    /// Starts the server, and takes this side's steps of [`server::run`].
    fn mount(&self) -> io::Result<Mounted> {
        protocol::fault_injection::point("fuse")?;
        let (mut socket, theirs) = UnixStream::pair()?;
        // The tracer reaps the server, as it does every child.
        let pid = Command::new("/proc/self/exe")
            .arg0("homenode-runtime")
            .arg(server::ROLE)
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?
            .id();
        await_step(&socket)?;
        // EOVERFLOW: FUSE serves only callers whose ids exist in its user namespace.
        let map = |own: u32, bodies: u32| match own == bodies {
            true => format!("{own} {own} 1"),
            false => format!("{own} {own} 1\n{bodies} {bodies} 1"),
        };
        let own = sys::process::ids();
        fs::write(format!("/proc/{pid}/setgroups"), "deny")?;
        fs::write(
            format!("/proc/{pid}/uid_map"),
            map(own.uid, self.bodies.uid),
        )?;
        fs::write(
            format!("/proc/{pid}/gid_map"),
            map(own.gid, self.bodies.gid),
        )?;
        writeln!(socket, "{}", serde_json::to_string(&self.setup)?)?;
        let root = await_step(&socket)?.ok_or(io::ErrorKind::InvalidData)?;
        Ok(Mounted {
            root,
            _server: socket,
        })
    }
}

/// Waits until the server has taken its next step. Returns the descriptor that it has sent, if any.
fn await_step(server: &UnixStream) -> io::Result<Option<OwnedFd>> {
    let mut said = [0; 512];
    let (bytes, mut descriptors) = fdpass::receive(server.as_fd(), &mut said)?;
    match &said[..bytes] {
        server::DONE => Ok(descriptors.pop()),
        [] => Err(io::Error::other("the server of large files has ended")),
        why => Err(io::Error::other(String::from_utf8_lossy(why))),
    }
}
