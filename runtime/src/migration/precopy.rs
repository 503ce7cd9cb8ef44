//! Pre-copy ([`image::precopy`]): memory that is sent before the process migrates. From home into
//! bodies that wait for their images; to home from bodies that still run.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use paging::PagesError;
use paging::precopy::{Outgoing, take_before};
use protocol::LaneError;
use protocol::messages::control::ToHome;
use protocol::messages::pages::Which;

use crate::background::STACK_BYTES;
use crate::guest::Process;
use crate::guest_memory::page_stage::Stage;
use crate::inbox::Order;
use crate::migration::postcopy;
use crate::supervisor::Supervisor;

/// Longest time for measuring home's clocks precisely.
const CLOCKS_MAX: Duration = Duration::from_millis(200);

/// Receives memory of process `pid`, which home wants to send before the process.
pub(crate) fn start(supervisor: &Arc<Supervisor>, pid: i32, departure: u64) {
    let own = Arc::clone(supervisor);
    let started = sys::thread::spawn("precopy-in", STACK_BYTES, move || {
        match take(&own, pid, departure) {
            Ok(()) | Err(PagesError::Lane(LaneError::Closed)) => {}
            Err(error) => {
                tracing::debug!("receive memory of process {pid} before it migrates: {error}")
            }
        }
        own.inbox.send(Order::Unprepare { pid, departure });
    });
    if let Err(error) = started {
        // Home waits for the lane in vain, and sends all memory with the image.
        tracing::warn!("memory of process {pid} cannot be pre-copied: {error}");
    }
}

/// Serves the lane until home closes it: then the body runs, or is not needed.
fn take(supervisor: &Arc<Supervisor>, pid: i32, departure: u64) -> Result<(), PagesError> {
    // Measure home's clocks first: the waiting body gets its clocks when it is made. The process still
    // runs, so this may take longer.
    let (lane, _) = supervisor
        .clocks
        .compare(&supervisor.lanes, 0, CLOCKS_MAX, &|_| Ok(()))?;
    supervisor.lanes.recycle(lane);
    let (mut sender, mut receiver) = postcopy::open(supervisor, pid, departure, Which::Before)?;
    take_before(&mut sender, &mut receiver, |areas| {
        let (done, made) = mpsc::channel();
        supervisor.inbox.send(Order::Prepare {
            pid,
            departure,
            areas,
            done,
        });
        // The sender is dropped only if the runtime ends.
        made.recv().unwrap_or_else(|_| Err("it ends".to_owned()))
    })
}

/// Asks home for room for memory of `process`, which is stopped. Then the process resumes, and its
/// memory is copied home. When that is done or has failed, home is told to recall the process
/// again.
///
/// # Errors
/// There is no thread: nothing is sent.
pub(crate) fn send_home(
    supervisor: &Arc<Supervisor>,
    process: &Arc<Process>,
    number: u64,
    outgoing: &Arc<Outgoing>,
) -> std::io::Result<()> {
    let (supervisor, process) = (Arc::clone(supervisor), Arc::clone(process));
    let outgoing = Arc::clone(outgoing);
    sys::thread::spawn("precopy-out", STACK_BYTES, move || {
        let pid = process.pid;
        if let Err(error) = send(&supervisor, &process, number, &outgoing) {
            tracing::debug!("memory of process {pid} is not pre-copied home: {error}");
            let goes_on = None;
            supervisor.inbox.send(Order::Precede {
                body: process.body,
                number,
                goes_on,
            });
        }
    })?;
    Ok(())
}

fn send(
    supervisor: &Arc<Supervisor>,
    process: &Process,
    number: u64,
    outgoing: &Outgoing,
) -> Result<(), PagesError> {
    let pid = process.pid;
    // Home must have dropped its copies of the pages first: they are in the way.
    process.memory.pages().wait_for(Stage::Alone);
    let (mut sender, mut receiver) = postcopy::open(supervisor, pid, number, Which::OfferedBefore)?;
    outgoing.ask_for_room(&mut sender, &mut receiver)?;
    let (done, goes_on) = mpsc::channel();
    supervisor.inbox.send(Order::Precede {
        body: process.body,
        number,
        goes_on: Some(done),
    });
    if goes_on.recv().is_err() {
        // The process has ended, or migrates in another way.
        return Ok(());
    }
    let settle = || process.memory.settle();
    let sent = outgoing.send(&mut sender, &mut receiver, settle);
    if sent.is_err() {
        outgoing.end();
    }
    supervisor.home.tell(&ToHome::Preceded {
        body: process.body,
        number,
    });
    sent
}
