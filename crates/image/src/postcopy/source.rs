//! The source of pages: a stopped process.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use sys::vm;

use super::page_batch::{CONTENT_BYTES_MAX, RUNS_MAX, seal, sort};
use crate::capture::maps;
use crate::capture::pagemap::PageMap;
use crate::schema::{PAGE_BYTES, PageRun};

/// Pages of a process, read in the order of their addresses.
pub struct Source<'a> {
    pid: i32,
    runs: &'a [PageRun],
    /// Index of the next run, and how many of its pages have been read.
    next: (usize, u64),
    page_map: OnceLock<Option<PageMap>>,
    memory: OnceLock<File>,
    /// Whether `memory` has pages that the process may not read.
    sees_protected: bool,
}

/// Whether process `pid` may not read its memory at `at`.
fn is_protected(pid: i32, at: u64) -> io::Result<bool> {
    let lines = maps::read(pid)?;
    let line = lines
        .iter()
        .find(|line| (line.start..line.end).contains(&at));
    Ok(line.is_some_and(|line| line.prot & libc::PROT_READ == 0))
}

impl<'a> Source<'a> {
    /// `runs` are in order of addresses; process `pid` must stay stopped while its pages are read.
    pub fn new(pid: i32, runs: &'a [PageRun]) -> Source<'a> {
        Source {
            pid,
            runs,
            next: (0, 0),
            page_map: OnceLock::new(),
            memory: OnceLock::new(),
            sees_protected: vm::shows_protected(),
        }
    }

    /// Appends the next contents, without a list of runs. Returns whether there were any.
    ///
    /// # Errors
    /// The process has ended.
    pub fn contents(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        let full = out.len() + CONTENT_BYTES_MAX;
        let mut any = false;
        while let Some(part) = self.take((full - out.len()) as u64 / PAGE_BYTES) {
            self.read(part, out)?;
            any = true;
        }
        Ok(any)
    }

    /// Appends a batch of the next pages. Returns whether there were any.
    ///
    /// # Errors
    /// The process has ended.
    pub fn parcel(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        let full = out.len() + CONTENT_BYTES_MAX;
        let mut runs = Vec::new();
        // One page may start two runs.
        while out.len() < full && runs.len() < RUNS_MAX / 2 {
            let room = (full - out.len()) as u64 / PAGE_BYTES;
            let Some(part) = self.take(room.min((RUNS_MAX / 2 - runs.len()) as u64)) else {
                break;
            };
            let from = out.len();
            self.read(part, out)?;
            sort(out, from, part.start, &mut runs);
        }
        seal(&runs, out);
        Ok(!runs.is_empty())
    }

    /// Appends a batch of these pages alone.
    ///
    /// # Errors
    /// `InvalidInput`: they do not belong to the source, or are too many. Otherwise: the process
    /// has ended.
    pub fn wanted(&self, wanted: PageRun, out: &mut Vec<u8>) -> io::Result<()> {
        let after = self.runs.partition_point(|run| run.start <= wanted.start);
        let end = |run: &PageRun| run.start + run.count * PAGE_BYTES;
        let own = after.checked_sub(1).map(|index| &self.runs[index]);
        let fits = own.is_some_and(|run| {
            wanted.count <= (CONTENT_BYTES_MAX as u64 / PAGE_BYTES).min(RUNS_MAX as u64)
                && wanted.start.is_multiple_of(PAGE_BYTES)
                && end(&wanted) <= end(run)
        });
        if !fits {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let from = out.len();
        self.read(wanted, out)?;
        let mut runs = Vec::new();
        sort(out, from, wanted.start, &mut runs);
        seal(&runs, out);
        Ok(())
    }

    fn take(&mut self, pages_max: u64) -> Option<PageRun> {
        let run = self.runs.get(self.next.0).filter(|_| pages_max > 0)?;
        let (done, count) = (self.next.1, (run.count - self.next.1).min(pages_max));
        self.next = match done + count {
            all if all == run.count => (self.next.0 + 1, 0),
            done => (self.next.0, done),
        };
        Some(PageRun {
            start: run.start + done * PAGE_BYTES,
            count,
        })
    }

    /// Reads pages. Those that cannot be read (past the end of their file) are zeros.
    fn read(&self, run: PageRun, out: &mut Vec<u8>) -> io::Result<()> {
        let from = out.len();
        let bytes = (run.count * PAGE_BYTES) as usize;
        sys::buffer::resize(out, from + bytes);
        let mut done = self.read_inherited(run, &mut out[from..]).unwrap_or(0);
        while done < bytes {
            let (at, rest) = (run.start + done as u64, &mut out[from + done..]);
            match vm::read(self.pid, at, rest) {
                Ok(n) if n > 0 => done += n,
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => return Err(error),
                _ => {
                    self.read_protected(at, &mut rest[..PAGE_BYTES as usize])?;
                    done += PAGE_BYTES as usize;
                }
            }
        }
        Ok(())
    }

    /// Reads pages by `/proc/PID/mem` if some are shared copy-on-write, and returns how many bytes. process_vm_readv(2) is
    /// faster, but pins each page, for which Linux 5.19 and later give the process a copy of its own.
    fn read_inherited(&self, run: PageRun, into: &mut [u8]) -> Option<usize> {
        let page_map = self.page_map.get_or_init(|| PageMap::of(self.pid).ok());
        if page_map.as_ref()?.inherited(run).is_empty() {
            return None;
        }
        self.memory().ok()?.read_at(into, run.start).ok()
    }

    fn memory(&self) -> io::Result<&File> {
        if let Some(memory) = self.memory.get() {
            return Ok(memory);
        }
        let memory = File::open(format!("/proc/{}/mem", self.pid))?;
        Ok(self.memory.get_or_init(|| memory))
    }

    /// Reads a page to which the program has no read access itself, or past the end of its file.
    fn read_protected(&self, at: u64, page: &mut [u8]) -> io::Result<()> {
        if !self.sees_protected && is_protected(self.pid, at)? {
            let why = "memory without read access is hidden (boot option proc_mem.force_override)";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        if self.memory()?.read_exact_at(page, at).is_err() {
            page.fill(0);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postcopy::page_batch::open;

    #[test]
    fn all_pages_come_in_order_and_some_when_wanted() {
        let page = PAGE_BYTES as usize;
        let memory: Vec<u8> = (0..700 * page).map(|at| (at / page % 251) as u8).collect();
        let start = (memory.as_ptr() as u64).next_multiple_of(PAGE_BYTES);
        let skipped = (start - memory.as_ptr() as u64) as usize;
        let runs = [(0, 1), (2, 300), (310, 2), (400, 200)].map(|(at, count)| PageRun {
            start: start + at * PAGE_BYTES,
            count,
        });
        let me = std::process::id() as i32;
        let mut source = Source::new(me, &runs);
        let mut got: Vec<(u64, Vec<u8>)> = Vec::new();
        loop {
            let mut out = Vec::new();
            let more = source.parcel(&mut out).unwrap();
            assert!(out.len() < CONTENT_BYTES_MAX + 32 * RUNS_MAX);
            for (run, contents) in open(&out).unwrap() {
                let zeros = vec![0; run.count as usize * page];
                let contents = contents.map_or(zeros, <[u8]>::to_vec);
                for (index, contents) in contents.chunks(page).enumerate() {
                    let at = run.start + index as u64 * PAGE_BYTES;
                    got.push((at, contents.to_vec()));
                }
            }
            if !more {
                break;
            }
        }
        let at = |address: u64| &memory[skipped + (address - start) as usize..][..page];
        let pages = runs
            .iter()
            .flat_map(|run| (0..run.count).map(|n| run.start + n * PAGE_BYTES));
        let wanted: Vec<_> = pages.map(|page| (page, at(page).to_vec())).collect();
        assert!(got == wanted);
        let mut out = Vec::new();
        let some = PageRun {
            start: runs[1].start + 5 * PAGE_BYTES,
            count: 3,
        };
        source.wanted(some, &mut out).unwrap();
        let opened = open(&out).unwrap();
        assert_eq!(opened[0].0, some);
        assert_eq!(opened[0].1.unwrap()[..page], *at(some.start));
        for (start, count) in [
            (runs[0].start - PAGE_BYTES, 1),
            (runs[0].start, 2),
            (runs[1].start + 8, 1),
            (runs[1].start, 200),
        ] {
            assert!(source.wanted(PageRun { start, count }, &mut out).is_err());
        }
    }
    #[test]
    fn hidden_memory_is_an_error_and_no_zeros() {
        let memory = vec![7u8; 3 * PAGE_BYTES as usize];
        let start = (memory.as_ptr() as u64).next_multiple_of(PAGE_BYTES);
        let runs = [PageRun { start, count: 2 }];
        let mut source = Source::new(std::process::id() as i32, &runs);
        source.sees_protected = false;
        let mut page = vec![0; PAGE_BYTES as usize];
        // Readable all the same.
        source.read_protected(start, &mut page).unwrap();
        assert_eq!(page[0], 7);
        let hidden = maps::read(source.pid).unwrap();
        let hidden = hidden.iter().find(|line| line.prot & libc::PROT_READ == 0);
        // The guard page of a thread's stack, say.
        let hidden = hidden.expect("memory without access").start;
        let error = source.read_protected(hidden, &mut page).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        source.sees_protected = true;
        assert!(source.read_protected(hidden, &mut page).is_ok());
    }
}
