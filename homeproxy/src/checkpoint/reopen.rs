//! Opens all that the processes of a checkpoint need, before the first of them is made.
//!
//! No file is changed until all have been checked.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::ops::Deref;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, ensure};
use image::checkpoint::processor;
use image::checkpoint::read::read;
use image::checkpoint::schema::{
    Checkpoint, FileLock, LockKind, OpenFile, Owned, Role, Target, shared_file,
};
use image::process_state::mapped_files::{self, Digests, FileIdentity};
use image::process_state::shared_memory;
use image::schema::{READ_ONLY, segment_number, segment_of};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::epoll::{Epoll, EpollCreateFlags};
use sys::segments::Attached;

use super::descriptors::Found;
use super::descriptors::sockets::{datagrams, endpoints, options, tcp, unix};
use super::descriptors::{events, pipes, pseudo_terminals, regular_files};
use super::home_state::Stat;
use super::set_aside::SetAside;
use super::{as_path, duplicate, link_to, owners, segments, shown, temporary};
use crate::hosts::Host;
use crate::job::Job;
use crate::user_message;

/// Flags that are set when a file is opened again; the others act only at the first opening.
const KEPT_FLAGS: i32 = libc::O_APPEND
    | libc::O_NONBLOCK
    | libc::O_DIRECT
    | libc::O_SYNC
    | libc::O_NOATIME
    | libc::O_DIRECTORY
    | libc::O_PATH;

/// A checkpoint that the command is to become. See [`image::checkpoint::restart::Resources`].
pub(crate) struct Restarted {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) file: Box<dyn Deref<Target = [u8]>>,
    pub(crate) open: Vec<Option<Arc<File>>>,
    pub(crate) mapped: Vec<Vec<Arc<File>>>,
    /// Where the processes resume that have data in registers which home lacks.
    pub(crate) host: Option<Arc<Host>>,
    /// Memfds, and the seals that they get when the processes have mapped them.
    pub(super) sealed: Vec<(File, i32)>,
    /// Keeps segments that are marked for removal until the processes have attached them.
    _segments: Vec<Attached>,
}

/// The objects behind the open files of a checkpoint, by their indices there.
struct Objects {
    files: Vec<Option<File>>,
    pipes: Vec<File>,
    sockets: Vec<[File; 2]>,
    connections: Vec<[File; 2]>,
    terminals: Vec<[File; 2]>,
    /// By their indices among the open files.
    endpoints: HashMap<usize, File>,
}

impl Restarted {
    /// Reads the checkpoint at `path`, and puts its files back.
    ///
    /// # Errors
    /// What is missing or has changed, by name.
    pub(crate) fn prepare(path: &Path, job: &Arc<Job>) -> anyhow::Result<Restarted> {
        let (checkpoint, file) = read(path).map_err(anyhow::Error::msg)?;
        Restarted::open(checkpoint, (path, &file), job)
            .with_context(|| format!("restart from {}", path.display()))
    }

    fn open(
        mut checkpoint: Checkpoint,
        (path, opened): (&Path, &File),
        job: &Arc<Job>,
    ) -> anyhow::Result<Restarted> {
        let mosexec = job.setup.target;
        let host = super::needed_host::find(&checkpoint, job)?;
        // mosexec has checked that the processor meets these needs.
        checkpoint.features =
            processor::within(&checkpoint.features, job.setup.processor.as_deref());
        let file = sys::file_view::of(opened).context("map it")?;
        // First: programs, open files and working directories may be among them.
        let made = temporary::Made::of(&checkpoint.temporary, &file)?;
        check(&checkpoint, mosexec)?;
        let mut mapped = open_mapped(&checkpoint, &job.digests)?;
        temporary::reset(&checkpoint.temporary, &file)?;
        let segments = put_back_segments(&mut checkpoint, &file)?;
        let since = SystemTime::now();
        let mut objects = Objects::make(&checkpoint, &file)?;
        let mut aside = SetAside::begin(path, opened);
        let open = (objects.put_back_files(&checkpoint, &file, &mut aside))
            .and_then(|()| objects.open_all(&checkpoint, mosexec, &mut aside));
        if let Some(text) = aside.message() {
            user_message::write(mosexec, &text);
        }
        let open = open?;
        owners::hand_over(&checkpoint, since)?;
        made.keep(&checkpoint.temporary)
            .context("put back its temporary files")?;
        let images = || checkpoint.processes.iter().map(|process| &process.image);
        let shared = shared_memory::make(images(), |number| {
            if segment_of(number).is_some() {
                // The process attaches it by its id.
                return File::open("/dev/null").ok().map(Arc::new);
            }
            let access = if number & READ_ONLY == 0 {
                libc::O_RDWR
            } else {
                libc::O_RDONLY
            };
            let file = objects.files[shared_file(number)?].as_ref()?;
            open_with(&link_to(file), access).ok().map(Arc::new)
        });
        let shared = shared.context("make its shared memory")?;
        for (files, image) in mapped.iter_mut().zip(images()) {
            files.extend(shared.of(image));
        }
        let with_file =
            |&(index, seals): &(u32, i32)| Some((objects.files[index as usize].take()?, seals));
        Ok(Restarted {
            sealed: checkpoint.seals.iter().filter_map(with_file).collect(),
            checkpoint,
            file: Box::new(file),
            open,
            mapped,
            host,
            _segments: segments,
        })
    }
}

