//! Finds out all that the command would inherit from mosexec.

use std::fs::{self, File, Metadata};
use std::io::{Seek, SeekFrom};
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::fcntl::{FcntlArg, fcntl};
use nix::poll::PollFlags;
use nix::sys::socket::{SockType, UnixAddr, getsockname, getsockopt, sockopt};
use protocol::messages::supervisor_setup::There;
use sys::proc_text::{self, fdinfo::FdInfo, stat::Field};
use sys::{limits, process};

use super::terminal::Terminal;
use super::{Options, jobserver};
use crate::shared::job::{Channel, FILES_MAX, Inherited, Source, Spec, WORD_BYTES_MAX, Work};
use crate::shared::transaction::{Held, Supply};
use crate::shared::view::is_of_container;
use crate::shared::{by_proc, threads};

/// The devices that the container has, by their minor numbers.
const MEMORY_DEVICES: [(u32, &str); 5] = [
    (3, "/dev/null"),
    (5, "/dev/zero"),
    (7, "/dev/full"),
    (8, "/dev/random"),
    (9, "/dev/urandom"),
];
/// The flags of an open file that it is opened with again.
const KEPT_FLAGS: i32 =
    libc::O_ACCMODE | libc::O_APPEND | libc::O_NONBLOCK | libc::O_PATH | libc::O_DIRECTORY;
pub(super) struct Inheritance {
    pub(super) spec: Spec,
    /// The file of each of the spec's.
    files: Vec<File>,
    /// The descriptors themselves, but for the standard ones. A task that starts at home after all needs them.
    originals: Vec<ManuallyDrop<OwnedFd>>,
    /// The first of them that a task cannot have.
    pub(super) inexact: Option<i32>,
    terminal: Option<Terminal>,
    is_released: bool,
}

/// An inherited file, and all its descriptors.
struct Open {
    numbers: Vec<i32>,
    file: File,
    meta: Metadata,
    flags: i32,
    /// Whether a directory of the host hides its path in the job.
    is_hidden: bool,
}

impl Inheritance {
    /// Takes over the descriptors. Call it before any is opened that an exec would keep. A task gets a jobserver for so
    /// many `threads` in place of the one that it has.
    pub(super) fn take(options: &Options, threads: Option<u32>) -> anyhow::Result<Inheritance> {
        sys::inherited::restore();
        let status = proc_text::read("/proc/self/status").context("read /proc/self/status")?;
        let set = |name| proc_text::set_field(&status, name).unwrap_or(0);
        let limits = (0..limits::KINDS)
            .map(|kind| limits::get(0, kind).map(|limit| (limit.soft, limit.hard)))
            .collect::<Result<_, _>>()?;
        limits::raise(0, limits::RLIMIT_NOFILE, limits::UNLIMITED)?;
        let (mut open, originals) = open_files(&options.borrowed.directories)
            .context("examine the inherited descriptors")?;
        let mut environment = options.environment.clone();
        let taken = Vec::from_iter(open.iter().flat_map(|open| open.numbers.clone()));
        let tokens =
            threads.and_then(|threads| jobserver::replace(&mut environment, &taken, threads));
        for open in &mut open {
            open.numbers.retain(|number| {
                tokens
                    .as_ref()
                    .is_none_or(|it| !it.numbers.contains(number))
            });
        }
        open.retain(|open| !open.numbers.is_empty());
        ensure!(
            open.len() <= FILES_MAX,
            "--whole passes on at most {FILES_MAX} open files, and there are {}: close some",
            open.len()
        );
        let is_in_pipeline = open
            .iter()
            .any(|open| open.numbers.contains(&1) && open.meta.file_type().is_fifo());
        let terminal = Terminal::find(open.iter().map(|open| &open.file), is_in_pipeline);
        let source = |open: &Open| match options.work {
            Work::Task => open.source_for_task(terminal.as_ref()),
            _ => open.source(terminal.as_ref()),
        };
        let staying = open.iter().filter(|open| source(open).is_none());
        let inexact = staying.clone().map(|open| open.numbers[0]).next();
        let standard = staying
            .flat_map(|open| &open.numbers)
            .find(|number| **number <= 2);
        if let (Some(number), Work::Command) = (standard, options.work) {
            bail!(
                "--whole cannot pass descriptor {number} on, which is no file, pipe, terminal or connection: redirect it"
            );
        }
        let described = open.into_iter().map(|open| {
            // Its number stays taken: otherwise the job's next file would get what is meant for this one.
            let source = source(&open).unwrap_or(Source::Path {
                path: "/dev/null".into(),
                flags: libc::O_PATH,
                offset: 0,
            });
            let numbers = open.numbers;
            (Inherited { source, numbers }, open.file)
        });
        let (mut inherited, files): (Vec<_>, _) = described.unzip();
        inherited.extend(tokens);
        let mut spec = Spec {
            work: options.work,
            host: String::new(),
            is_confined: options.confined.is_some(),
            command: options.command.clone(),
            bring: options.bring.clone(),
            task: None,
            environment,
            directory: directory()?.into(),
            umask: proc_text::umask(&status).unwrap_or(0o022),
            limits,
            nice: proc_text::stat::field(std::process::id().cast_signed(), Field::Nice)
                .unwrap_or(0),
            blocked: set("SigBlk:"),
            ignored: set("SigIgn:"),
            files: inherited,
            terminal: terminal
                .as_ref()
                .map(Terminal::describe)
                .transpose()
                .context("examine the terminal")?,
            terminals: super::terminal::numbers(),
            interpreters: crate::shared::interpreters::own(),
            jobs: options.jobs,
        };
        if threads.is_none() {
            jobserver::leave(&mut spec);
        }
        let words = spec.command.iter().chain(
            spec.environment
                .iter()
                .flat_map(|(name, value)| [name, value]),
        );
        let bytes: usize = words.map(|word| word.len() + 4).sum();
        ensure!(
            bytes <= WORD_BYTES_MAX,
            "--whole passes on at most {WORD_BYTES_MAX} bytes of arguments and environment, and there are {bytes}: use xargs"
        );
        Ok(Inheritance {
            spec,
            files,
            originals,
            inexact,
            is_released: false,
            terminal,
        })
    }

