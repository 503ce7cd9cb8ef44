//! Post-copy to home: pages that follow a process after it has resumed at home.
//!
//! Its body stays stopped on the host and offers two lanes for the pages. When all have arrived the
//! body is ended. If they are lost the process is killed: there is no other copy.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use image::postcopy::fault_handler::Filler;
use paging::{Halves, PagesError};
use protocol::messages::pages::{Opening, Which};
use protocol::{Kind, LaneError};
use sys::thread::{SMALL_STACK_BYTES, lock};

use crate::hosts::host::Host;
use crate::hosts::open_lanes::Open;
use crate::hosts::timeout;
use crate::user_message;

/// Longest time until a host opens the lanes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

/// Pages that a host is going to offer for a process that it sends.
pub(crate) struct Offer {
    /// Number with which the lanes are opened.
    pub(crate) number: u64,
    offers: Arc<Offers>,
    all: Mutex<Receiver<Halves>>,
    wanted: Mutex<Receiver<Halves>>,
    /// Has both closed when the host is lost. Without that they would wait for it to connect again.
    _open: Arc<Mutex<Vec<Open>>>,
}

impl Offer {
    /// Returns the lane on which all pages arrive, in order; waits until it is opened.
    pub(crate) fn all(&self) -> Result<Halves, LaneError> {
        opened(&lock(&self.all))
    }

    /// Returns the lane for pages that the process misses; waits until it is opened.
    pub(crate) fn wanted(&self) -> Result<Halves, LaneError> {
        opened(&lock(&self.wanted))
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        lock(&self.offers).remove(&self.number);
    }
}

fn opened(lane: &Receiver<Halves>) -> Result<Halves, LaneError> {
    let lane = timeout::within(OPEN_TIMEOUT, |left| lane.recv_timeout(left).ok());
    lane.ok_or(LaneError::Refused(
        "the host has not started the page transfer",
    ))
}

/// Offers whose lanes may still be opened, by number.
type Offers = Mutex<HashMap<u64, Awaited>>;

/// Receivers of an offer's lanes.
#[derive(Clone)]
struct Awaited {
    host: Arc<Host>,
    all: SyncSender<Halves>,
    wanted: SyncSender<Halves>,
    open: Arc<Mutex<Vec<Open>>>,
}

/// One process that misses pages, and the children that it has forked since.
pub(crate) struct Arrival {
    number: u64,
    /// The processes that still miss pages.
    pids: Mutex<HashSet<i32>>,
}

impl fmt::Debug for Arrival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "arrival {}", self.number)
    }
}

impl Arrival {
    /// A child of one of them, which has not run yet.
    pub(crate) fn born(&self, pid: i32) {
        lock(&self.pids).insert(pid);
    }

    /// Forgets process `pid`, which has ended, or executed a program.
    pub(crate) fn forget(&self, pid: i32) {
        lock(&self.pids).remove(&pid);
    }
}

/// Post-copy transfers to this home.
pub(crate) struct Arrivals {
    /// Serves pages that come later, if this node can.
    pub(crate) userfaults: Option<Arc<File>>,
    numbers: AtomicU64,
    offers: Arc<Offers>,
}

impl Arrivals {
    /// None so far; whether there may be any.
    pub(crate) fn new(post_copy: bool) -> Arrivals {
        let device = sys::userfault::device().ok().filter(|_| post_copy);
        Arrivals {
            userfaults: device.filter(sys::userfault::tells_forks).map(Arc::new),
            numbers: 0.into(),
            offers: Arc::default(),
        }
    }

    /// Whether pages may follow a process that comes home now.
    pub(crate) fn are_possible(&self) -> bool {
        self.userfaults.is_some() && node::resources::cpu_quota::allows_post_copy()
    }

    /// Whether `host` has the only copy of pages of a process that has left it, or is about to.
    pub(crate) fn expect_pages_of(&self, host: &Arc<Host>) -> bool {
        lock(&self.offers)
            .values()
            .any(|offer| Arc::ptr_eq(&offer.host, host))
    }

