//! The descriptors of the processes in a checkpoint, and the open files behind them: proc_pid_fdinfo(5).

pub(crate) mod events;
pub(crate) mod pipes;
pub(crate) mod pseudo_terminals;
pub(crate) mod regular_files;
pub(crate) mod seals;
pub(crate) mod sockets;

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use anyhow::{Context, bail, ensure};
use image::checkpoint::schema::{
    DEVICES, Descriptor, FileLock, LockKind, OpenFile, SignalDriven, SocketOption, Target, Watch,
};
use sys::proc_text::fdinfo::{FdInfo, Interest, Lock};
use sys::signal_driven::{self, F_OWNER_PID, F_OWNER_TID};

use super::home_state::Stat;
use super::origin::Origin;
use super::{as_path, duplicate, shown};
use crate::checkpoint::leads_to;
use pipes::Pipes;
use pseudo_terminals::PseudoTerminals;
use regular_files::{RegularFiles, Use};
use sockets::tcp::Connections;
use sockets::unix::Pairs;
use sockets::{SocketKind, endpoints};

/// Number of the controlling terminal's own device, /dev/tty.
const TTY: u64 = libc::makedev(5, 0);
const EVENTFD: &[u8] = b"anon_inode:[eventfd]";
const SIGNALFD: &[u8] = b"anon_inode:[signalfd]";
const TIMERFD: &[u8] = b"anon_inode:[timerfd]";
const PIDFD: &[u8] = b"anon_inode:[pidfd]";
const EPOLL: &[u8] = b"anon_inode:[eventpoll]";

/// A descriptor, as /proc shows it.
pub(super) struct Found {
    pub(super) pid: i32,
    pub(super) number: i32,
    /// Target of its link.
    pub(super) path: Vec<u8>,
    pub(super) meta: Metadata,
    pub(super) flags: u32,
    position: u64,
    pub(super) info: FdInfo,
}

/// Kinds of open files that can be saved.
enum Kind {
    Inherited(i32),
    Terminal,
    PseudoTerminal,
    Device,
    Directory,
    File,
    Pipe,
    Socket(SocketKind),
    Counter,
    Signals,
    Timer,
    Process,
    Proc,
    Epoll,
}

impl Found {
    pub(super) fn read(pid: i32, number: i32) -> io::Result<Found> {
        let link = format!("/proc/{pid}/fd/{number}");
        let info = FdInfo::of(pid, number)?;
        let (flags, position) = info
            .flags()
            .zip(info.position())
            .ok_or(io::ErrorKind::InvalidData)?;
        Ok(Found {
            pid,
            number,
            path: fs::read_link(&link)?.into_os_string().into_vec(),
            meta: fs::metadata(&link)?,
            flags: flags.cast_unsigned(),
            position,
            info,
        })
    }

    pub(super) fn link(&self) -> String {
        format!("/proc/{}/fd/{}", self.pid, self.number)
    }

    /// Its name in messages.
    pub(super) fn name(&self) -> String {
        format!("descriptor {} ({})", self.number, shown(&self.path))
    }

    pub(super) fn inode(&self) -> (u64, u64) {
        (self.meta.dev(), self.meta.ino())
    }

    /// Whether it is an object of the kernel without an inode of its own.
    pub(super) fn is_anonymous(&self) -> bool {
        self.path.starts_with(b"anon_inode:")
    }

    fn has(&self, flag: i32) -> bool {
        self.flags & flag as u32 != 0
    }

    pub(super) fn closes_on_exec(&self) -> bool {
        self.has(libc::O_CLOEXEC)
    }

    pub(super) fn is_read(&self) -> bool {
        !self.has(libc::O_WRONLY)
    }

    pub(super) fn is_written(&self) -> bool {
        self.has(libc::O_ACCMODE)
    }

