//! Present pages of a process: `/proc/PID/pagemap`, proc_pid_pagemap(5).

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use sys::page_map::{self, FILE, GUARD, PRESENT, SWAPPED, Writes, ZERO};
use sys::{guard_pages, vm};
use zerocopy::IntoBytes;

use crate::capture::maps::Line;
use crate::page_runs;
use crate::schema::{PAGE_BYTES, PageRun};

/// A kind of page beside those that the kernel's scan tells: only one process maps it.
const EXCLUSIVE: u64 = 1 << 63;

/// Pages found in a private mapping.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Written {
    /// Runs of pages that were written.
    pub(crate) there: Vec<PageRun>,
    /// Runs of guard pages, madvise(2) MADV_GUARD_INSTALL.
    pub(crate) guards: Vec<PageRun>,
}

/// The page map of a process.
#[derive(Debug)]
pub(crate) struct PageMap {
    pages: File,
    /// The memory itself, where the kernel shows guard pages only as swapped: Linux 6.13 and 6.14.
    doubtful: Option<File>,
}

impl PageMap {
    /// Opens the page map of process `pid`.
    ///
    /// # Errors
    /// The process has ended, or access is denied.
    pub(crate) fn of(pid: i32) -> io::Result<PageMap> {
        let known = page_map::known();
        let tells_guards = known == 0 || known & GUARD != 0 || !guard_pages::are_supported();
        PageMap::open(pid, tells_guards)
    }

    fn open(pid: i32, tells_guards: bool) -> io::Result<PageMap> {
        let open = |name| File::open(format!("/proc/{pid}/{name}"));
        Ok(PageMap {
            pages: open("pagemap")?,
            doubtful: match tells_guards {
                true => None,
                false => Some(open("mem")?),
            },
        })
    }

    /// Returns the written pages of a private mapping: present or swapped, but not those of a file.
    ///
    /// # Errors
    /// The page map cannot be read.
    pub(crate) fn written(&self, line: &Line) -> io::Result<Written> {
        // Asking whether a page belongs to a file costs the kernel more than all other questions
        // together.
        let but = if line.inode == 0 { 0 } else { FILE };
        let mut written = self.runs(line.start, line.end, but)?;
        // Memory without read access may be hidden from us, whatever is there.
        if line.prot & libc::PROT_READ == 0 && !vm::shows_protected() {
            let Written { there, guards } = &mut written;
            *there = page_runs::united(there, &std::mem::take(guards));
        }
        Ok(written)
    }