    /// Announces that `host` may offer pages.
    pub(crate) fn announce(&self, host: &Arc<Host>) -> Offer {
        let number = self.numbers.fetch_add(1, Ordering::SeqCst) + 1;
        // One lane each: what a host opens beside is closed.
        let (all, all_opened) = mpsc::sync_channel(1);
        let (wanted, wanted_opened) = mpsc::sync_channel(1);
        let open = Arc::default();
        let awaited = Awaited {
            host: Arc::clone(host),
            all,
            wanted,
            open: Arc::clone(&open),
        };
        lock(&self.offers).insert(number, awaited);
        Offer {
            number,
            offers: Arc::clone(&self.offers),
            all: Mutex::new(all_opened),
            wanted: Mutex::new(wanted_opened),
            _open: open,
        }
    }

    /// A host has opened a lane with pages.
    pub(crate) fn offered(&self, host: &Arc<Host>, opening: Opening, lane: Halves, open: Open) {
        let awaited = lock(&self.offers).get(&{ opening.departure }).cloned();
        let Some(awaited) = awaited.filter(|awaited| Arc::ptr_eq(&awaited.host, host)) else {
            let pid = opening.pid;
            return tracing::debug!("pages of process {pid}, for which nobody waits");
        };
        let to = match opening.which {
            Which::Offered => &awaited.all,
            _ => &awaited.wanted,
        };
        // Fails if it is over already, too.
        if to.try_send(lane).is_ok() {
            lock(&awaited.open).push(open);
        }
    }
}

/// Starts to receive the pages of process `pid`, which has been restored but does not run yet,
/// through `offer`. `done` is called with the outcome.
pub(crate) fn expect(
    pid: i32,
    offer: Arc<Offer>,
    filler: Filler,
    done: impl Fn(Arc<Arrival>, Result<(), String>) + Clone + Send + 'static,
) -> Arc<Arrival> {
    recorder::event!("post-copy {pid}");
    let arrival = Arc::new(Arrival {
        number: offer.number,
        pids: Mutex::new(HashSet::from([pid])),
    });
    let filler = Arc::new(Mutex::new(filler));
    let (finish, of) = (done.clone(), Arc::clone(&arrival));
    // Lives until it is clear that the process has its memory, or is killed.
    let last = Arc::clone(&filler);
    let started = sys::thread::spawn("postcopy-in", SMALL_STACK_BYTES, move || {
        let result = match bring(&offer, &filler) {
            Ok(()) => {
                // Close the userfaultfd first, so that an observer no longer sees the memory as
                // watched.
                drop(filler);
                return finish(of, Ok(()));
            }
            Err(error) => kill_all(&of, error.to_string()),
        };
        finish(of, result);
        drop(filler);
    });
    if let Err(error) = started {
        let result = kill_all(&arrival, format!("no thread: {error}"));
        done(Arc::clone(&arrival), result);
    }
    drop(last);
    arrival
}

fn bring(offer: &Arc<Offer>, filler: &Arc<Mutex<Filler>>) -> Result<(), PagesError> {
    protocol::fault_injection::point("pages-home")?;
    let (mut sender, mut receiver) = offer.all()?;
    let wanted = Arc::clone(offer);
    if paging::take(filler, &mut receiver, move || wanted.wanted())? {
        sender.begin();
        sender.send(Kind::Complete, 0)?;
    }
    // Otherwise the process has ended, and the host sees its lane end.
    Ok(())
}

/// Kills all processes of `arrival`, since their memory is lost. Called before the filler is
/// dropped: the tracer may wait for one of their pages itself.
fn kill_all(arrival: &Arrival, why: String) -> Result<(), String> {
    let pids = lock(&arrival.pids);
    for pid in pids.iter() {
        let text = format!("process {pid} ends: its memory has not arrived at home: {why}");
        user_message::kill_because(*pid, &text);
    }
    tracing::debug!("{arrival:?}: {why}, lost {pids:?}");
    Err(why)
}