/// Puts the segments back, and gives the images their present ids. `file` is the content of the checkpoint's file.
fn put_back_segments(checkpoint: &mut Checkpoint, file: &[u8]) -> anyhow::Result<Vec<Attached>> {
    let (mut all, mut ids) = (Vec::new(), HashMap::new());
    for saved in &checkpoint.segments {
        let owner = owners::saved(checkpoint, &Owned::Segment(saved.id));
        let segment = segments::put_back(saved, owner, file)
            .with_context(|| format!("put back System V segment {}", saved.id))?;
        ids.insert(saved.id, segment.id());
        all.push(segment);
    }
    for process in &mut checkpoint.processes {
        for number in &mut process.image.shared {
            if let Some(id) = segment_of(*number).and_then(|saved| ids.get(&saved)) {
                *number = segment_number(*id, 0) | *number & READ_ONLY;
            }
        }
    }
    Ok(all)
}

/// Whether process `mosexec` has been started with descriptor `number`.
fn has_inherited(mosexec: i32, number: i32) -> bool {
    Found::read(mosexec, number).is_ok_and(|found| !found.closes_on_exec())
}

/// Checks that all that was open is there for process `mosexec`.
fn check(checkpoint: &Checkpoint, mosexec: i32) -> anyhow::Result<()> {
    let is_directory = |path: &[u8], what: &str| {
        let meta =
            fs::metadata(as_path(path)).with_context(|| format!("{}, {what}", shown(path)))?;
        ensure!(
            meta.is_dir(),
            "{}, {what}, is of another kind now",
            shown(path)
        );
        Ok(())
    };
    let user_of = |object| owners::saved(checkpoint, &object).0;
    for file in &checkpoint.files {
        regular_files::check(file, user_of(Owned::Path(file.path.clone())))?;
    }
    for segment in &checkpoint.segments {
        segments::is_there(segment, user_of(Owned::Segment(segment.id)))?;
    }
    for open in &checkpoint.open {
        match &open.target {
            Target::Inherited {
                number: number @ 0..=2,
                ..
            } => ensure!(
                has_inherited(mosexec, *number),
                "it needs descriptor {number}, which mosexec does not have"
            ),
            Target::Terminal => ensure!(
                Stat::of(mosexec)?.terminal.is_some(),
                "it needs a terminal, which mosexec does not have"
            ),
            Target::Directory(path) => is_directory(path, "which was open")?,
            _ => {}
        }
    }
    for process in &checkpoint.processes {
        is_directory(&process.directory, "its working directory")?;
        for descriptor in &process.descriptors {
            let Target::File(index) = checkpoint.open[descriptor.open as usize].target else {
                continue;
            };
            let file = &checkpoint.files[index as usize];
            let is_taken = |lock| file.role != Role::Deleted && is_taken(as_path(&file.path), lock);
            ensure!(
                !descriptor.locks.iter().any(is_taken),
                "{} is locked by another process: end the saved job first, if it still runs",
                shown(&file.path)
            );
        }
    }
    Ok(())
}

