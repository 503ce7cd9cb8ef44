//! Sources of the shared mappings of a process at home that is about to leave: a file that others
//! can open, a System V segment, or memory that only mappings reach.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};

use image::capture::maps::{self, Line};
use image::process_state::{mapped_files, shared_memory};
use reasons::Reason;
use sys::maps::mapped_inode;

use crate::file_facts::memfds;
use crate::file_facts::writers::{Identity, may_be_written};

/// Ending of a name in maps that the file does not have any more.
const NAMELESS: &str = " (deleted)";
/// Name of System V shared memory in maps.
const SYSTEM_V: &str = "/SYSV";

/// The source of a mapping.
pub(crate) enum Source {
    /// This file.
    File(File),
    /// The System V segment with this identifier.
    Segment(i32),
    /// A file in memory without a name that nobody has open: as anonymous memory.
    Memory,
}

/// Finds the source of the mapping `line` of process `pid`, which leaves with the processes
/// `along`.
///
/// # Errors
/// The reason why it cannot be found.
pub(crate) fn find(pid: i32, along: &[i32], line: &Line) -> Result<Source, Reason> {
    let is_it = |file: &File| mapped_inode(file.as_fd()).is_ok_and(|found| found == line.mapped());
    let is_nameless = line.name.ends_with(NAMELESS);
    if is_nameless && line.name.starts_with(SYSTEM_V) {
        return Ok(Source::Segment(line.inode as i32));
    }
    if !is_nameless {
        let named = mapped_files::open(&line.name).ok().filter(is_it);
        return named
            .map(Source::File)
            .ok_or_else(|| Reason::Unshareable("another file has its name now".to_owned()));
    }
    let renamed = other_name(&line.name, line.inode).and_then(|path| mapped_files::open(path).ok());
    if let Some(file) = renamed.filter(is_it) {
        return Ok(Source::File(file));
    }
    let mut processes = along.iter().copied().chain([pid]);
    if let Some(file) = processes.find_map(|pid| opened_by(pid, line).filter(is_it)) {
        return Ok(Source::File(file));
    }
    let is_memfd = memfds::is_name(&line.name);
    if is_memfd {
        memfds::check_anonymous(line.has(b"mw")).map_err(Reason::Unshareable)?;
    }
    if is_memfd || is_in_memory(line.device) {
        let leaves = |other| other == pid || along.contains(&other);
        return match Identity::in_memory(line.mapped(), is_memfd).writer(leaves) {
            Some(other) => Err(Reason::Unshareable(format!(
                "process {other} has it open, too"
            ))),
            None => Ok(Source::Memory),
        };
    }
    // Only root may open this.
    let mapped = format!("/proc/{pid}/map_files/{:x}-{:x}", line.start, line.end);
    let mapped = mapped_files::open(mapped).ok().filter(is_it);
    mapped
        .map(Source::File)
        .ok_or_else(|| Reason::Unshareable("it has no name any more".to_owned()))
}

/// Whether process `pid` has memory that an unrelated process could map, too: a System V segment, or a shared
/// mapping of a file that it may write.
pub(crate) fn shares_with_strangers(pid: i32) -> bool {
    maps::read(pid).unwrap_or_default().iter().any(|line| {
        line.shared
            && !shared_memory::is_anonymous(line)
            && (line.name.starts_with(SYSTEM_V) || may_be_written(pid, line.start..line.end))
    })
}

/// Finds another name in the same directory for a file whose name, as `shown` in /proc, is deleted: sem_open(3) makes a
/// semaphore under a name that it removes at once.
pub(crate) fn other_name(shown: &str, inode: u64) -> Option<PathBuf> {
    let former = Path::new(shown.strip_suffix(NAMELESS)?);
    let mut entries = fs::read_dir(former.parent()?).ok()?.flatten();
    Some(entries.find(|entry| entry.ino() == inode)?.path())
}

/// Opens the mapped file again if process `pid` has it open.
fn opened_by(pid: i32, line: &Line) -> Option<File> {
    let links = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    // Where stat(2) shows another inode than maps, the file is not found.
    let mut links = links.filter(|link| {
        fs::metadata(link.path()).is_ok_and(|meta| meta.is_file() && meta.ino() == line.inode)
    });
    links.find_map(|link| mapped_files::open(link.path()).ok())
}

/// Whether the file system with this device number keeps its files in memory.
fn is_in_memory(device: (u32, u32)) -> bool {
    let mounts = sys::proc_text::mountinfo::own();
    mounts
        .iter()
        .any(|mount| mount.device == device && mount.kind == "tmpfs")
}
