//! Shared memory: its pages, and the processes that share it.
//!
//! The page map of a process lacks pages that only another process has written, for instance a
//! child that has ended since.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use sys::maps::MappedInode;
use sys::memfd;

use crate::ImageError;
use crate::capture::maps::{self, Line};
use crate::capture::pagemap::PageMap;
use crate::inject::{Injector, Loan, SCRATCH_BYTES, ask_thread};
use crate::process_state::registers::from_words;
use crate::schema::{Backing, FIRST_AT_HOME, Image, Lock, MemorySettings, PAGE_BYTES, PageRun};
use crate::{page_runs, page_sums};

/// Most pages that one call checks, a byte each: 4 GiB.
const LOOKED_AT_MAX: u64 = 1 << 20;
/// Name of shared memory after a migration.
const NAME: &CStr = c"homenode-shared";
/// Names of shared anonymous memory in /proc. After a migration it belongs to a descriptor.
const MEMORY: &[&str] = &[
    "",
    "/dev/zero (deleted)",
    "/memfd:homenode-shared (deleted)",
];

/// Shared memory that is contained in the images of a group so far.
#[derive(Debug, Default)]
pub struct Group {
    /// Number of the memory, first byte and end.
    told: Vec<(u64, u64, u64)>,
}

impl Group {
    /// Marks the memory behind `line` as contained. Returns whether it is new: no earlier image contains it.
    pub(crate) fn insert(&mut self, line: &Line) -> bool {
        let (start, end) = (line.offset, line.offset + (line.end - line.start));
        let has = |told: &(u64, u64, u64)| told.0 == line.inode && told.1 <= start && end <= told.2;
        if self.told.iter().any(has) {
            return false;
        }
        self.told.push((line.inode, start, end));
        true
    }
}

/// Whether a shared mapping is of anonymous memory; on a host also of an object that is a file at
/// home.
pub fn is_anonymous(line: &Line) -> bool {
    MEMORY.contains(&line.name.as_str())
}

/// Device and inode of the shared memory that process `pid` can write, files included. Empty if the
/// process has ended.
fn objects(pid: i32) -> BTreeSet<MappedInode> {
    let lines = maps::read(pid).unwrap_or_default();
    // A System V segment may have inode 0.
    let is_written =
        |line: &&Line| line.shared && (line.prot & libc::PROT_WRITE != 0 || is_anonymous(line));
    lines.iter().filter(is_written).map(Line::mapped).collect()
}

/// Returns those of the processes `others` that share memory with process `pid`, directly
/// or by way of another process. Memory whose inode `is_paged` ties no process to another.
pub fn sharers(pid: i32, others: &[i32], is_paged: impl Fn(u64) -> bool) -> Vec<i32> {
    let objects = |pid| {
        let mut all = objects(pid);
        all.retain(|object| !is_paged(object.inode));
        all
    };
    let mut known = objects(pid);
    let mut found = Vec::new();
    if known.is_empty() {
        return found;
    }
    let mut others: Vec<(i32, BTreeSet<MappedInode>)> =
        others.iter().map(|pid| (*pid, objects(*pid))).collect();
    loop {
        let (more, rest): (Vec<_>, Vec<_>) = others
            .into_iter()
            .partition(|(_, own)| !own.is_disjoint(&known));
        others = rest;
        if more.is_empty() {
            return found;
        }
        for (pid, own) in more {
            found.push(pid);
            known.extend(own);
        }
    }
}

/// Memory that processes share, by number.
#[derive(Debug, Default)]
pub struct Objects(BTreeMap<u64, Arc<File>>);

impl Objects {
    /// Files for [`Image::shared`], one each.
    pub fn of(&self, image: &Image) -> Vec<Arc<File>> {
        let own = image.shared.iter().filter_map(|number| self.0.get(number));
        own.cloned().collect()
    }
}