    /// Returns the inherited files, but for a jobserver.
    pub(super) fn files(&self) -> impl Iterator<Item = (&Source, &File)> {
        self.spec.files.iter().map(|it| &it.source).zip(&self.files)
    }

    pub(super) fn terminal(&self) -> Option<&File> {
        self.terminal.as_ref().map(|terminal| &terminal.file)
    }

    /// Returns the files that the deputy relays.
    pub(super) fn streams(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.files()
            .filter(|(source, _)| matches!(source, Source::Stream(_)))
            .map(|(_, file)| file.as_fd())
    }

    /// Closes those files, so that they end when the job closes them. Only standard error stays, for messages.
    pub(super) fn release(&mut self) -> std::io::Result<()> {
        if std::mem::replace(&mut self.is_released, true) {
            return Ok(());
        }
        self.originals
            .drain(..)
            .map(ManuallyDrop::into_inner)
            .for_each(drop);
        let mut kinds = self.spec.files.iter();
        self.files.retain(|_| {
            kinds
                .next()
                .is_some_and(|inherited| matches!(inherited.source, Source::Path { .. }))
        });
        process::discard(0..2)
    }

    pub(super) fn take_terminal(&mut self) -> Option<Terminal> {
        self.terminal.take()
    }

    /// Moves the files that the job has opened again to where it has left them.
    pub(super) fn take_offsets(&mut self, offsets: &[Option<u64>]) {
        // That leaves only those files, also if it fails.
        let _ = self.release();
        let before = self.spec.files.iter().filter_map(|file| {
            if let Source::Path { offset, .. } = file.source {
                Some(offset)
            } else {
                None
            }
        });
        for ((mut file, after), before) in self.files.iter().zip(offsets).zip(before) {
            // A directory's offsets mean nothing here.
            after
                .filter(|after| {
                    *after != before && file.metadata().is_ok_and(|meta| meta.is_file())
                })
                .map(|after| file.seek(SeekFrom::Start(after)));
        }
    }
}

/// Returns what a read of a pipe or a socket would find.
pub(super) fn supply(file: &File) -> Supply {
    let [events] = threads::poll(
        [Some((file.as_fd(), PollFlags::POLLIN))],
        Some(Duration::ZERO),
    );
    match sys::room::unread(file) {
        _ if events.is_empty() => Supply::Nothing,
        Ok(0) => Supply::End,
        _ => Supply::Bytes,
    }
}

fn directory() -> anyhow::Result<PathBuf> {
    let directory =
        std::env::current_dir().context("--whole needs the path of the working directory")?;
    ensure!(
        !is_of_container(&directory),
        "a job under --whole has its own /proc, /sys and /dev, and cannot work in {}: change to another directory",
        directory.display()
    );
    Ok(directory)
}

/// Returns the inherited files, and their descriptors but for the standard ones. All stay open in the next program.
fn open_files(lent: &[There]) -> std::io::Result<(Vec<Open>, Vec<ManuallyDrop<OwnedFd>>)> {
    let own = std::process::id().cast_signed();
    let is_inherited = |fd: &i32| {
        FdInfo::of(own, *fd)
            .ok()
            .and_then(|info| info.flags())
            .is_some_and(|flags| flags & libc::O_CLOEXEC == 0)
    };
    let numbers = Vec::from_iter(proc_text::descriptors(own)?.filter(is_inherited));
    let (mut all, mut originals) = (Vec::<Open>::new(), Vec::new());
    for (number, fd) in numbers
        .into_iter()
        .filter_map(|number| Some((number, process::inherited(number)?)))
    {
        let fd = ManuallyDrop::new(fd);
        process::place(fd.as_fd(), number)?;
        let file = File::from(fd.try_clone()?);
        originals.extend((number > 2).then_some(fd));
        let open = Open {
            numbers: vec![number],
            meta: file.metadata()?,
            flags: fcntl(&file, FcntlArg::F_GETFL)?,
            is_hidden: fs::read_link(by_proc(&file))
                .is_ok_and(|path| lent.iter().any(|there| path.starts_with(&there.path))),
            file,
        };
        match all.iter_mut().find(|other| other.is_same(&open)) {
            Some(other) => other.numbers.push(number),
            None => all.push(open),
        }
    }
    Ok((all, originals))
}

