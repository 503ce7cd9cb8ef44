//! Both ends of pre-copy: pages that go ahead of a process which still runs where it is ([`image::precopy`]).
//!
//! The lane begins with the areas in which they are, and is answered when there is room for them. Then they go
//! round by round, each answered when all of it is there. The same in either direction.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use image::Image;
use image::page_runs;
use image::postcopy::page_batch;
use image::postcopy::source::Source;
use image::precopy::convergence::Rounds;
use image::precopy::dirty_tracker::Tracker;
use image::precopy::{Areas, are_sound, runs_of, split_before};
use image::schema::{IMAGE_BYTES_MAX, PAGES_BYTES_MAX, PageRun};
use protocol::messages::pages;
use protocol::{Frame, Kind, LaneError, Receiver, Sender};
use sys::page_map::Writes;
use sys::thread::lock;

use crate::PagesError;

/// The parts of a round, after each of which the kernel is asked what has been written; and their least size.
const STRETCHES: u64 = 32;
const STRETCH_BYTES_MIN: u64 = 2 << 20;

/// Memory of a process of this node that goes ahead of it.
pub struct Outgoing {
    pid: i32,
    tracker: Tracker,
    progress: Mutex<Progress>,
}

struct Progress {
    is_over: bool,
    /// Time of the last transfer or answer.
    last: Instant,
    /// Pages that are there, as they were when they were sent.
    sent: Vec<PageRun>,
}

impl Outgoing {
    /// Prepares to send the memory that `tracker` watches ahead of process `pid`.
    pub fn new(pid: i32, tracker: Tracker) -> Outgoing {
        Outgoing {
            pid,
            tracker,
            progress: Mutex::new(Progress {
                is_over: false,
                last: Instant::now(),
                sent: Vec::new(),
            }),
        }
    }

    /// Watched memory areas.
    pub fn areas(&self) -> &Areas {
        self.tracker.areas()
    }

    /// Time of the last transfer or answer.
    pub fn last(&self) -> Instant {
        lock(&self.progress).last
    }

    /// Nothing goes ahead any more, and nothing is watched.
    pub fn end(&self) {
        lock(&self.progress).is_over = true;
        self.tracker.stop();
    }

    /// Has the other side make room for it.
    ///
    /// # Errors
    /// Those of the lane, and why there is none.
    pub fn ask_for_room(
        &self,
        sender: &mut Sender,
        receiver: &mut Receiver,
    ) -> Result<(), PagesError> {
        pages::Areas::encode(self.areas(), sender.begin());
        sender.send(Kind::Areas, 0)?;
        await_answer(receiver)
    }

    /// Sends the memory of the running process, and again the pages written meanwhile, until little
    /// is left. `settle` waits until other threads have finished writing into that memory.
    ///
    /// # Errors
    /// Those of the lane and the process; then nothing counts as sent.
    pub fn send(
        &self,
        sender: &mut Sender,
        receiver: &mut Receiver,
        settle: impl Fn(),
    ) -> Result<(), PagesError> {
        let (mut rounds, mut sent) = (Rounds::default(), Vec::new());
        loop {
            self.goes_on()?;
            // The rest, which travels with the image, has to be reported as written once more.
            if !rounds.go_on(page_runs::bytes(&self.pages(Writes::Since)?)) {
                lock(&self.progress).sent = sent;
                return Ok(());
            }
            let written = self.pages(Writes::ToldOnce)?;
            settle();
            sent = page_runs::united(&sent, &self.send_round(written, sender)?);
            await_answer(receiver)?;
        }
    }

    fn goes_on(&self) -> Result<(), LaneError> {
        let mut progress = lock(&self.progress);
        progress.last = Instant::now();
        match progress.is_over {
            true => Err(LaneError::Closed),
            false => Ok(()),
        }
    }

    fn pages(&self, writes: Writes) -> Result<Vec<PageRun>, PagesError> {
        let pid = self.pid;
        let read = |source| PagesError::Read { pid, source };
        self.tracker.pages(writes).map_err(read)
    }

    /// Sends these pages, except those that are written again before their turn. Returns what it has sent.
    fn send_round(
        &self,
        mut rest: Vec<PageRun>,
        sender: &mut Sender,
    ) -> Result<Vec<PageRun>, PagesError> {
        protocol::fault_injection::point("before")?;
        let (pid, mut sent) = (self.pid, Vec::new());
        let stretch_bytes = (page_runs::bytes(&rest) / STRETCHES).max(STRETCH_BYTES_MIN);
        while !rest.is_empty() {
            let stretch = page_runs::first(&rest, stretch_bytes);
            let mut source = Source::new(pid, &stretch);
            while (source.parcel(sender.begin()))
                .map_err(|source| PagesError::Read { pid, source })?
            {
                sender.send_packed(Kind::Parcel, 0)?;
                self.goes_on()?;
            }
            let done = page_runs::united(&stretch, &self.pages(Writes::Since)?);
            rest = page_runs::without(&rest, &done);
            sent.extend(stretch);
        }
        // An empty parcel ends the round.
        page_batch::seal(&[], sender.begin());
        sender.send(Kind::Parcel, 0)?;
        Ok(sent)
    }

    /// With the process stopped: removes from its image the pages that have arrived and were not
    /// written since. Returns their size in bytes.
    pub fn cut(&self, image: &mut Image) -> u64 {
        // Fails if it has ended, which is found next.
        let unwritten = self.tracker.pages(Writes::None).unwrap_or_default();
        split_before(
            image,
            &page_runs::common(&lock(&self.progress).sent, &unwritten),
        );
        page_runs::bytes(&image.before)
    }
}

