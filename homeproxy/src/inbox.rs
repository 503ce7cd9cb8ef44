//! The tracer's inbox: what other threads ask of the one thread that traces.

use std::fmt;
use std::fs::File;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use cluster::grants::Answer;
use cluster::learned::Entry;
use cluster::nodes::{Offer, Terms};
use cluster::program::Executable;
use image::Image;
use node::api::job::Sharers;
use protocol::messages::control::ToHome;
use reasons::Reason;
use sys::ready::Bell;
use sys::thread::lock;

use crate::hosts::host::Host;
use crate::migration::to_home::postcopy::Arrival;
use crate::migration::to_host::precopy::Precopy;
use crate::process::deputy::Deputy;

/// Orders to the tracer that it has not taken yet.
pub(crate) struct Inbox {
    /// Wakes the tracer.
    bell: Bell,
    /// `None`: the tracer has ended. Orders are dropped, so that a caller who waits for an answer
    /// learns of it.
    orders: Mutex<Option<Vec<Order>>>,
}

/// Requests of other threads to the tracer.
#[derive(Debug)]
pub(crate) enum Order {
    /// All that a killed guest has written is in its place.
    WritesFinished { pid: i32 },
    /// The cached files are closed, so the command may end.
    FilesClosed,
    /// Check whether a guest could return home, and then drop `done`.
    Examine { pid: i32, done: Sender<()> },
    /// Interrupt the thread's system call, if `request` is still under way.
    Interrupt { tid: i32, request: u64 },
    /// Interrupts a call for an internal reason: the host makes it again.
    Free { tid: i32, request: u64 },
    /// The body has ended with this wait status: end the deputy.
    End { pid: i32, wait_status: i32 },
    /// A thread of the body has ended.
    EndThread { tid: i32 },
    /// A host has sent a message about a process.
    Said { host: Arc<Host>, message: ToHome },
    /// Another process may write a file that the process may have mapped.
    FileChanges { pid: i32, why: Reason },
    /// A call waits until the process is at home.
    Recall { pid: i32, why: Reason },
    /// Move a process, or all of the job.
    Move {
        who: Movers,
        to: Destination,
        done: Done,
    },
    /// More signals of the process stay pending at home from now on. `done` is dropped when no thread can take them any more.
    HoldSignals { pid: i32, done: Sender<()> },
    /// A deputy's thread is about to execute a `program` with this signal mask, or has failed to. `done`: its next call ends with its new mask.
    SetMask {
        tid: i32,
        program: Option<u64>,
        done: Sender<()>,
    },
    /// The image of a process that migrates home has arrived.
    Return(Box<Returned>),
    /// The post-copy of processes that run at home is over. If it has failed they have been killed.
    Arrived {
        arrival: Arc<Arrival>,
        result: Result<(), String>,
    },
    /// The pre-copy of a process that leaves home is over.
    Preceded {
        copy: Arc<Precopy>,
        result: Result<(), String>,
    },
    /// Check the calls of processes at home: a guest is about to map shared memory, or a write has failed.
    WatchCalls { done: Sender<()> },
    /// A host is lost.
    HostLost { host: Arc<Host>, reason: Reason },
    /// The core passes this on to the features.
    Feature(Request),
}

/// Requests of other threads to the features of the tracer.
#[derive(Debug)]
pub(crate) enum Request {
    /// A host has been `unheard` for so long. This is repeated while it is silent.
    HostSilent {
        host: Arc<Host>,
        unheard: std::time::Duration,
        stake: protocol::contact::Stake,
    },
    /// The node of a lost host answers again.
    NodeBack { node: u32 },
    /// What the nodes offer the job now.
    Offers(Box<Offered>),
    /// On which node does a process finish soonest?
    Best { pid: i32, done: Sender<u32> },
    /// What does the scheduler decide for a process?
    Explain { pid: i32, done: Sender<String> },
    /// A jobserver has taken tokens back.
    Tokens,
    /// A node has been prepared for an executable, unless its host has failed to start.
    Prepared { node: u32, executable: Executable },
    /// The keeper of the container on `node` has ended.
    KeeperEnded { node: u32 },
    /// Process `pid` tells the end of its task, and goes on when `done` is dropped.
    TaskEnded {
        pid: i32,
        end: node::api::task::End,
        done: Sender<()>,
    },
    /// The node daemon has given this `answer` for some moves of a batch. If they are granted, their hosts have what goes ahead.
    MovesPrepared {
        batch: u64,
        pids: Vec<i32>,
        answer: Answer,
    },
    /// A guest is about to map memory that its parent has mapped at home.
    SplitPool { worker: i32, done: Done },
    /// This call waits for a snapshot of its process.
    Snapshot { tid: i32, request: u64 },
    /// Shared pages that a host has given back wait for a snapshot of its guests.
    PagesStaged,
    /// Write a checkpoint of a process and its descendants into an empty file.
    Save {
        pid: i32,
        file: File,
        done: Sender<Taken>,
        /// If there is one, the saved processes stay stopped. A message has them killed; its end resumes them.
        kill: Option<Receiver<()>>,
    },
    /// List all processes.
    List { done: Sender<Vec<Seen>> },
    /// This host takes the place of the job's node, which is lost.
    Replacement { host: Arc<Host> },
}

/// What the nodes offer the job.
#[derive(Debug, Default)]
pub(crate) struct Offered {
    pub(crate) offers: Vec<Offer>,
    /// Names them in a claim.
    pub(crate) version: u64,
    pub(crate) terms: Terms,
    /// What earlier jobs have learned, unless the job knows that.
    pub(crate) learned: Vec<Entry>,
    /// The cores of each node that counts for `--jobs`, by its number.
    pub(crate) cores: std::collections::BTreeMap<u32, u32>,
    /// Those of the ssh hosts that are about to join.
    pub(crate) expected: u32,
}