impl Open {
    /// Whether both have to share a stream, so that their bytes keep their order.
    fn is_same(&self, other: &Open) -> bool {
        let own = std::process::id().cast_signed();
        let has_offset =
            (self.meta.is_file() || self.meta.is_dir()) && self.flags & libc::O_APPEND == 0;
        (self.meta.dev(), self.meta.ino(), self.flags & KEPT_FLAGS)
            == (other.meta.dev(), other.meta.ino(), other.flags & KEPT_FLAGS)
            && (!has_offset && self.meta.rdev() == 0
                || process::have_same_open_file(
                    (own, self.file.as_raw_fd()),
                    (own, other.file.as_raw_fd()),
                )
                .unwrap_or(true))
    }

    /// Returns a path by which the container reaches the file.
    fn path(&self) -> Option<PathBuf> {
        if self.meta.file_type().is_char_device() && libc::major(self.meta.rdev()) == 1 {
            return MEMORY_DEVICES
                .iter()
                .find(|(minor, _)| *minor == libc::minor(self.meta.rdev()))
                .map(|(_, path)| path.into());
        }
        let path = fs::read_link(format!("/proc/self/fd/{}", self.file.as_raw_fd())).ok()?;
        let is_it = fs::metadata(&path)
            .is_ok_and(|named| (named.dev(), named.ino()) == (self.meta.dev(), self.meta.ino()));
        let may = |access| nix::unistd::access(&path, access).is_ok();
        let is_permitted = may(nix::unistd::AccessFlags::R_OK)
            && (self.flags & libc::O_ACCMODE == libc::O_RDONLY
                || may(nix::unistd::AccessFlags::W_OK));
        (is_it
            && !self.is_hidden
            && is_permitted
            && (self.meta.is_file() || self.meta.is_dir())
            && !is_of_container(&path))
        .then_some(path)
    }

    /// `None`: a task could tell a stand-in from the file.
    fn source_for_task(&self, terminal: Option<&Terminal>) -> Option<Source> {
        let (kind, source) = (self.meta.file_type(), self.source(terminal)?);
        let is_at_end = || {
            self.flags & libc::O_APPEND != 0
                || (&self.file).stream_position().ok() == Some(self.meta.len())
        };
        let held = match source {
            Source::Path { flags, .. }
                if kind.is_file() && flags & libc::O_ACCMODE != libc::O_RDONLY =>
            {
                return None;
            }
            Source::Stream(Channel::Log) if is_at_end() => Held::File(self.meta.len()),
            Source::Stream(Channel::Output)
                if kind.is_fifo() && self.flags & libc::O_ACCMODE == libc::O_WRONLY =>
            {
                Held::Output
            }
            Source::Stream(Channel::Input) if kind.is_fifo() => Held::Input(supply(&self.file)),
            Source::Stream(_) if getsockname::<UnixAddr>(self.file.as_raw_fd()).is_ok() => {
                Held::Socket(supply(&self.file))
            }
            Source::Stream(_) => return None,
            _ => return Some(source),
        };
        // `O_TMPFILE` includes the last flag.
        Some(Source::Held(
            held,
            self.flags & KEPT_FLAGS & !libc::O_DIRECTORY,
        ))
    }

    /// `None`: the file cannot cross.
    fn source(&self, terminal: Option<&Terminal>) -> Option<Source> {
        let (kind, access) = (self.meta.file_type(), self.flags & libc::O_ACCMODE);
        let is_output = access == libc::O_WRONLY
            || access == libc::O_RDWR && self.numbers.iter().all(|number| [1, 2].contains(number));
        if terminal.is_some_and(|terminal| terminal.is(&self.file)) {
            return Some(Source::Terminal);
        } else if let Some(path) = self.path().filter(|_| !(kind.is_file() && is_output)) {
            let offset = if kind.is_file() {
                (&self.file).stream_position().unwrap_or(0)
            } else {
                0
            };
            return Some(Source::Path {
                path: path.into(),
                flags: self.flags & KEPT_FLAGS,
                offset,
            });
        }
        let is_connection = || {
            getsockopt(&self.file, sockopt::SockType) == Ok(SockType::Stream)
                && getsockopt(&self.file, sockopt::AcceptConn) == Ok(false)
        };
        let has_bytes = kind.is_file()
            || kind.is_fifo()
            || kind.is_char_device()
            || kind.is_block_device()
            || is_connection();
        (has_bytes && self.flags & libc::O_PATH == 0).then_some(Source::Stream(match () {
            () if is_output && kind.is_file() => Channel::Log,
            () if is_output => Channel::Output,
            () if access == libc::O_RDONLY || kind.is_file() => Channel::Input,
            () => Channel::Duplex,
        }))
    }
}
