//! Both ends of the lane that fills a [template](image::template).
//!
//! The lane begins with a [`Plan`] and the areas of the template, and is answered when there is room. Then follow the
//! ranges that the host copies from an earlier template, and the other pages. The template lasts until the lane ends.

mod index;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use image::page_runs;
use image::postcopy::page_batch::{self, CONTENT_BYTES_MAX};
use image::postcopy::source::Source;
use image::precopy::{AREAS_MAX, Areas, runs_of};
use image::schema::{PAGES_BYTES_MAX, PageRun};
use image::template::Written;
use protocol::messages::control;
use protocol::messages::pages::{self, Plan};
use protocol::{Kind, LaneError, Sender};

use crate::precopy::{answer, await_answer, decode_areas, refuse};
use crate::{Halves, PagesError};
pub use index::{Index, sample};

/// Sends `memory` of process `pid`, which may be running, and returns what the template has by then. `base` is the index of
/// the plan's earlier template. Before each batch is sent `check` decides whether its content belongs to the process.
///
/// # Errors
/// Those of the lane, and why the host has no room. If the process ends, the template only has fewer pages.
pub fn send(
    (sender, receiver): &mut Halves,
    plan: Plan,
    (pid, memory): (i32, &Written),
    base: Option<&Index>,
    check: impl Fn() -> bool,
) -> Result<Index, PagesError> {
    control::encode(&plan, sender.begin())?;
    sender.queue(Kind::Pages, 0)?;
    send_ranges(&memory.areas, sender)?;
    await_answer(receiver)?;
    let mut index = match base {
        Some(base) => base.part(&base.equal_in_process(pid, &memory.pages)?),
        None => Index::new()?,
    };
    let known = index.pages();
    for part in known.chunks(AREAS_MAX) {
        send_ranges(part, sender)?;
    }
    let rest = page_runs::without(&memory.pages, &known);
    let mut source = Source::new(pid, &rest);
    loop {
        let out = sender.begin();
        let from = out.len();
        if !source.parcel(out).unwrap_or(false) || !check() {
            break;
        }
        // Index what is sent, not what the process has by now.
        for (run, contents) in page_batch::open(&out[from..])? {
            index.insert(run, contents);
        }
        sender.send_packed(Kind::Parcel, 0)?;
    }
    answer(sender)?;
    await_answer(receiver)?;
    Ok(index)
}

fn send_ranges(runs: &[PageRun], sender: &mut Sender) -> Result<(), LaneError> {
    let ranges = Vec::from_iter(runs.iter().map(|run| (run.start, run.end())));
    pages::Areas::encode(&ranges, sender.begin());
    sender.send(Kind::Areas, 0)
}

/// The memory of a template on this node.
pub struct Memory {
    /// An open file stays with its process, whatever process has that pid later.
    file: File,
    areas: Vec<PageRun>,
}

impl Memory {
    /// Opens that of process `pid`, which has these `areas`.
    ///
    /// # Errors
    /// The process has ended.
    pub fn of(pid: i32, areas: &Areas) -> io::Result<Memory> {
        let path = format!("/proc/{pid}/mem");
        Ok(Memory {
            file: File::options().read(true).write(true).open(path)?,
            areas: runs_of(areas),
        })
    }

    /// See [`image::template::copy_uninheritable`].
    ///
    /// # Errors
    /// Those of that function.
    pub fn complete(&self, image: &mut image::Image, contents: &mut Vec<u8>) -> io::Result<()> {
        let read = |at, into: &mut [u8]| self.file.read_exact_at(into, at);
        image::template::copy_uninheritable(image, contents, &self.areas, &read)
    }

    /// Refuses pages outside the areas: beside them is a stub, which executes what it is handed.
    fn check(&self, run: PageRun) -> Result<(), PagesError> {
        match page_runs::without(&[run], &self.areas).is_empty() {
            true => Ok(()),
            false => Err(PagesError::Malformed("pages outside of the areas")),
        }
    }

    fn copy(&self, run: PageRun, base: &Memory) -> Result<(), PagesError> {
        base.check(run)?;
        let mut buffer = Vec::new();
        for at in (run.start..run.end()).step_by(CONTENT_BYTES_MAX) {
            sys::buffer::resize(
                &mut buffer,
                CONTENT_BYTES_MAX.min((run.end() - at) as usize),
            );
            base.file.read_exact_at(&mut buffer, at)?;
            self.file.write_all_at(&buffer, at)?;
        }
        Ok(())
    }
}

/// Fills a template. `make` makes it for a pid and for [sound](image::precopy::are_sound) areas, or returns the reason
/// why not, which is sent to the other side. `find` returns an earlier one by its number.
///
/// # Errors
/// Those of the lane and the memory; nonsense is refused.
pub fn take(
    (sender, receiver): &mut Halves,
    make: impl FnOnce(i32, Areas) -> Result<Arc<Memory>, String>,
    find: impl FnOnce(u64) -> Option<Arc<Memory>>,
) -> Result<(), PagesError> {
    let plan: Plan = control::decode(receiver.recv()?.payload)?;
    let memory = match make(plan.pid, decode_areas(&receiver.recv()?)?) {
        Ok(memory) => memory,
        Err(why) => return Ok(refuse(&why, sender)?),
    };
    answer(sender)?;
    let (base, mut bytes) = (plan.base.and_then(find), 0);
    let mut admit = |run: PageRun| {
        memory.check(run)?;
        bytes += run.bytes();
        match bytes <= PAGES_BYTES_MAX {
            true => Ok(()),
            false => Err(PagesError::Malformed("more pages than an image may have")),
        }
    };
    loop {
        let frame = receiver.recv()?;
        match (frame.kind, &base) {
            (Kind::Areas, Some(base)) => {
                for run in runs_of(&decode_areas(&frame)?) {
                    admit(run)?;
                    memory.copy(run, base)?;
                }
            }
            (Kind::Parcel, _) => {
                for (run, contents) in page_batch::open(frame.payload)? {
                    admit(run)?;
                    // Zeros are there already.
                    let contents = contents.unwrap_or_default();
                    memory.file.write_all_at(contents, run.start)?;
                }
            }
            (Kind::Complete, _) => return Ok(answer(sender)?),
            _ => return Err(PagesError::Malformed("pages that fit no template")),
        }
    }
}
