//! A process as it was at one moment, from which it can continue.

use std::sync::Arc;
use std::{fmt, io};

use image::Image;
use image::page_runs;
use image::postcopy::source::Source;
use image::schema::{PageRun, Spent, Thread};
use sys::maps::MappedInode;

use super::page_store::{self, PageStore};
use crate::process::captured::{Captured, Contents};

pub(crate) enum Snapshot {
    /// The image of a program that has just been executed.
    Execve(Arc<Captured>),
    Stored(Box<Stored>),
}

/// The image of a running process, with all its pages on disk.
pub(crate) struct Stored {
    pub(super) image: Image,
    store: PageStore,
    /// The same for the processes that share memory and were stopped together.
    round: u64,
}

impl Snapshot {
    pub(crate) fn image(&self) -> &Image {
        match self {
            Snapshot::Execve(start) => &start.image,
            Snapshot::Stored(stored) => &stored.image,
        }
    }

    pub(crate) fn stored(&self) -> Option<&Stored> {
        match self {
            Snapshot::Execve(_) => None,
            Snapshot::Stored(stored) => Some(stored),
        }
    }

    /// The number by which its host knows it.
    pub(crate) fn number(&self) -> u64 {
        self.image().departure
    }

    pub(crate) fn round(&self) -> u64 {
        self.stored().map_or(0, |stored| stored.round)
    }

    /// Whether `signal` would not end the process at once. If it would, the work since may have installed a handler.
    pub(super) fn outlives(&self, signal: i32) -> bool {
        use libc::{SIGCHLD, SIGCONT, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH};
        let image = self.image();
        [
            SIGCHLD, SIGCONT, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH,
        ]
        .contains(&signal)
            || image
                .actions
                .iter()
                .any(|of| of.signal == signal && of.action[0] != 0)
            || image
                .threads
                .iter()
                .all(|thread| thread.mask >> (signal - 1) & 1 == 1)
    }

    /// Returns its image for a restore at home, and the contents of its pages unless those are [`stored`](Self::stored).
    pub(crate) fn for_restore(&self) -> io::Result<(Image, Vec<u8>)> {
        let mut image = self.image().clone();
        let Snapshot::Execve(start) = self else {
            return Ok((image, Vec::new()));
        };
        forget_cpu_time(&mut image);
        match &start.contents {
            Contents::Bytes(pages) => Ok((image, pages.clone())),
            Contents::Kept => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

/// An image for a host tells the CPU time that home has counted already.
fn forget_cpu_time(image: &mut Image) {
    image.spent = Spent::default();
    for thread in &mut image.threads {
        thread.spent = Spent::default();
    }
}

/// Returns `image` with the pages that came before it among its own. Runs stay apart: each must lie within one mapping.
fn whole(image: &Image) -> Result<Image, NoSnapshot> {
    if !image.later.is_empty() {
        return Err("its memory is still in transit".into());
    }
    let mut image = image.clone();
    image.pages.append(&mut image.before);
    image.pages.sort_unstable_by_key(|run| run.start);
    Ok(image)
}

/// Why a process has no snapshot.
pub(crate) enum NoSnapshot {
    /// Home's disk is to blame.
    Disk(io::Error),
    /// In words.
    Process(String),
}

impl From<io::Error> for NoSnapshot {
    fn from(error: io::Error) -> NoSnapshot {
        NoSnapshot::Disk(error)
    }
}

impl From<&str> for NoSnapshot {
    fn from(why: &str) -> NoSnapshot {
        NoSnapshot::Process(why.to_owned())
    }
}

impl fmt::Display for NoSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoSnapshot::Disk(error) => write!(
                f,
                "its snapshot cannot be written in {}: {error}; make room there, or set TMPDIR",
                page_store::directory().display()
            ),
            NoSnapshot::Process(why) => f.write_str(why),
        }
    }
}

