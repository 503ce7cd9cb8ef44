//! Pipes and FIFOs between the processes of a checkpoint, with their unread data.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;

use anyhow::{Context, ensure};
use image::checkpoint::file::Writer;
use image::checkpoint::schema::{Pipe, Target};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, SpliceFFlags, fcntl, tee};
use nix::sys::stat::Mode;

use super::Found;
use crate::checkpoint::leads_to;
use crate::checkpoint::{as_path, duplicate, has_event, link_to, shown};

/// The pipes of the processes of a checkpoint.
#[derive(Default)]
pub(crate) struct Pipes {
    all: Vec<Held>,
    by_inode: HashMap<(u64, u64), u32>,
}

/// A pipe, and the ends that the processes hold.
struct Held {
    /// Duplicate of the first descriptor.
    end: File,
    /// That descriptor, for messages.
    name: String,
    path: Option<Vec<u8>>,
    is_read: bool,
    is_written: bool,
}

impl Pipes {
    /// Adds an end of a pipe.
    pub(super) fn add(&mut self, found: &Found) -> io::Result<Target> {
        let is_named = found.path.starts_with(b"/") && leads_to(&found.path, &found.meta);
        let end = File::from(duplicate(found.pid, found.number)?);
        if is_named && !found.is_written() && awaits_writer(&end)? {
            return Ok(Target::Fifo(found.path.clone()));
        }
        let next = self.all.len() as u32;
        let index = *self.by_inode.entry(found.inode()).or_insert(next);
        if index == next {
            self.all.push(Held {
                end,
                name: format!("{} of process {}", found.name(), found.pid),
                path: is_named.then(|| found.path.clone()),
                is_read: false,
                is_written: false,
            });
        }
        let held = &mut self.all[index as usize];
        held.is_read |= found.is_read();
        held.is_written |= found.is_written();
        Ok(Target::Pipe(index))
    }

    /// Describes the pipes, and appends their contents, which stay in them.
    ///
    /// # Errors
    /// Also if another process has the other end of one.
    pub(crate) fn save(self, writer: &mut Writer<&File>) -> anyhow::Result<Vec<Pipe>> {
        let save = |held: Held| {
            ensure!(
                held.is_read && held.is_written || is_widowed(&held.end),
                "{} is a pipe to a process that is not saved",
                held.name
            );
            let capacity = fcntl(&held.end, FcntlArg::F_GETPIPE_SZ)?;
            let content = match held.is_read {
                true => peek(&held.end, capacity).with_context(|| format!("read {}", held.name))?,
                false => Vec::new(),
            };
            Ok(Pipe {
                path: held.path,
                capacity,
                content: writer.append(&content)?,
            })
        };
        self.all.into_iter().map(save).collect()
    }
}

/// Whether nobody has the other end of a pipe.
fn is_widowed(end: &File) -> bool {
    has_event(end, libc::POLLHUP | libc::POLLERR)
}

/// Whether no writer has opened a FIFO since this reading `end` was opened. It reports no POLLHUP then, pipe(7).
fn awaits_writer(end: &File) -> io::Result<bool> {
    let (_reader, into) = io::pipe()?;
    // An empty pipe that has a writer gives EAGAIN.
    Ok(!is_widowed(end) && tee(end, &into, 1, SpliceFFlags::SPLICE_F_NONBLOCK) == Ok(0))
}

/// Makes the FIFO `name` if it is missing, and opens it without waiting; for writing, too, if `is_written`.
pub(crate) fn open_fifo(name: &[u8], is_written: bool) -> anyhow::Result<File> {
    let path = as_path(name);
    if !fs::symlink_metadata(path).is_ok_and(|meta| meta.file_type().is_fifo()) {
        nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR).with_context(|| shown(name))?;
    }
    open(path, is_written).with_context(|| shown(name))
}

fn open(path: &Path, is_written: bool) -> io::Result<File> {
    File::options()
        .read(true)
        .write(is_written)
        .custom_flags(libc::O_NONBLOCK)
        .open(path)
}

/// Returns the content of a pipe without consuming it, tee(2).
fn peek(end: &File, capacity: i32) -> io::Result<Vec<u8>> {
    let source = open(&link_to(end), false)?;
    let (mut copy, into) = io::pipe()?;
    fcntl(&into, FcntlArg::F_SETPIPE_SZ(capacity))?;
    let flags = SpliceFFlags::SPLICE_F_NONBLOCK;
    match tee(&source, &into, capacity as usize, flags) {
        Ok(_) | Err(Errno::EAGAIN) => drop(into),
        Err(errno) => return Err(errno.into()),
    }
    let mut content = Vec::new();
    copy.read_to_end(&mut content).map(|_| content)
}

/// Makes a pipe with its content; `checkpoint` is the content of that file. Returns a descriptor for both ends, by
/// which they can be opened.
pub(crate) fn make(saved: &Pipe, checkpoint: &[u8]) -> anyhow::Result<File> {
    let mut both = match &saved.path {
        None => {
            let (end, _) = io::pipe()?;
            open(&link_to(&OwnedFd::from(end).into()), true)?
        }
        Some(name) => open_fifo(name, true)?,
    };
    fcntl(&both, FcntlArg::F_SETPIPE_SZ(saved.capacity)).with_context(|| {
        format!(
            "give it room for {} bytes (see fs.pipe-max-size)",
            saved.capacity
        )
    })?;
    both.write_all(saved.content.of(checkpoint))?;
    Ok(both)
}
