//! Receiving end of pages.

use std::collections::VecDeque;
use std::io::PipeReader;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use image::postcopy::fault_handler::{FaultEvent, Filled, Filler, Missed};
use image::postcopy::page_batch;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use protocol::Fixed;
use protocol::messages::pages::Wanted;
use protocol::{Kind, LaneError, Receiver};
use sys::thread::lock;

use crate::{Halves, PagesError};

/// Interval of retries while an event of the memory has not been read.
const BUSY_INTERVAL: Duration = Duration::from_micros(20);
/// Stack of the thread that serves missed pages, in bytes.
const STACK_BYTES: usize = 128 * 1024;

/// Takes all pages in the order in which they are sent on `all`; a thread of its own receives the
/// faults meanwhile, and asks for those pages alone on the lane that `wanted` opens. Each thread
/// puts its pages in place, whichever is first. Returns `false` if the process has ended.
///
/// # Errors
/// Some pages do not arrive. The process must be killed before `filler` is dropped: from then on
/// missing pages would be zeros.
pub fn take(
    filler: &Arc<Mutex<Filler>>,
    all: &mut Receiver,
    wanted: impl FnOnce() -> Result<Halves, LaneError> + Send + 'static,
) -> Result<bool, PagesError> {
    // Closed when all have come.
    let (stop, stopper) = std::io::pipe()?;
    let server = {
        let filler = Arc::clone(filler);
        sys::thread::spawn("page-faults", STACK_BYTES, move || {
            serve_faults(&filler, wanted, &stop)
        })?
    };
    let taken = take_all(filler, all);
    // Join pages while faults are still served: the process runs.
    let huge_pages = lock(filler).huge_pages.take();
    if let (Ok(true), Some(huge_pages)) = (&taken, huge_pages) {
        huge_pages.join();
    }
    drop(stopper);
    let served = server
        .join()
        .unwrap_or_else(|_| Err(std::io::Error::other("the thread for faults failed").into()));
    if !taken? {
        return Ok(false);
    }
    served?;
    Ok(true)
}

pub(crate) fn next_parcel(receiver: &mut Receiver) -> Result<&[u8], LaneError> {
    let frame = receiver.recv()?;
    match frame.kind {
        Kind::Parcel => Ok(frame.payload),
        _ => Err(LaneError::Refused("another frame than pages")),
    }
}

/// Puts all pages in place as they come. Returns `false` if the process has ended.
fn take_all(filler: &Mutex<Filler>, receiver: &mut Receiver) -> Result<bool, PagesError> {
    loop {
        let parcel = next_parcel(receiver)?;
        loop {
            let filled = lock(filler).fill(parcel)?;
            match filled {
                Filled::All => break,
                // The other thread reads what happens to the memory.
                Filled::Busy => std::thread::sleep(BUSY_INTERVAL),
                Filled::Gone => return Ok(false),
            }
        }
        if page_batch::open(parcel)?.is_empty() {
            return match lock(filler).is_complete() {
                true => Ok(true),
                false => Err(LaneError::Refused("fewer pages than announced").into()),
            };
        }
    }
}

/// Serves missed pages until the other end of `stop` is closed.
fn serve_faults(
    filler: &Mutex<Filler>,
    wanted: impl FnOnce() -> Result<Halves, LaneError>,
    stop: &PipeReader,
) -> Result<(), PagesError> {
    let mut memories = lock(filler).userfaults(0)?;
    let mut known = lock(filler).processes();
    let (mut sender, mut receiver) = wanted()?;
    let mut queue = VecDeque::new();
    loop {
        let mut fds = vec![PollFd::new(stop.as_fd(), PollFlags::POLLIN)];
        let memory = memories.iter().map(AsFd::as_fd);
        fds.extend(memory.map(|fd| PollFd::new(fd, PollFlags::POLLIN)));
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(nix::Error::EINTR) => {}
            Err(error) => return Err(std::io::Error::from(error).into()),
        }
        if fds[0].any() == Some(true) || !read_event(filler, &mut queue) {
            return Ok(());
        }
        while let Some(missed) = queue.pop_front() {
            let Some(gap) = lock(filler).still_missing(missed)? else {
                continue;
            };
            let wanted = Wanted {
                start: gap.origin,
                bytes: gap.bytes,
            };
            wanted.encode(sender.begin());
            sender.send(Kind::Wanted, 0)?;
            let parcel = next_parcel(&mut receiver)?;
            loop {
                let filled = lock(filler).fill(parcel)?;
                match filled {
                    Filled::All => break,
                    Filled::Busy if read_event(filler, &mut queue) => {}
                    Filled::Busy | Filled::Gone => return Ok(()),
                }
            }
        }
        let filler = lock(filler);
        memories.extend(filler.userfaults(known)?);
        known = filler.processes();
    }
}

/// Handles pending userfaultfd events; pages that are missed go to `queue`.
/// Returns `false` if the process has ended.
fn read_event(filler: &Mutex<Filler>, queue: &mut VecDeque<Missed>) -> bool {
    loop {
        match lock(filler).read_event() {
            Ok(None) => return true,
            Ok(Some(FaultEvent::Done | FaultEvent::Forked)) => {}
            Ok(Some(FaultEvent::Missed(missed))) => queue.push_back(missed),
            Err(error) => {
                tracing::debug!("events of a process's memory: {error}");
                return false;
            }
        }
    }
}