/// Creates the memory that the processes of these images share. `known` returns that which has its
/// contents at home, open for reading only where its number has [`READ_ONLY`](crate::schema::READ_ONLY).
///
/// # Errors
/// memfd_create(2) or ftruncate(2) has failed, or memory is not known.
pub fn make<'a>(
    images: impl Iterator<Item = &'a Image>,
    known: impl Fn(u64) -> Option<Arc<File>>,
) -> io::Result<Objects> {
    let mut ends: BTreeMap<u64, u64> = BTreeMap::new();
    for image in images {
        for m in &image.mappings {
            if let Backing::Shared { object, offset } = m.backing
                && let Some(number) = image.shared.get(object as usize)
            {
                let end = ends.entry(*number).or_default();
                *end = (*end).max(offset.saturating_add(m.end - m.start));
            }
        }
    }
    let make = |(number, bytes)| {
        if number >= FIRST_AT_HOME {
            let file = known(number);
            let file = file.ok_or_else(|| io::Error::other("a shared file is not there"))?;
            return Ok((number, file));
        }
        let file = create()?;
        file.set_len(bytes)?;
        Ok((number, Arc::new(file)))
    };
    let made: io::Result<_> = ends.into_iter().map(make).collect();
    made.map(Objects)
}

/// Returns why the shared memory of a process cannot become paged objects, as the end of a sentence about it.
pub fn obstacle_to_paging(image: &Image) -> Option<&'static str> {
    let shared = || image.mappings.iter().filter(|m| m.shared);
    // The kernel fills locked memory at once, with zeros where a host has no page.
    if image.new_memory != Lock::None || shared().any(|m| m.lock != Lock::None) {
        return Some("has locked its shared memory (mlock)");
    }
    // With data in the tiles it could not follow its memory home.
    if image.settings.registered & MemorySettings::AMX != 0 {
        return Some("may use the tiles of AMX");
    }
    // The kernel writes there without a call, and does not wait for a page.
    let mut written = image.threads.iter().flat_map(|thread| {
        let stack = from_words(&thread.registers).rsp;
        [stack, thread.altstack[0], thread.rseq.0, thread.clear_tid]
    });
    let is_shared = |at| shared().any(|m| (m.start..m.end).contains(&at));
    written
        .any(is_shared)
        .then_some("has a stack or a thread in its shared memory")
}

/// Takes the pages of anonymous shared memory out of the images of a group whose processes are stopped,
/// and puts them into files. Returns the files by the numbers of that memory.
///
/// # Errors
/// There is no room for the files, or a process has ended.
pub fn extract(images: &mut [Image]) -> io::Result<BTreeMap<u64, Arc<File>>> {
    const PIECE_BYTES: u64 = 1 << 20;
    let placeholder = Arc::new(create()?);
    let Objects(mut files) = make(images.iter(), |_| Some(Arc::clone(&placeholder)))?;
    files.retain(|number, _| *number < FIRST_AT_HOME);
    for image in images {
        let memory = File::open(format!("/proc/{}/mem", image.pid))?;
        for mapping in &image.mappings {
            let Backing::Shared { object, offset } = mapping.backing else {
                continue;
            };
            let Some(file) = files.get(&image.shared[object as usize]) else {
                continue;
            };
            let is_within = |run: &mut PageRun| (mapping.start..mapping.end).contains(&run.start);
            for run in image.pages.extract_if(.., is_within) {
                let end = run.start + run.bytes();
                for at in (run.start..end).step_by(PIECE_BYTES as usize) {
                    let mut piece = vec![0; PIECE_BYTES.min(end - at) as usize];
                    memory.read_exact_at(&mut piece, at)?;
                    file.write_all_at(&piece, offset + (at - mapping.start))?;
                }
            }
        }
        if cfg!(debug_assertions) {
            image.sums = page_sums::of(image, image.pid)?;
        }
    }
    Ok(files)
}

/// Creates empty shared memory.
///
/// # Errors
/// memfd_create(2) has failed.
pub fn create() -> io::Result<File> {
    memfd::create(NAME)
}

