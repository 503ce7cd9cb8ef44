//! Puts arriving pages into the memory of a running process, and of the children that it has forked
//! meanwhile.

use std::io;

use sys::userfault::{Event, Userfault};

use super::huge_pages::HugePages;
use super::missing::{Gap, Missing};
use super::page_batch;
use crate::ImageError;
use crate::capture::maps;
use crate::page_sums;
use crate::schema::{Image, PAGE_BYTES, PageRun};

/// Flag of a mapping in smaps: MADV_WIPEONFORK.
const WIPED: &[u8; 2] = b"wf";
/// Most bytes requested for one page fault.
const WANTED_BYTES_MAX: u64 = 64 * 1024;

/// Processes with missing pages.
///
/// The caller must lock it: no event may be read between the check whether a page is still missing
/// and the copy.
pub struct Filler {
    /// First the migrated process, then its children, which miss the same pages as their parent at
    /// the fork. Ended ones are `None`.
    memories: Vec<Option<Memory>>,
    /// Memory to be joined when all pages are in place.
    pub huge_pages: Option<HugePages>,
}

/// Memory of one process.
struct Memory {
    userfault: Userfault,
    missing: Missing,
    /// Process id; unknown for a child.
    pid: Option<i32>,
    /// Checksum of the missing pages; `None`: it is not known, or the process has dropped some.
    sum: Option<u64>,
}

/// Result of putting pages in place.
#[derive(Debug, PartialEq, Eq)]
pub enum Filled {
    /// The pages are in place, or no longer needed.
    All,
    /// The memory is being changed: read the events, then try again.
    Busy,
    /// The process has ended, and so have its children.
    Gone,
}

/// A page fault, and the pages to request for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Missed {
    memory: usize,
    /// Missing pages, beginning with the one that a thread needs.
    pub gap: Gap,
}

impl Filler {
    /// Serves process `pid`, which has been restored from `image` and has not run yet. All mappings
    /// with later pages are registered with `userfault`.
    pub fn new(userfault: Userfault, image: &Image, pid: i32) -> Filler {
        Filler {
            memories: vec![Some(Memory {
                userfault,
                missing: Missing::new(&image.later),
                pid: Some(pid),
                sum: page_sums::missing(image, pid),
            })],
            huge_pages: HugePages::of(image, pid),
        }
    }

    /// Returns a descriptor for each process that exists, in no order; it becomes readable at a
    /// page fault. The first `known` processes are left out.
    ///
    /// # Errors
    /// Too many descriptors are open.
    pub fn userfaults(&self, known: usize) -> io::Result<Vec<Userfault>> {
        let later = self.memories.iter().skip(known).flatten();
        later.map(|memory| memory.userfault.try_clone()).collect()
    }

    /// Number of processes so far.
    pub fn processes(&self) -> usize {
        self.memories.len()
    }

    /// Whether all pages have arrived.
    pub fn is_complete(&self) -> bool {
        let mut memories = self.memories.iter().flatten();
        memories.all(|memory| memory.missing.is_empty())
    }

    /// Returns the part of a faulting range that has not arrived. If its first page has, wakes the
    /// waiting thread.
    ///
    /// # Errors
    /// The process has ended.
    pub fn still_missing(&self, missed: Missed) -> io::Result<Option<Gap>> {
        let Some(memory) = &self.memories[missed.memory] else {
            return Ok(None);
        };
        let missing = memory.missing.at(missed.gap.at, missed.gap.bytes);
        if missing.is_none() {
            memory.userfault.wake(missed.gap.at, PAGE_BYTES)?;
        }
        Ok(missing)
    }

    /// Puts those pages of a batch in place that are still missing. The same batch may be passed
    /// again.
    ///
    /// # Errors
    /// The batch is malformed, or there is no free memory.
    pub fn fill(&mut self, parcel: &[u8]) -> Result<Filled, ImageError> {
        let parts = page_batch::open(parcel)?;
        for entry in &mut self.memories {
            let Some(memory) = entry else { continue };
            let filled = memory.fill(&parts).map_err(|source| {
                let doing = "put pages in place";
                ImageError::Step {
                    doing,
                    pid: 0,
                    source,
                }
            })?;
            match filled {
                Filled::All => {}
                Filled::Busy => return Ok(Filled::Busy),
                Filled::Gone => *entry = None,
            }
        }
        Ok(match self.memories.iter().any(Option::is_some) {
            true => Filled::All,
            false => Filled::Gone,
        })
    }

    /// Handles the next event. Returns the pages to request after a fault; `Ok(None)`: there are no
    /// more events.
    ///
    /// # Errors
    /// All processes have ended, or there is no free memory.
    pub fn read_event(&mut self) -> io::Result<Option<FaultEvent>> {
        let mut gone = None;
        for index in 0..self.memories.len() {
            let Some(memory) = &mut self.memories[index] else {
                continue;
            };
            match memory.read_event() {
                Ok(None) => {}
                Ok(Some(Happened::Nothing)) => return Ok(Some(FaultEvent::Done)),
                Ok(Some(Happened::Missed(gap))) => {
                    let memory = index;
                    return Ok(Some(FaultEvent::Missed(Missed { memory, gap })));
                }
                Ok(Some(Happened::Forked(child))) => {
                    self.memories.push(Some(child));
                    return Ok(Some(FaultEvent::Forked));
                }
                Err(error) => {
                    self.memories[index] = None;
                    gone = Some(error);
                }
            }
        }
        match gone {
            Some(error) if self.memories.iter().all(Option::is_none) => Err(error),
            _ => Ok(None),
        }
    }
}

