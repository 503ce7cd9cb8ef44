//! Tracks the pages that a running process writes after they were sent.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Mutex;

use reasons::Reason;
use sys::page_map::Writes;
use sys::pidfd;
use sys::thread::lock;
use sys::userfault::{WRITE_WATCH_FLAGS, WriteWatch};

use super::{AREAS_MAX, Areas};
use crate::ImageError;
use crate::capture::maps::{self, Line};
use crate::capture::pagemap::PageMap;
use crate::inject::{Injector, Loan};
use crate::schema::PageRun;

/// Watches a process's large private memory, until it is dropped.
#[derive(Debug)]
pub struct Tracker {
    page_map: PageMap,
    areas: Areas,
    /// Writes are recorded while it is open.
    watch: Mutex<Option<WriteWatch>>,
}

impl Tracker {
    /// Watches the private mappings of process `pid` that have at least `bytes_min` bytes. The
    /// leading thread, which the tracer has stopped, makes a few calls for that.
    ///
    /// # Errors
    /// [`ImageError::Stays`]: the process has no such memory. Otherwise it has ended, or
    /// the kernel has refused. The process is unchanged.
    pub fn begin(pid: i32, bytes_min: u64) -> Result<Tracker, ImageError> {
        let step = |doing| ImageError::step(doing, pid);
        let lines = maps::read(pid).map_err(step("read the mappings"))?;
        let page_map = PageMap::of(pid).map_err(step("open the page map"))?;
        let watch = watch(pid, pid, Loan::of(pid, &lines)?)?;
        let areas = register(&watch, &lines, bytes_min);
        if areas.is_empty() {
            let reason = Reason::NothingToPrecopy;
            return Err(ImageError::Stays { pid, reason });
        }
        Ok(Tracker {
            page_map,
            areas,
            watch: Mutex::new(Some(watch)),
        })
    }

    /// Watches the mappings that stopped process `pid` has by now, as [`begin`](Self::begin) does, and counts all their
    /// pages as not written. Returns those that did so already.
    ///
    /// # Errors
    /// The process has ended, or the watch.
    pub fn renew(&mut self, pid: i32, bytes_min: u64) -> io::Result<Vec<PageRun>> {
        let clean = self.pages(Writes::None)?;
        let watch = lock(&self.watch);
        let watch = watch.as_ref().ok_or(io::ErrorKind::NotFound)?;
        self.areas = register(watch, &maps::read(pid)?, bytes_min);
        for &(start, end) in &self.areas {
            // Before Linux 6.13 pages that mremap(2) has moved look protected, although they are not.
            let next = clean.get(clean.partition_point(|run| run.end() <= start));
            if next.is_none_or(|run| run.start >= end) {
                watch.unprotect(start, end - start)?;
            }
        }
        self.pages(Writes::ToldOnce).map(|_| clean)
    }

    /// Watched memory.
    pub fn areas(&self) -> &Areas {
        &self.areas
    }

    /// Returns the present pages with these writes. Until the first call all pages count as
    /// written.
    ///
    /// # Errors
    /// The process has ended.
    pub fn pages(&self, writes: Writes) -> io::Result<Vec<PageRun>> {
        let mut runs = Vec::new();
        for (start, end) in &self.areas {
            self.page_map.watched(*start, *end, writes, &mut runs)?;
        }
        Ok(runs)
    }

    /// Ends the watch.
    pub fn stop(&self) {
        let watch = lock(&self.watch).take();
        drop(watch);
    }
}

/// Has `watch` record the writes to those of the mappings that have at least `bytes_min` bytes. Returns them.
fn register(watch: &WriteWatch, lines: &[Line], bytes_min: u64) -> Areas {
    let is_large = |line: &&Line| can_go_ahead(line) && line.end - line.start >= bytes_min;
    let large = lines.iter().filter(is_large).take(AREAS_MAX);
    large
        .filter(|line| watch.register(line.start, line.end - line.start).is_ok())
        .map(|line| (line.start, line.end))
        .collect()
}

fn can_go_ahead(line: &Line) -> bool {
    let is_memory = line.inode == 0 && !line.shared && line.prot & libc::PROT_EXEC == 0;
    let is_plain = line.name.is_empty() || line.name == "[heap]" || line.name.starts_with("[anon:");
    is_memory && is_plain
}

/// Creates a watch of process `pid`, which watches nothing yet: a userfaultfd that its stopped thread `tid`
/// makes, and of which it keeps no descriptor.
///
/// # Errors
/// The process has ended, or the kernel has refused. The process is unchanged.
pub fn watch(pid: i32, tid: i32, loan: Loan) -> Result<WriteWatch, ImageError> {
    WriteWatch::enable(userfault(pid, tid, loan)?)
        .map_err(ImageError::step("watch its writes", tid))
}

/// Has stopped thread `tid` of process `pid` make a userfaultfd that needs no privilege, and takes it away
/// from the process.
///
/// # Errors
/// As [`watch`].
pub fn userfault(pid: i32, tid: i32, loan: Loan) -> Result<OwnedFd, ImageError> {
    let step = |doing| ImageError::step(doing, tid);
    let mut thread = Injector::begin(tid, loan).map_err(step("take over a thread"))?;
    let made = thread
        .call(libc::SYS_userfaultfd, &[WRITE_WATCH_FLAGS])
        .and_then(|number| {
            if number < 0 {
                return Err(io::Error::from_raw_os_error(-number as i32));
            }
            let fetched =
                pidfd::open(pid).and_then(|process| pidfd::getfd(process.as_fd(), number as i32));
            thread.call(libc::SYS_close, &[number as u64])?;
            fetched
        });
    let made = made.map_err(step("make a userfaultfd"));
    thread.end_keeping_signals(pid)?;
    made
}