impl Order {
    /// Whether it comes every second, and would fill the flight recorder.
    pub(crate) fn is_routine(&self) -> bool {
        matches!(
            self,
            Order::Feature(Request::List { .. } | Request::Offers(_) | Request::Tokens)
        )
    }
}

/// A process that has left its host, as the host has sent it.
pub(crate) struct Returned {
    pub(crate) pid: i32,
    /// Number of the recall that the image answers.
    pub(crate) recall: u64,
    /// Deputy of the process when it left.
    pub(crate) deputy: Arc<Deputy>,
    pub(crate) image: Image,
    pub(crate) pages: Vec<u8>,
    /// Reads the pages instead, if they are those of a snapshot on disk.
    pub(crate) stored: Option<StoredPages>,
    /// What calls have written since the image was captured, by address.
    pub(crate) patches: Vec<(u64, Vec<u8>)>,
    /// When the whole image had arrived.
    pub(crate) since: Instant,
    /// Receives whether the process runs elsewhere.
    pub(crate) answer: Sender<Result<(), Reason>>,
}

/// Fills a buffer with the memory at an address.
pub(crate) type StoredPages = Box<dyn Fn(u64, &mut [u8]) -> std::io::Result<()> + Send>;

impl fmt::Debug for Returned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (pid, bytes) = (self.pid, self.pages.len());
        write!(f, "process {pid} with {bytes} bytes of pages")
    }
}

/// The processes that are to move.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Movers {
    pub(crate) pid: i32,
    /// All processes of the job instead.
    pub(crate) all: bool,
    pub(crate) sharers: Sharers,
    /// Whether no memory goes ahead of the process.
    pub(crate) stops_at_once: bool,
}

impl Movers {
    /// Process `pid`, and those that share its memory.
    pub(crate) fn with(pid: i32) -> Movers {
        Movers {
            pid,
            all: false,
            stops_at_once: false,
            sharers: Sharers::Together,
        }
    }
}

/// Node on which a process is to run.
#[derive(Debug, Clone)]
pub(crate) enum Destination {
    Home,
    /// A host, which was ready when this was asked for.
    Host(Arc<Host>),
}

impl Destination {
    /// Whether a process with this deputy, or without one, is there.
    pub(crate) fn is_place_of(&self, deputy: Option<&Arc<Deputy>>) -> bool {
        match self {
            Destination::Home => deputy.is_none(),
            Destination::Host(host) => deputy.is_some_and(|deputy| deputy.is_at(host)),
        }
    }
}

/// Receives the outcome of a migration: pid, and why the process stays where it was.
pub(crate) type Done = Sender<(i32, Result<(), Reason>)>;

/// Outcome of [`Request::Save`].
pub(crate) struct Taken {
    /// Files that the processes write, to be flushed before the checkpoint counts; or in words why there is none.
    pub(crate) outputs: Result<Vec<File>, String>,
    /// Processes that are at home only for the checkpoint, and their hosts.
    pub(crate) guests: Vec<(i32, Arc<Host>)>,
}

/// A process as the tracer knows it.
#[derive(Clone)]
pub(crate) struct Seen {
    pub(crate) pid: i32,
    /// If its user code is elsewhere.
    pub(crate) deputy: Option<Arc<Deputy>>,
    /// Reason why the process has come home and may not leave yet.
    pub(crate) bound: Option<Reason>,
    /// Seconds until it may leave again; `None`: it has to execute another program first.
    pub(crate) rests: Option<f64>,
    /// How it shares memory with processes on other nodes, in words.
    pub(crate) sharing: Option<String>,
    /// Whether it has been too slow apart from them lately.
    pub(crate) is_tied: bool,
    /// The cores that it holds.
    pub(crate) cores: f64,
    /// The node to which the job is about to move it.
    pub(crate) better: Option<u32>,
    /// Why there are nodes where the process cannot run, if there are.
    pub(crate) refused: Option<Reason>,
    /// Whether the process is in a group-stop.
    pub(crate) is_stopped: bool,
    /// Whether the process, or its memory, is in transit.
    pub(crate) is_moving: bool,
}

impl Inbox {
    /// Waits until the tracer sees the next call of each thread at home.
    pub(crate) fn watch_calls(&self) {
        let (done, is_done) = std::sync::mpsc::channel();
        self.order(Order::WatchCalls { done });
        // Fails if the tracer has ended, and the job with it.
        let _ = is_done.recv();
    }

    pub(crate) fn new(bell: Bell) -> Inbox {
        Inbox {
            bell,
            orders: Mutex::new(Some(Vec::new())),
        }
    }

    /// Asks something of the tracer.
    pub(crate) fn order(&self, order: Order) {
        if !order.is_routine() {
            recorder::event!("order {order:?}");
        }
        if let Some(orders) = lock(&self.orders).as_mut() {
            orders.push(order);
        }
        self.bell.ring();
    }

    /// Has the tracer poll its features.
    pub(crate) fn wake(&self) {
        self.bell.ring();
    }

    /// Asks something of a feature of the tracer.
    pub(crate) fn request(&self, request: Request) {
        self.order(Order::Feature(request));
    }

    /// Returns all orders, the oldest first.
    pub(crate) fn take(&self) -> Vec<Order> {
        let mut orders = lock(&self.orders);
        orders.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Waits for orders and for changes of traced processes, but no longer than `until`.
    pub(crate) fn wait(&self, until: Option<Instant>) {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        self.bell.wait(left);
    }

    /// Ends the inbox with the tracer.
    pub(crate) fn close(&self) {
        // Dropped outside of the lock: a thread that waits for an answer may ask again at once.
        let left = lock(&self.orders).take();
        drop(left);
    }
}