/// Effect of an event on one process.
enum Happened {
    Nothing,
    Missed(Gap),
    Forked(Memory),
}

impl Memory {
    fn fill(&mut self, parts: &[page_batch::Part<'_>]) -> io::Result<Filled> {
        for (run, contents) in parts {
            let filled = self.fill_run(*run, *contents)?;
            if filled != Filled::All {
                return Ok(filled);
            }
        }
        Ok(Filled::All)
    }

    fn fill_run(&mut self, run: PageRun, contents: Option<&[u8]>) -> io::Result<Filled> {
        let end = run.start + run.count * PAGE_BYTES;
        let mut at = run.start;
        while let Some(gap) = self.missing.from(at, end - at) {
            let offset = (gap.origin - run.start) as usize;
            let contents = contents.map(|all| &all[offset..offset + gap.bytes as usize]);
            match self.put(gap.at, gap.bytes, contents)? {
                Filled::All => self.missing.forget(gap.at, gap.at + gap.bytes),
                other => return Ok(other),
            }
            if let Some(sum) = &mut self.sum {
                *sum = sum.wrapping_sub(page_sums::sum(gap.origin, gap.bytes, contents));
                let is_whole = !self.missing.is_empty() || *sum == 0;
                assert!(
                    is_whole,
                    "later pages of {:?} are not as they were",
                    self.pid
                );
            }
            at = gap.origin + gap.bytes;
        }
        Ok(Filled::All)
    }

    /// Puts pages in place, except where there are some already.
    fn put(&self, start: u64, bytes: u64, contents: Option<&[u8]>) -> io::Result<Filled> {
        let mut done = 0;
        let mut length_max = bytes;
        while done < bytes {
            let at = start + done;
            let length = length_max.min(bytes - done);
            let result = match contents {
                Some(contents) => {
                    let part = &contents[done as usize..(done + length) as usize];
                    self.userfault.copy(at, part)
                }
                None => self.userfault.zero(at, length),
            };
            match result.map_err(|error| (error.raw_os_error(), error)) {
                Ok(n) => {
                    done += n as u64;
                    length_max = bytes;
                }
                // ENOENT: the range is not within one mapping, which was divided or ends here.
                Err((Some(libc::ENOENT), _)) if length > PAGE_BYTES => {
                    length_max = (length / 2).next_multiple_of(PAGE_BYTES);
                }
                Err((Some(libc::EEXIST), _)) => {
                    self.userfault.wake(at, PAGE_BYTES)?;
                    done += PAGE_BYTES;
                }
                // ENOENT: unmapped; the event was read or is about to be.
                Err((Some(libc::ENOENT), _)) => done += PAGE_BYTES,
                Err((Some(libc::EAGAIN), _)) => return Ok(Filled::Busy),
                Err((Some(libc::ESRCH), _)) => return Ok(Filled::Gone),
                Err((_, error)) => return Err(error),
            }
        }
        Ok(Filled::All)
    }

    /// Returns what a child misses that is forked now: memory with MADV_WIPEONFORK is zeros there.
    fn inherited(&self) -> Missing {
        let mut missing = self.missing.clone();
        // Fails if the process has ended. Then the child has no parent that would see a difference.
        let lines = self.pid.map(maps::read_with_flags).transpose();
        for line in lines.ok().flatten().unwrap_or_default() {
            if line.has(WIPED) {
                missing.forget(line.start, line.end);
            }
        }
        missing
    }

    fn read_event(&mut self) -> io::Result<Option<Happened>> {
        let Some(event) = self.userfault.event()? else {
            return Ok(None);
        };
        match event {
            Event::Fault { address, .. } => {
                let page = address & !(PAGE_BYTES - 1);
                if let Some(gap) = self.missing.at(page, WANTED_BYTES_MAX) {
                    return Ok(Some(Happened::Missed(gap)));
                }
                // New memory.
                match self.put(page, PAGE_BYTES, None)? {
                    Filled::All => {}
                    // The thread will fault again.
                    Filled::Busy => self.userfault.wake(page, PAGE_BYTES)?,
                    Filled::Gone => return Err(io::Error::from_raw_os_error(libc::ESRCH)),
                }
            }
            Event::Remap { from, to, length } => self.missing.remap(from, to, length),
            Event::Remove { start, end } => {
                self.missing.forget(start, end);
                self.sum = None;
            }
            // The kernel puts nothing in place between the fork and this event.
            Event::Fork(userfault) => {
                let missing = self.inherited();
                return Ok(Some(Happened::Forked(Memory {
                    userfault,
                    missing,
                    pid: None,
                    sum: None,
                })));
            }
        }
        Ok(Some(Happened::Nothing))
    }
}

/// Effect of an event.
#[derive(Debug, PartialEq, Eq)]
pub enum FaultEvent {
    /// The event is handled.
    Done,
    /// A thread waits for the first page of a gap.
    Missed(Missed),
    /// There is another process: [`Filler::userfaults`].
    Forked,
}