    /// # Errors
    /// Why it cannot be saved.
    fn kind(&self, origin: &Origin) -> anyhow::Result<Kind> {
        if let Some(number) = origin.number_of(self) {
            return Ok(Kind::Inherited(number));
        }
        let (kind, device) = (self.meta.file_type(), self.meta.rdev());
        let is_terminal =
            || device == TTY || Stat::of(self.pid).is_ok_and(|stat| stat.terminal == Some(device));
        let what = match &self.path[..] {
            EVENTFD => return Ok(Kind::Counter),
            SIGNALFD => return Ok(Kind::Signals),
            TIMERFD => return Ok(Kind::Timer),
            PIDFD if self.has(libc::O_EXCL) => "refers to a thread",
            PIDFD => return Ok(Kind::Process),
            EPOLL => return Ok(Kind::Epoll),
            _ if kind.is_fifo() && self.has(libc::O_DIRECT) => "is a pipe of packets (O_DIRECT)",
            _ if kind.is_fifo() => return Ok(Kind::Pipe),
            _ if kind.is_socket() => match sockets::kind(self) {
                Ok(kind) => return Ok(Kind::Socket(kind)),
                Err(what) => what,
            },
            _ if kind.is_char_device() && is_terminal() => return Ok(Kind::Terminal),
            _ if kind.is_char_device() && pseudo_terminals::is_end(device) => {
                return Ok(Kind::PseudoTerminal);
            }
            path if DEVICES.contains(&path) => return Ok(Kind::Device),
            _ if kind.is_char_device() || kind.is_block_device() => "is a device",
            path if path.starts_with(b"/proc/") => return Ok(Kind::Proc),
            [b'/', ..] if kind.is_file() => return Ok(Kind::File),
            path if kind.is_dir() && leads_to(path, &self.meta) => return Ok(Kind::Directory),
            _ if kind.is_dir() => "is a deleted directory",
            _ => "is no file, and cannot be opened again",
        };
        bail!("{} {what}", self.name())
    }

    /// Whether both refer to the same open file description. Where the kernel does not tell, they do if
    /// nothing shows a difference.
    fn is_same(&self, other: &Found) -> bool {
        let state = |found: &Found| {
            let id = found.info.field("eventfd-id:").map(str::to_owned);
            (found.flags | libc::O_CLOEXEC as u32, found.position, id)
        };
        sys::process::have_same_open_file((self.pid, self.number), (other.pid, other.number))
            .unwrap_or_else(|_| self.path == other.path && state(self) == state(other))
    }

    fn locks(&self) -> anyhow::Result<Vec<FileLock>> {
        let locks: Option<_> = self.info.locks().map(file_lock).collect();
        locks.with_context(|| format!("{} holds a lease", self.name()))
    }

    /// The interest list of an epoll instance.
    fn watches(&self) -> anyhow::Result<Vec<Watch>> {
        let watch = |interest: Interest| {
            let watched = fs::metadata(format!("/proc/{}/fd/{}", self.pid, interest.fd)).ok()?;
            (interest.inode == watched.ino()).then_some(Watch {
                number: interest.fd,
                events: interest.events,
                data: interest.data,
            })
        };
        let interests = self.info.interests();
        let watches = interests.and_then(|all| all.into_iter().map(watch).collect());
        watches.with_context(|| format!("{} watches a descriptor that is closed", self.name()))
    }
}

/// Converts a lock for a checkpoint; `None`: it is a lease.
fn file_lock(lock: Lock<'_>) -> Option<FileLock> {
    Some(FileLock {
        kind: match lock.kind {
            "FLOCK" => LockKind::Whole,
            "POSIX" => LockKind::OfProcess,
            "OFDLCK" => LockKind::OfOpenFile,
            _ => return None,
        },
        is_exclusive: lock.mode == "WRITE",
        start: lock.first,
        bytes: lock.last.map_or(0, |last| last - lock.first + 1),
    })
}

