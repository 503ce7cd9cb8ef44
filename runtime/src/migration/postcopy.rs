//! Post-copy: pages that arrive when their body runs already, and pages that are sent home after
//! the process.
//!
//! When all pages of a body have arrived, home is told to drop its copies.

use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};

use image::postcopy::fault_handler::Filler;
use image::schema::PageRun;
use paging::{Halves, PagesError};
use protocol::Fixed;
use protocol::messages::control::ToHome;
use protocol::messages::pages::{Opening, Which};
use protocol::{Kind, LaneError, Receiver};
use reasons::Reason;
use sys::pidfd;

use crate::background::STACK_BYTES;
use crate::guest::Process;
use crate::guest_memory::page_stage::Stage;
use crate::inbox::Order;
use crate::supervisor::Supervisor;

/// Fetches the missing pages of `process`, if there are any; then tells home to drop its copies.
pub(crate) fn start(
    supervisor: &Arc<Supervisor>,
    process: &Arc<Process>,
    departure: u64,
    filler: Option<Filler>,
) {
    let (own, of) = (Arc::clone(supervisor), Arc::clone(process));
    let mut filler = filler.map(|filler| Arc::new(Mutex::new(filler)));
    // Keep serving page faults until it is clear that the process has its memory, or is killed.
    let last = filler.clone();
    let started = sys::thread::spawn("postcopy-in", STACK_BYTES, move || {
        let brought = bring(&own, &of, departure, &mut filler);
        let brought = brought.map_err(|error| error.to_string());
        end(&own, &of, brought);
    });
    if let Err(error) = started {
        starved(supervisor, process, &format!("no thread: {error}"));
        process.outer.kill_if_alive();
        process.memory.pages().set(Stage::Alone);
    }
    drop(last);
}

/// Finishes the transfer. An error means the end of the process: some of its pages are not on this
/// node. Home ends it, unless it has executed another program by now. Page faults stay pending
/// until then: otherwise the process would see zeros.
fn end(supervisor: &Supervisor, process: &Process, brought: Result<(), String>) {
    let lost = brought
        .err()
        .filter(|_| !process.memory.pages().are(Stage::Here));
    if let Some(error) = lost {
        starved(supervisor, process, &error);
        // ESRCH: it has ended.
        if let Ok(body) = pidfd::open(process.outer.raw()) {
            pidfd::await_end(&[body.as_fd()]);
        }
    }
    process.memory.pages().set(Stage::Alone);
}

fn starved(supervisor: &Supervisor, process: &Process, error: &str) {
    supervisor.home.tell(&ToHome::Starved {
        body: process.body,
        reason: Reason::Failed(format!("its memory cannot be fetched from home: {error}")),
    });
}

fn bring(
    supervisor: &Arc<Supervisor>,
    process: &Arc<Process>,
    departure: u64,
    filler: &mut Option<Arc<Mutex<Filler>>>,
) -> Result<(), PagesError> {
    let pid = process.pid;
    let which = match filler {
        Some(_) => Which::All,
        None => Which::None,
    };
    let (mut sender, mut receiver) = open(supervisor, pid, departure, which)?;
    if let Some(filler) = filler {
        recorder::event!("post-copy {}", process.pid);
        protocol::fault_injection::point("pages")?;
        let own = Arc::clone(supervisor);
        let wanted = move || open(&own, pid, departure, Which::Wanted);
        if !paging::take(filler, &mut receiver, wanted)? {
            // The process has ended.
            return Ok(());
        }
    }
    // Close the userfaultfd first, so that an observer no longer sees the memory as watched.
    *filler = None;
    process.memory.pages().set(Stage::Here);
    supervisor
        .inbox
        .send(Order::PagesHere { body: process.body });
    sender.begin();
    sender.send(Kind::Complete, 0)?;
    await_complete(&mut receiver)
}

fn await_complete(receiver: &mut Receiver) -> Result<(), PagesError> {
    match receiver.recv()?.kind {
        Kind::Complete => Ok(()),
        _ => Err(LaneError::Refused("no answer about pages").into()),
    }
}

/// Opens a lane for pages of process `pid`.
pub(crate) fn open(
    supervisor: &Supervisor,
    pid: i32,
    departure: u64,
    which: Which,
) -> Result<Halves, LaneError> {
    let opening = Opening {
        pid,
        departure,
        which,
    };
    let (mut sender, receiver) = supervisor.home.lane()?.split()?;
    opening.encode(sender.begin());
    sender.send(Kind::Pages, 0)?;
    Ok((sender, receiver))
}

/// Sends home the remaining pages of `process`, which has resumed there. Its stopped body is killed
/// after that, or when home does not need the pages any more.
pub(crate) fn follow(
    supervisor: &Arc<Supervisor>,
    process: &Arc<Process>,
    number: u64,
    later: Vec<PageRun>,
) {
    let (own, of) = (Arc::clone(supervisor), Arc::clone(process));
    let started = sys::thread::spawn("postcopy-out", STACK_BYTES, move || {
        if let Err(error) = send_home(&own, &of, number, later.into()) {
            tracing::debug!(
                "send the remaining pages of process {} home: {error}",
                of.pid
            );
        }
        of.outer.kill_if_alive();
    });
    if let Err(error) = started {
        // Home waits in vain for the pages, and ends the process.
        tracing::warn!(
            "the remaining pages of process {} cannot be sent home: {error}",
            process.pid
        );
        process.outer.kill_if_alive();
    }
}

fn send_home(
    supervisor: &Arc<Supervisor>,
    process: &Arc<Process>,
    number: u64,
    later: Arc<[PageRun]>,
) -> Result<(), PagesError> {
    let open = |which| open(supervisor, process.pid, number, which);
    let (mut sender, mut receiver) = open(Which::Offered)?;
    let (mut asks, mut asked) = open(Which::OfferedWanted)?;
    let pid = process.outer.raw();
    let wanted = Arc::clone(&later);
    // The thread ends when home closes the lane.
    sys::thread::spawn("wanted-pages", STACK_BYTES, move || {
        let from = paging::From {
            pid,
            later: &wanted,
        };
        let sent = paging::send_wanted(from, &mut asks, &mut asked, || Ok(()));
        tracing::debug!("pages that home asked for: {sent:?}");
    })?;
    let from = paging::From { pid, later: &later };
    paging::send_all(from, &mut sender, || Ok(()))?;
    await_complete(&mut receiver)
}