impl Stored {
    /// Stores a process that is on its way to a host.
    ///
    /// # Errors
    /// Why it cannot have a snapshot, for the user.
    pub(crate) fn of_departure(captured: &Captured) -> Result<Stored, NoSnapshot> {
        let mut image = whole(&captured.image)?;
        forget_cpu_time(&mut image);
        let mut store = PageStore::new()?;
        match &captured.contents {
            Contents::Bytes(pages) => write(&mut store, &image.pages, pages)?,
            Contents::Kept => copy(&mut store, image.pid, &image.pages)?,
        }
        Ok(Stored {
            round: image.departure,
            image,
            store,
        })
    }

    /// Stores what a host has sent. The pages that came `before` its image are those of `base`.
    ///
    /// # Errors
    /// As [`of_departure`](Self::of_departure).
    pub(crate) fn of_guest(
        base: Option<Stored>,
        (sent, pages): (&Image, &[u8]),
        round: u64,
    ) -> Result<Stored, NoSnapshot> {
        let known = base.as_ref().map_or(&[][..], |base| &base.image.pages);
        if !page_runs::without(&sent.before, known).is_empty() {
            return Err("its host has left out pages that home lacks".into());
        }
        let image = whole(sent)?;
        let mut store = base.map_or_else(PageStore::new, |base| Ok(base.store))?;
        store.retain(&image.pages);
        write(&mut store, &sent.pages, pages)?;
        Ok(Stored {
            image,
            store,
            round,
        })
    }

    /// Reads what the process has at address `at`, within one of its runs.
    pub(crate) fn read(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
        self.store.read(at, into)
    }

    /// Passes the contents of its pages to `take` piece by piece, each with its offset among them.
    pub(crate) fn each_piece(&self, mut take: impl FnMut(u64, &[u8])) -> io::Result<()> {
        const PIECE_BYTES: u64 = 1 << 20;
        let (mut buffer, mut done) = (vec![0; PIECE_BYTES as usize], 0);
        for run in &self.image.pages {
            for at in (run.start..run.end()).step_by(PIECE_BYTES as usize) {
                let piece = &mut buffer[..PIECE_BYTES.min(run.end() - at) as usize];
                self.read(at, piece)?;
                take(done, piece);
                done += piece.len() as u64;
            }
        }
        Ok(())
    }

    /// Returns it as a host would send it home: an image with all pages, and their contents.
    pub(crate) fn load(&self) -> io::Result<(Image, Vec<u8>)> {
        let mut pages = Vec::new();
        pages.try_reserve_exact(self.image.page_bytes() as usize)?;
        for run in &self.image.pages {
            let done = pages.len();
            sys::buffer::resize(&mut pages, done + run.bytes() as usize);
            self.read(run.start, &mut pages[done..])?;
        }
        Ok((self.image.clone(), pages))
    }

    pub(super) fn thread(&self, tid: i32) -> Option<&Thread> {
        self.image.threads.iter().find(|thread| thread.tid == tid)
    }

    pub(super) fn maps(&self, file: MappedInode) -> bool {
        self.image.files.iter().any(|own| own.mapped() == file)
    }
}

fn write(store: &mut PageStore, runs: &[PageRun], mut contents: &[u8]) -> io::Result<()> {
    for run in runs {
        let own = contents.split_off(..run.bytes() as usize);
        store.write(run.start, own.ok_or(io::ErrorKind::UnexpectedEof)?)?;
    }
    Ok(())
}

/// Copies `runs` from the memory of process `pid`.
fn copy(store: &mut PageStore, pid: i32, runs: &[PageRun]) -> io::Result<()> {
    let mut piece = Vec::new();
    for run in runs {
        let (mut source, mut at) = (Source::new(pid, std::slice::from_ref(run)), run.start);
        while source.contents(&mut piece)? {
            store.write(at, &piece)?;
            at += piece.len() as u64;
            piece.clear();
        }
    }
    Ok(())
}