/// Whether a process holds a lock on the file at `path` that conflicts with `lock`.
fn is_taken(path: &Path, lock: &FileLock) -> bool {
    let Ok(file) = mapped_files::open(path) else {
        return false;
    };
    if lock.kind == LockKind::Whole {
        let tried = if lock.is_exclusive {
            file.try_lock()
        } else {
            file.try_lock_shared()
        };
        return matches!(tried, Err(fs::TryLockError::WouldBlock));
    }
    let mut range = libc::flock {
        l_type: if lock.is_exclusive {
            libc::F_WRLCK
        } else {
            libc::F_RDLCK
        } as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: lock.start,
        l_len: lock.bytes,
        l_pid: 0,
    };
    fcntl(&file, FcntlArg::F_OFD_GETLK(&mut range)).is_ok() && range.l_type != libc::F_UNLCK as i16
}

/// Opens the files of each image, which must be unchanged.
fn open_mapped(checkpoint: &Checkpoint, digests: &Digests) -> anyhow::Result<Vec<Vec<Arc<File>>>> {
    let mut opened: HashMap<FileIdentity, Arc<File>> = HashMap::new();
    let mut open = |wanted: &FileIdentity| {
        if let Some(file) = opened.get(wanted) {
            return Ok(Arc::clone(file));
        }
        let name = || shown(wanted.path.as_bytes());
        let changed = || format!("{}, which it has mapped, has changed", name());
        ensure!(
            fs::metadata(&wanted.path).is_ok_and(|meta| meta.is_file()),
            changed()
        );
        let file = Arc::new(mapped_files::open(&wanted.path).with_context(changed)?);
        ensure!(digests.is_as_saved(&file, wanted), changed());
        opened.insert(wanted.clone(), Arc::clone(&file));
        Ok(file)
    };
    let images = checkpoint.processes.iter().map(|process| &process.image);
    images
        .map(|image| image.files.iter().map(&mut open).collect())
        .collect()
}

impl Objects {
    /// `file` is the content of the checkpoint's file.
    fn make(checkpoint: &Checkpoint, file: &[u8]) -> anyhow::Result<Objects> {
        let pipes = checkpoint.pipes.iter().map(|pipe| pipes::make(pipe, file));
        let sockets = checkpoint.sockets.iter().map(|pair| unix::make(pair, file));
        let connections = checkpoint
            .connections
            .iter()
            .map(|ends| tcp::make(ends, file));
        let mut bound = HashMap::new();
        for (index, open) in checkpoint.open.iter().enumerate() {
            if let Target::Endpoint(saved) = &open.target {
                bound.insert(index, (saved, endpoints::make(saved)?));
            }
        }
        let all = bound.values().map(|(saved, socket)| (*saved, socket));
        for (saved, socket) in all.clone() {
            datagrams::refill(socket, saved, all.clone())?;
        }
        Ok(Objects {
            pipes: pipes
                .collect::<anyhow::Result<_>>()
                .context("make a pipe")?,
            sockets: sockets
                .collect::<io::Result<_>>()
                .context("make a socket")?,
            connections: connections
                .collect::<io::Result<_>>()
                .context("make a connection on the loopback interface")?,
            endpoints: bound
                .into_iter()
                .map(|(index, (_, socket))| (index, socket))
                .collect(),
            terminals: checkpoint
                .terminals
                .iter()
                .map(pseudo_terminals::make)
                .collect::<anyhow::Result<_>>()
                .context("make a pseudo-terminal")?,
            files: Vec::new(),
        })
    }

    fn put_back_files(
        &mut self,
        checkpoint: &Checkpoint,
        file: &[u8],
        aside: &mut SetAside,
    ) -> anyhow::Result<()> {
        let seals: HashMap<u32, i32> = checkpoint.seals.iter().copied().collect();
        for (index, saved) in (0..).zip(&checkpoint.files) {
            let made = regular_files::put_back(saved, seals.get(&index).copied(), file, aside);
            self.files
                .push(made.with_context(|| format!("put back {}", shown(&saved.path)))?);
        }
        Ok(())
    }

    /// Makes all open file descriptions.
    fn open_all(
        &self,
        checkpoint: &Checkpoint,
        mosexec: i32,
        aside: &mut SetAside,
    ) -> anyhow::Result<Vec<Option<Arc<File>>>> {
        let open = |saved| Ok(self.open(checkpoint, saved, mosexec, aside)?.map(Arc::new));
        let all: Vec<_> = (checkpoint.open.iter().enumerate())
            .map(open)
            .collect::<anyhow::Result<_>>()?;
        for (index, saved) in &checkpoint.socket_options {
            if let Some(socket) = &all[*index as usize] {
                for option in saved {
                    options::set(socket, *option)
                        .with_context(|| format!("set {option:?} of a socket"))?;
                }
            }
        }
        Ok(all)
    }