/// Numbers of the descriptors of process `pid`, in order.
pub(super) fn numbers(pid: i32) -> io::Result<Vec<i32>> {
    let mut numbers = Vec::from_iter(sys::proc_text::descriptors(pid)?);
    numbers.sort_unstable();
    Ok(numbers)
}

/// Checks the kinds of files that running process `pid` has open, wherever it runs.
///
/// # Errors
/// The first that cannot be saved.
pub(crate) fn check_kinds(pid: i32, origin: &Origin) -> anyhow::Result<()> {
    // Any descriptor may be closed meanwhile.
    let read = |number| Found::read(pid, number).ok();
    let numbers = numbers(pid).unwrap_or_default();
    for found in numbers.into_iter().filter_map(read) {
        if let Err(why) = found.kind(origin)
            && read(found.number).is_some_and(|again| again.path == found.path)
        {
            return Err(why);
        }
    }
    Ok(())
}

/// The open files of all processes of a checkpoint.
#[derive(Default)]
pub(super) struct OpenFiles {
    pub(super) open: Vec<OpenFile>,
    /// The first descriptor of each of those with its index, by inode.
    firsts: HashMap<(u64, u64), Vec<(Found, u32)>>,
    pub(super) files: RegularFiles,
    pub(super) pipes: Pipes,
    pub(super) terminals: PseudoTerminals,
    pub(super) pairs: Pairs,
    pub(super) connections: Connections,
    pub(super) signal_driven: Vec<SignalDriven>,
    pub(super) socket_options: Vec<(u32, Vec<SocketOption>)>,
    /// Processes that descriptors refer to, with the names of those.
    pub(super) referred: Vec<(i32, String)>,
}

impl OpenFiles {
    /// Adds those of stopped process `pid`, and returns its descriptors.
    ///
    /// # Errors
    /// The first that cannot be saved.
    pub(super) fn add(&mut self, pid: i32, origin: &Origin) -> anyhow::Result<Vec<Descriptor>> {
        let add = |number| self.add_one(Found::read(pid, number)?, origin);
        numbers(pid)?.into_iter().map(add).collect()
    }

    fn add_one(&mut self, found: Found, origin: &Origin) -> anyhow::Result<Descriptor> {
        let kind = found.kind(origin)?;
        let mut descriptor = Descriptor {
            number: found.number,
            close_on_exec: found.closes_on_exec(),
            open: self.open.len() as u32,
            locks: found.locks()?,
            watches: Vec::new(),
        };
        let is_same =
            |(first, index): &&(Found, u32)| match (&kind, &self.open[*index as usize].target) {
                // Two streams that were one open file may be two after a restart.
                (Kind::Inherited(own), Target::Inherited { number, .. }) => own == number,
                _ => first.is_same(&found),
            };
        let mut firsts = self.firsts.get(&found.inode()).into_iter().flatten();
        if let Some((_, index)) = firsts.find(is_same) {
            descriptor.open = *index;
            return Ok(descriptor);
        }
        if let Kind::Epoll = kind {
            descriptor.watches = found.watches()?;
        }
        if found.has(libc::O_ASYNC) && !matches!(kind, Kind::Inherited(_)) {
            self.add_signal_driven(&found, descriptor.open)?;
        }
        if let Kind::Socket(_) = kind {
            let options = sockets::options::of(&duplicate(found.pid, found.number)?);
            let options = options.with_context(|| found.name())?;
            self.socket_options.push((descriptor.open, options));
        }
        let target = self.target(&found, kind).with_context(|| found.name())?;
        self.open.push(OpenFile {
            target,
            flags: found.flags & !(libc::O_CLOEXEC as u32),
            position: found.position,
        });
        let firsts = self.firsts.entry(found.inode()).or_default();
        firsts.push((found, descriptor.open));
        Ok(descriptor)
    }