pub(crate) fn await_answer(receiver: &mut Receiver) -> Result<(), PagesError> {
    let frame = receiver.recv()?;
    match frame.kind {
        Kind::Complete => Ok(()),
        Kind::Error => {
            let why = String::from_utf8_lossy(frame.payload).into_owned();
            Err(std::io::Error::other(why).into())
        }
        _ => Err(PagesError::Malformed(
            "no acknowledgement of pre-copied pages",
        )),
    }
}

/// Most runs of pages that come before an image, which names them.
const RUNS_MAX: usize = IMAGE_BYTES_MAX / size_of::<PageRun>();

/// Pages that have arrived before their process.
pub struct Incoming {
    /// Memory of the process: an open file stays with it, whatever process has that pid later.
    memory: File,
    /// Pages that are there; `None`: no more are taken.
    pages: Mutex<Option<Vec<PageRun>>>,
}

impl Incoming {
    /// Pages go into the memory of process `pid` on this node.
    ///
    /// # Errors
    /// We may not write that.
    pub fn by(pid: i32) -> std::io::Result<Incoming> {
        let memory = File::options()
            .write(true)
            .open(format!("/proc/{pid}/mem"))?;
        Ok(Incoming {
            memory,
            pages: Mutex::new(Some(Vec::new())),
        })
    }

    /// Nothing is written any more. Returns the pages that are there.
    pub fn close(&self) -> Vec<PageRun> {
        lock(&self.pages).take().unwrap_or_default()
    }

    /// Puts the pages of the next parcel in place. Returns whether it was an empty one.
    fn put_next(&self, receiver: &mut Receiver, room: &[PageRun]) -> Result<bool, PagesError> {
        let frame = receiver.recv()?;
        if frame.kind != Kind::Parcel {
            return Err(PagesError::Malformed("another frame than pages"));
        }
        let parts = page_batch::open(frame.payload)?;
        // Hold the lock until all pages are written: whoever closes the transfer then knows the
        // memory's content.
        let mut pages = lock(&self.pages);
        let Some(pages) = pages.as_mut() else {
            return Err(PagesError::Malformed("pages that were not asked for"));
        };
        let came: Vec<PageRun> = parts.iter().map(|(run, _)| *run).collect();
        // Beside them is a stub, which executes what it is handed.
        let is_outside = |run: &PageRun| !page_runs::without(&[*run], room).is_empty();
        if came.iter().any(is_outside) {
            return Err(PagesError::Malformed("pages outside of the areas"));
        }
        let there = page_runs::united(pages, &came);
        if there.len() > RUNS_MAX || page_runs::bytes(&there) > PAGES_BYTES_MAX {
            return Err(PagesError::Malformed("more pages than an image may have"));
        }
        for (run, contents) in &parts {
            match contents {
                Some(contents) => self.memory.write_all_at(contents, run.start)?,
                // Pages that have not arrived yet are zeros anyway.
                None => write_zeros(&self.memory, &page_runs::common(&[*run], pages))?,
            }
        }
        *pages = there;
        Ok(parts.is_empty())
    }
}

fn write_zeros(memory: &File, there: &[PageRun]) -> std::io::Result<()> {
    static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
    for run in there {
        let mut at = run.start;
        let mut left = page_runs::bytes(&[*run]) as usize;
        while left > 0 {
            let part = left.min(ZEROS.len());
            memory.write_all_at(&ZEROS[..part], at)?;
            at += part as u64;
            left -= part;
        }
    }
    Ok(())
}

/// Serves a lane on which pages arrive before their process, until it ends. `make_room` makes room
/// for them, in areas that are [sound](are_sound), or returns the reason why not, which is sent to
/// the other side.
///
/// # Errors
/// Those of the lane and the memory; nonsense is refused.
pub fn take_before(
    sender: &mut Sender,
    receiver: &mut Receiver,
    make_room: impl FnOnce(Areas) -> Result<Arc<Incoming>, String>,
) -> Result<(), PagesError> {
    let areas = decode_areas(&receiver.recv()?)?;
    let room = runs_of(&areas);
    let received = match make_room(areas) {
        Ok(received) => received,
        Err(why) => return Ok(refuse(&why, sender)?),
    };
    answer(sender)?;
    loop {
        if received.put_next(receiver, &room)? {
            answer(sender)?;
        }
    }
}

/// Returns the areas in a frame, if they are [sound](are_sound).
pub(crate) fn decode_areas(frame: &Frame<'_>) -> Result<Areas, PagesError> {
    let areas = match frame.kind {
        Kind::Areas => pages::Areas::decode(frame.payload)?,
        _ => return Err(PagesError::Malformed("pre-copy without memory areas")),
    };
    match are_sound(&areas) {
        true => Ok(areas),
        false => Err(PagesError::Malformed("areas that no process can have")),
    }
}

pub(crate) fn refuse(why: &str, sender: &mut Sender) -> Result<(), LaneError> {
    sender.begin().extend_from_slice(why.as_bytes());
    sender.send(Kind::Error, 0)
}

pub(crate) fn answer(sender: &mut Sender) -> Result<(), LaneError> {
    sender.begin();
    sender.send(Kind::Complete, 0)
}