/// Opens shared memory again, so that no mapping of it can be made writable.
///
/// # Errors
/// open(2) has failed.
pub fn read_only(file: &File) -> io::Result<Arc<File>> {
    File::open(format!("/proc/self/fd/{}", file.as_raw_fd())).map(Arc::new)
}

/// Returns the pages of the shared memory behind `line`, by address; the others are zeros. Process
/// `pid` has it mapped and is stopped.
///
/// # Errors
/// The page map cannot be read, or the process has ended.
pub(crate) fn pages(
    pid: i32,
    loan: Loan,
    line: &Line,
    page_map: &PageMap,
) -> Result<Vec<PageRun>, ImageError> {
    let all = [PageRun {
        start: line.start,
        count: (line.end - line.start) / PAGE_BYTES,
    }];
    if line.is_swapped {
        // mincore(2) does not report swapped pages.
        return Ok(all.to_vec());
    }
    let own = page_map
        .present(line.start, line.end)
        .map_err(ImageError::step("read the page map", pid))?;
    let mut others = Vec::new();
    ask_thread(pid, pid, loan, "ask for shared memory", |leader| {
        let mut gaps = page_runs::without(&all, &own).into_iter();
        gaps.try_for_each(|gap| add_resident(gap, leader, &mut others))
    })?;
    Ok(page_runs::united(&own, &others))
}

/// Appends runs of the pages of `gap` that are in memory, mincore(2).
fn add_resident(gap: PageRun, thread: &mut Injector, runs: &mut Vec<PageRun>) -> io::Result<()> {
    let mut is_resident = vec![0; gap.count.min(LOOKED_AT_MAX) as usize];
    let room = match is_resident.len() {
        few if few <= SCRATCH_BYTES => None,
        many => thread.lend(many as u64)?,
    };
    if room.is_none() {
        is_resident.truncate(SCRATCH_BYTES);
    }
    let looked = look(gap, thread, room, &mut is_resident, runs);
    // Unmap it after an error too: the process may resume here.
    let given_back = match room {
        Some(room) => thread.take_back(room, is_resident.len() as u64),
        None => Ok(()),
    };
    looked.and(given_back)
}

/// As [`add_resident`], with a byte for each page at `room` in the process, or in the scratch
/// memory.
fn look(
    gap: PageRun,
    thread: &mut Injector,
    room: Option<u64>,
    is_resident: &mut [u8],
    runs: &mut Vec<PageRun>,
) -> io::Result<()> {
    let mut done = 0;
    while done < gap.count {
        let count = (gap.count - done).min(is_resident.len() as u64);
        let start = gap.start + done * PAGE_BYTES;
        let looked = &mut is_resident[..count as usize];
        let args = [start, count * PAGE_BYTES, 0];
        thread.bytes(libc::SYS_mincore, &args, 2, room, looked)?;
        for (index, _) in looked.iter().enumerate().filter(|(_, is)| **is & 1 != 0) {
            let start = start + index as u64 * PAGE_BYTES;
            match runs.last_mut() {
                Some(run) if run.start + run.count * PAGE_BYTES == start => run.count += 1,
                _ => runs.push(PageRun { start, count: 1 }),
            }
        }
        done += count;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_told_once_as_far_as_it_is_the_same() {
        let line = |range: &str, offset: &str, inode: u64| {
            let text = format!("{range} rw-s {offset} 00:01 {inode} /dev/zero (deleted)");
            maps::parse_line(&text).expect("a line")
        };
        let mut group = Group::default();
        assert!(group.insert(&line("10000-18000", "00000000", 7)));
        assert!(!group.insert(&line("50000-58000", "00000000", 7)));
        assert!(!group.insert(&line("50000-52000", "00004000", 7)));
        assert!(
            group.insert(&line("50000-58000", "00004000", 7)),
            "more than was told"
        );
        assert!(group.insert(&line("10000-18000", "00000000", 8)));
    }
}