    fn add_signal_driven(&mut self, found: &Found, open: u32) -> anyhow::Result<()> {
        let (owner, signal) =
            signal_driven::recipient(duplicate(found.pid, found.number)?.as_fd())?;
        match (owner.kind, owner.pid) {
            (_, 0) => {}
            (F_OWNER_PID, pid) => self.refer(found, pid),
            (F_OWNER_TID, tid) if sys::process::threads(found.pid).contains(&tid) => {}
            _ => bail!(
                "{} sends signals to a process group, or to a thread of another process (O_ASYNC)",
                found.name()
            ),
        }
        self.signal_driven.push(SignalDriven {
            open,
            holder: found.pid,
            recipient: owner.pid,
            is_thread: owner.kind == F_OWNER_TID,
            signal,
        });
        Ok(())
    }

    fn refer(&mut self, found: &Found, pid: i32) {
        let name = format!("{} of process {}", found.name(), found.pid);
        self.referred.push((pid, name));
    }

    fn target(&mut self, found: &Found, kind: Kind) -> anyhow::Result<Target> {
        Ok(match kind {
            Kind::Inherited(number) => {
                let is_named = found.meta.is_file() && leads_to(&found.path, &found.meta);
                let file = is_named.then(|| self.files.add(found.link().as_ref(), Use::Stream));
                let file = file.transpose()?;
                Target::Inherited { number, file }
            }
            Kind::Terminal => Target::Terminal,
            Kind::PseudoTerminal => self.terminals.add(found)?,
            Kind::Device => Target::Device(found.path.clone()),
            Kind::Directory => Target::Directory(found.path.clone()),
            Kind::File => {
                let used = match (found.is_read(), found.is_written()) {
                    (true, true) => Use::Update,
                    (true, false) => Use::Read,
                    _ if found.has(libc::O_APPEND) => Use::Append,
                    _ => Use::Write,
                };
                Target::File(self.files.add(found.link().as_ref(), used)?)
            }
            Kind::Pipe => self.pipes.add(found)?,
            Kind::Socket(SocketKind::Unix) => self.pairs.add(found)?,
            Kind::Socket(SocketKind::Tcp) => self.connections.add(found)?,
            Kind::Socket(SocketKind::Endpoint) => Target::Endpoint(endpoints::describe(found)?),
            Kind::Counter => events::counter(found)?,
            Kind::Signals => events::signals(found)?,
            Kind::Timer => events::timer(found)?,
            Kind::Process => {
                let pid = found.info.field("Pid:").and_then(|pid| pid.parse().ok());
                let pid = pid.filter(|pid| *pid > 0).context("its process is gone")?;
                self.refer(found, pid);
                Target::Process(pid)
            }
            Kind::Proc => {
                ensure!(as_path(&found.path).exists(), "its process is gone");
                let mut names = found.path.split(|byte| *byte == b'/').skip(2);
                let first = names.next().and_then(|name| str::from_utf8(name).ok());
                if let Some(pid) = first.and_then(|name| name.parse().ok()) {
                    // A restart may not have made the threads of another process when this one opens it.
                    ensure!(
                        pid == found.pid || names.next() != Some(b"task"),
                        "it describes a thread of another process"
                    );
                    self.refer(found, pid);
                }
                Target::Proc(found.path.clone())
            }
            Kind::Epoll => Target::Epoll,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_are_read_as_the_kernel_lists_them() {
        let lock = |line: &str| {
            let lock = file_lock(FdInfo(format!("lock:\t{line}")).locks().next()?)?;
            Some((lock.kind, lock.is_exclusive, lock.start, lock.bytes))
        };
        let record = lock("1: POSIX  ADVISORY  READ 359 00:13:11691 5 14");
        assert_eq!(record, Some((LockKind::OfProcess, false, 5, 10)));
        let whole = lock("2: FLOCK  ADVISORY  WRITE 359 00:13:11691 0 EOF");
        assert_eq!(whole, Some((LockKind::Whole, true, 0, 0)));
        assert_eq!(lock("1: LEASE  ACTIVE    READ 359 00:13:11691 0 EOF"), None);
    }
}