    /// Returns the present pages of shared memory.
    ///
    /// # Errors
    /// The page map cannot be read; `Unsupported`: there are guard pages.
    pub(crate) fn present(&self, start: u64, end: u64) -> io::Result<Vec<PageRun>> {
        let Written { there, guards } = self.runs(start, end, 0)?;
        match guards.is_empty() {
            true => Ok(there),
            false => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "it has guard pages in shared memory",
            )),
        }
    }

    /// Appends the runs of present pages in `start..end` with these writes.
    ///
    /// # Errors
    /// The page map cannot be read.
    pub(crate) fn watched(
        &self,
        start: u64,
        end: u64,
        writes: Writes,
        runs: &mut Vec<PageRun>,
    ) -> io::Result<()> {
        page_map::watched(self.pages.as_fd(), start, end, writes, &mut |region| {
            runs.push(PageRun {
                start: region.start,
                count: (region.end - region.start) / PAGE_BYTES,
            });
        })
    }

    /// Returns those of these pages that other processes have, too, by copy-on-write. Of swapped pages that is not known.
    pub(crate) fn inherited(&self, run: PageRun) -> Vec<PageRun> {
        let mut runs = Vec::new();
        // Fails if the process has ended.
        let _ = self.read(run.start, run.end(), |page, _, kinds| {
            if kinds & (PRESENT | SWAPPED) != 0 && kinds & (FILE | EXCLUSIVE) == 0 {
                page_runs::append(&mut runs, page);
            }
        });
        runs
    }

    /// Returns present pages, except those of the kinds `but`.
    fn runs(&self, start: u64, end: u64, but: u64) -> io::Result<Written> {
        let mut found = Written::default();
        let is_guard = |page: u64| {
            let memory = self.doubtful.as_ref();
            memory.is_some_and(|memory| memory.read_exact_at(&mut [0], page).is_err())
        };
        let mut tell = |start: u64, end: u64, kinds: u64| {
            let runs = match kinds {
                _ if kinds & GUARD != 0 => &mut found.guards,
                _ if kinds & (but | ZERO) != 0 => return,
                _ if kinds & (PRESENT | SWAPPED) != 0 => &mut found.there,
                _ => return,
            };
            let count = (end - start) / PAGE_BYTES;
            match runs.last_mut() {
                Some(run) if run.start + run.count * PAGE_BYTES == start => run.count += count,
                _ => runs.push(PageRun { start, count }),
            }
        };
        match page_map::known() {
            0 => self.read(start, end, tell)?,
            known => {
                let told = match self.doubtful {
                    Some(_) => known & !GUARD,
                    None => known,
                };
                let kinds = told & (PRESENT | SWAPPED | ZERO | GUARD | but);
                page_map::scan(self.pages.as_fd(), start, end, kinds, &mut |region| {
                    if self.doubtful.is_none() || region.kinds & (PRESENT | SWAPPED) != SWAPPED {
                        return tell(region.start, region.end, region.kinds);
                    }
                    for page in (region.start..region.end).step_by(PAGE_BYTES as usize) {
                        let kinds = if is_guard(page) { GUARD } else { region.kinds };
                        tell(page, page + PAGE_BYTES, kinds);
                    }
                })?;
            }
        }
        Ok(found)
    }

    /// Reads page by page, for kernels before 6.7.
    fn read(&self, start: u64, end: u64, mut tell: impl FnMut(u64, u64, u64)) -> io::Result<()> {
        /// Bits of an entry, and their meaning.
        const BITS: [(u64, u64); 5] = [
            (1 << 63, PRESENT),
            (1 << 62, SWAPPED),
            (1 << 61, FILE),
            (1 << 58, GUARD),
            (1 << 56, EXCLUSIVE),
        ];
        let mut page = start / PAGE_BYTES;
        let last = end / PAGE_BYTES;
        let mut buffer = vec![0u64; last.saturating_sub(page).min(8 * 1024) as usize];
        while page < last {
            let count = ((last - page) as usize).min(buffer.len());
            let got = self
                .pages
                .read_at(buffer[..count].as_mut_bytes(), page * 8)?;
            if got < 8 {
                break;
            }
            for entry in &buffer[..got / 8] {
                let kinds = BITS.iter().filter(|(bit, _)| *entry & bit != 0);
                let kinds = kinds.fold(0, |all, (_, kind)| all | kind);
                tell(page * PAGE_BYTES, (page + 1) * PAGE_BYTES, kinds);
                page += 1;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capture::maps;

    #[test]
    fn written_pages_are_the_same_either_way() {
        let me = std::process::id() as i32;
        let lines = maps::read(me).expect("maps");
        let stack = lines.iter().find(|line| line.name == "[stack]");
        let stack = stack.expect("a stack");
        let page_map = PageMap::of(me).expect("a page map");
        let runs = page_map.written(stack).expect("runs").there;
        assert!(!runs.is_empty());
        let mut pages = Vec::new();
        let read = page_map.read(stack.start, stack.end, |start, _, kinds| {
            if kinds & FILE == 0 && kinds & (PRESENT | SWAPPED) != 0 {
                pages.push(start);
            }
        });
        read.expect("the page map");
        // The stack may have grown meanwhile.
        let first = |run: &PageRun| pages.contains(&run.start);
        assert!(runs.iter().all(first), "{runs:x?} {pages:x?}");
    }
    #[test]
    fn guard_pages_are_found_where_they_show_as_swapped() {
        if page_map::known() == 0 || !guard_pages::are_supported() {
            eprintln!("NOT RUN: this kernel lacks PAGEMAP_SCAN or guard pages");
            return;
        }
        let script = "import ctypes, mmap, sys\n\
                      m = mmap.mmap(-1, 8 * 4096, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)\n\
                      m[:] = b'x' * len(m)\n\
                      at = ctypes.addressof(ctypes.c_char.from_buffer(m))\n\
                      assert ctypes.CDLL(None).madvise(ctypes.c_void_p(at + 4096), 8192, 102) == 0\n\
                      print(at, flush=True)\n\
                      sys.stdin.read()";
        let mut child = std::process::Command::new("python3")
            .args(["-c", script])
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .expect("python3");
        let mut said = String::new();
        let output = child.stdout.take().expect("a pipe");
        std::io::BufRead::read_line(&mut std::io::BufReader::new(output), &mut said)
            .expect("an address");
        let start: u64 = said.trim().parse().expect("an address");
        let pid = child.id() as i32;
        let found = [true, false].map(|tells_guards| {
            let pages = PageMap::open(pid, tells_guards).expect("a page map");
            pages.runs(start, start + 8 * PAGE_BYTES, 0).expect("runs")
        });
        drop(child.stdin.take());
        child.wait().expect("its end");
        let run = |first: u64, count| PageRun {
            start: start + first * PAGE_BYTES,
            count,
        };
        let expected = Written {
            there: vec![run(0, 1), run(3, 5)],
            guards: vec![run(1, 2)],
        };
        assert_eq!(found[0], expected);
        assert_eq!(found[1], expected);
    }
}