    /// Makes an open file description. `None`: process `mosexec` has it, or has to open it.
    fn open(
        &self,
        checkpoint: &Checkpoint,
        (index, open): (usize, &OpenFile),
        mosexec: i32,
        aside: &mut SetAside,
    ) -> anyhow::Result<Option<File>> {
        let flags = match open.flags.cast_signed() {
            // O_TMPFILE includes O_DIRECTORY, but the file is none.
            flags if flags & libc::O_TMPFILE == libc::O_TMPFILE => flags & !libc::O_TMPFILE,
            flags => flags,
        };
        let by_name = |path: &Path, name: &[u8]| {
            let opened = open_with(path, flags).and_then(|mut file| match open.position {
                0 => Ok(file),
                position => file.seek(SeekFrom::Start(position)).map(|_| file),
            });
            opened.with_context(|| format!("{}, which was open", shown(name)))
        };
        let with_flags = |descriptor: OwnedFd| {
            let blocking = OFlag::from_bits_retain(flags & libc::O_NONBLOCK);
            fcntl(&descriptor, FcntlArg::F_SETFL(blocking)).map(|_| File::from(descriptor))
        };
        let copy_of = |end: &File| anyhow::Ok(with_flags(end.try_clone()?.into())?);
        Ok(Some(match &open.target {
            Target::Terminal => return Ok(None),
            Target::Inherited { number, file } if has_inherited(mosexec, *number) => {
                if let Some(saved) = file.map(|index| &checkpoint.files[index as usize]) {
                    let stream = duplicate(mosexec, *number)?.into();
                    regular_files::continue_stream(saved, stream, open.position, aside)
                        .with_context(|| format!("cut back {}", shown(&saved.path)))?;
                }
                return Ok(None);
            }
            // Reading and writing fail with EBADF: the program must not mistake that for the end of its input.
            Target::Inherited { .. } => open_with("/dev/null".as_ref(), libc::O_PATH)?,
            // This keeps the number until the process opens it itself.
            Target::Process(_) | Target::Proc(_) => open_with("/dev/null".as_ref(), libc::O_PATH)?,
            Target::Directory(path) | Target::Device(path) => by_name(as_path(path), path)?,
            Target::File(index) => {
                let file = self.files[*index as usize]
                    .as_ref()
                    .context("a stream is open by name")?;
                by_name(&link_to(file), &checkpoint.files[*index as usize].path)?
            }
            Target::Pipe(index) => by_name(&link_to(&self.pipes[*index as usize]), b"a pipe")?,
            Target::Socket { pair, is_second } => {
                copy_of(&self.sockets[*pair as usize][usize::from(*is_second)])?
            }
            Target::Connection { index, is_second } => {
                copy_of(&self.connections[*index as usize][usize::from(*is_second)])?
            }
            Target::PseudoTerminal { index, is_master } => match &self.terminals[*index as usize] {
                [_, master] if *is_master => copy_of(master)?,
                [slave, _] => by_name(&link_to(slave), b"a pseudo-terminal")?,
            },
            Target::Fifo(path) => with_flags(pipes::open_fifo(path, false)?.into())?,
            Target::Endpoint(_) => copy_of(&self.endpoints[&index])?,
            Target::Counter {
                count,
                is_semaphore,
            } => with_flags(events::make_counter(*count, *is_semaphore)?)?,
            Target::Signals(mask) => with_flags(sys::events::signals(*mask)?)?,
            Target::Timer {
                clock,
                expirations,
                setting,
            } => with_flags(
                sys::events::timer(*clock, *setting, *expirations).context("make a timerfd")?,
            )?,
            Target::Epoll => with_flags(Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?.0)?,
        }))
    }
}

/// Opens an existing file with the access mode and the lasting ones of `flags`.
fn open_with(path: &Path, flags: i32) -> io::Result<File> {
    let access = flags & libc::O_ACCMODE;
    File::options()
        .read(access != libc::O_WRONLY)
        .write(access != libc::O_RDONLY)
        .custom_flags(flags & KEPT_FLAGS | libc::O_NOCTTY)
        .open(path)
}
