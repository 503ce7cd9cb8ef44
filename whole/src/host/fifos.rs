//! Connects the named pipes of jobs with the processes at home that have the other end.
//!
//! The kernel opens such a pipe by itself. But it may not remember the name, so each open begins with a lookup, and
//! `/proc` tells what the caller is doing. While jobs read a pipe, home's writers are relayed to it. While they only
//! write it, their bytes go to home's readers.

use std::fs::File;
use std::io;
use std::sync::mpsc::{self, RecvTimeoutError, TryRecvError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use replica::NodeId;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use sys::thread::lock;

use super::files::Files;
use super::network::Network;
use super::processes::Processes;
use super::questions::Questions;
use crate::shared::error;
use crate::shared::job::Channel;
use crate::shared::stream::{Stream, peek};
use crate::shared::wire::{Question, StreamId, ToHome};
use crate::shared::{by_proc, threads};

/// The shortest pause between two searches for open pipes, and the pause as a multiple of a search's time.
const SEARCH_EVERY: Duration = Duration::from_millis(20);
const SEARCH_PART: u32 = 50;
/// How long a thread is given to fall asleep in its call, in steps.
const STEP: Duration = Duration::from_micros(200);
const STEPS_MAX: usize = 5000;
/// What `/proc` shows in place of a call meanwhile.
const RUNNING: &str = "running";
/// The flags of this process's own ends.
const UNSHARED: OFlags = OFlags::NONBLOCK.union(OFlags::CLOEXEC);

/// The way to the thread that follows the pipes.
pub(super) struct Fifos {
    events: mpsc::Sender<Event>,
    arrivals: Arrivals,
    processes: Arc<Processes>,
}

/// The openers that the follower has not seen yet. While this is locked, no other thread can begin to open a pipe.
type Arrivals = Arc<Mutex<Vec<(NodeId, Opener)>>>;

pub(super) struct Events(mpsc::Receiver<Event>, Arrivals);

enum Event {
    Arrival,
    /// Asks for a search, and is dropped after it.
    Search(#[expect(dead_code, reason = "its end is the answer")] mpsc::Sender<()>),
}

/// A thread in open(2).
#[derive(Clone)]
struct Opener {
    thread: i32,
    call: String,
    reads: bool,
}

#[derive(Default)]
struct Fifo {
    openers: Vec<Opener>,
    /// Whether a descriptor reads it. `None`: there is none.
    is_read: Option<bool>,
    bridge: Option<Bridge>,
}

/// The relay of a pipe that jobs read, or else write.
struct Bridge {
    reads: bool,
    /// Whether home has been told that they do so no more.
    is_left: bool,
    stage: Stage,
}

enum Stage {
    /// Home waits for a process with the other end.
    Asked(mpsc::Receiver<Result<Stage, i32>>),
    /// The file is a writer of our own. It keeps the stream from ending between two writers of a job.
    Made(Arc<Stream>, Option<File>),
    Ended,
    /// Home cannot open the pipe, so it serves the container alone.
    Refused,
}

struct Follower {
    files: Arc<Files>,
    questions: Arc<Questions>,
    network: Arc<Network>,
    arrivals: Arrivals,
    open: HashMap<NodeId, Fifo>,
}

/// Returns whether the `call`, a line of proc_pid_syscall(5), opens a file for reading. `None`: it opens none.
fn opens_for_reading(call: &str) -> Option<bool> {
    let mut words = call.split(' ');
    let flags = match words.next()?.parse().ok()? {
        libc::SYS_open => words.nth(1)?,
        libc::SYS_openat => words.nth(2)?,
        libc::SYS_creat => return Some(false),
        _ => return None,
    };
    let flags = u64::from_str_radix(flags.strip_prefix("0x")?, 16).ok()? as i32;
    (flags & (libc::O_PATH | libc::O_DIRECTORY | libc::O_EXCL) == 0)
        .then_some(flags & libc::O_ACCMODE != libc::O_WRONLY)
}

impl Opener {
    fn may_wait(&self, processes: &Processes) -> bool {
        processes
            .call(self.thread)
            .is_some_and(|call| call == self.call || call == RUNNING)
    }
}

impl Fifos {
    /// Returns the way, and the events for [`follow`].
    pub(super) fn new(processes: &Arc<Processes>) -> (Fifos, Events) {
        let ((events, inbox), processes) = (mpsc::channel(), Arc::clone(processes));
        let arrivals = Arrivals::default();
        let taken = Events(inbox, Arc::clone(&arrivals));
        (
            Fifos {
                events,
                arrivals,
                processes,
            },
            taken,
        )
    }

    /// Call it while a `thread` waits for the lookup of a named pipe.
    pub(super) fn note_lookup(&self, id: NodeId, thread: i32) {
        let calls = std::iter::repeat_with(|| self.processes.call(thread)).take(STEPS_MAX);
        let is_asleep = |call: &String| {
            call != RUNNING || {
                std::thread::sleep(STEP);
                false
            }
        };
        if let Some(call) = calls.map_while(|call| call).find(is_asleep)
            && let Some(reads) = opens_for_reading(&call)
        {
            lock(&self.arrivals).push((
                id,
                Opener {
                    thread,
                    call,
                    reads,
                },
            ));
            // The thread lasts as long as this process.
            let _ = self.events.send(Event::Arrival);
        }
    }

    /// Has home close the pipes that no process has open any more.
    pub(super) fn catch_up(&self) {
        let (sender, done) = mpsc::channel();
        let _ = self
            .events
            .send(Event::Search(sender))
            .map(|()| done.recv());
    }
}

/// Starts the thread that follows the pipes.
pub(super) fn follow(
    events: Events,
    files: &Arc<Files>,
    questions: &Arc<Questions>,
    network: &Arc<Network>,
) -> io::Result<()> {
    let follower = Follower {
        files: Arc::clone(files),
        questions: Arc::clone(questions),
        network: Arc::clone(network),
        arrivals: events.1,
        open: HashMap::default(),
    };
    threads::spawn("fifos", move || follower.run(&events.0))
}

impl Follower {
    fn run(mut self, inbox: &mpsc::Receiver<Event>) {
        let mut next_search = Instant::now();
        loop {
            let event = match self.open.is_empty() {
                true => inbox.recv().map_err(RecvTimeoutError::from),
                false => inbox.recv_timeout(next_search.saturating_duration_since(Instant::now())),
            };
            for (id, opener) in std::mem::take(&mut *lock(&self.arrivals)) {
                let openers = &mut self.open.entry(id).or_default().openers;
                openers.retain(|other| other.thread != opener.thread);
                openers.push(opener);
            }
            match &event {
                Err(RecvTimeoutError::Disconnected) => return,
                Ok(Event::Arrival) => {}
                _ if self.open.is_empty() => {}
                _ => {
                    let began = Instant::now();
                    self.search();
                    next_search = Instant::now() + SEARCH_EVERY.max(SEARCH_PART * began.elapsed());
                }
            }
            let mut open = std::mem::take(&mut self.open);
            open.retain(|id, fifo| self.steer(*id, fifo));
            self.open = open;
        }
    }

    fn search(&mut self) {
        // In this order, because an opener gets a descriptor.
        (self.open.values_mut()).for_each(|fifo| {
            fifo.openers
                .retain(|opener| opener.may_wait(&self.files.processes))
        });
        let found = self.files.processes.fifos();
        (self.open.iter_mut()).for_each(|(id, fifo)| fifo.is_read = found.get(id).copied());
    }

    /// Gives a pipe the bridge that it needs. Returns whether it is still in use.
    fn steer(&self, id: NodeId, fifo: &mut Fifo) -> bool {
        let wanted = fifo
            .openers
            .iter()
            .map(|opener| opener.reads)
            .chain(fifo.is_read)
            .max();
        if let Some(bridge) = &mut fifo.bridge {
            if let Stage::Asked(answer) = &bridge.stage {
                match answer.try_recv() {
                    // Home may have answered before it has heard that the pipe is left.
                    Ok(Ok(stage)) => {
                        bridge.is_left &= !bridge.reads;
                        bridge.stage = stage;
                    }
                    Ok(Err(libc::ECANCELED)) => bridge.stage = Stage::Ended,
                    Ok(Err(_)) | Err(TryRecvError::Disconnected) => bridge.stage = Stage::Refused,
                    Err(TryRecvError::Empty) => {}
                }
            }
            if wanted != Some(bridge.reads) && !bridge.is_left {
                self.leave(id, bridge);
            }
            match &mut bridge.stage {
                Stage::Asked(_) => {}
                Stage::Made(stream, writer) => {
                    drop(writer.take_if(|_| bridge.is_left));
                    if stream.has_ended() {
                        // Its processes may be gone, too, which the next search shows.
                        bridge.stage = Stage::Ended;
                    }
                }
                Stage::Refused if !bridge.is_left => {}
                Stage::Ended | Stage::Refused => fifo.bridge = None,
            }
        }
        if fifo.bridge.is_none() {
            fifo.bridge = wanted.map(|reads| self.ask(id, reads, fifo.openers.clone()));
        }
        fifo.bridge.is_some()
    }

    /// Ends a `bridge`, unless a thread is about to open its pipe: that would take the end for the one of home's writer.
    fn leave(&self, id: NodeId, bridge: &mut Bridge) {
        let arrivals = lock(&self.arrivals);
        if arrivals.iter().all(|(other, _)| *other != id) {
            if let (Stage::Made(stream, _), true) = (&bridge.stage, bridge.reads) {
                stream.conclude();
                stream.hang_up();
            }
            bridge.is_left = true;
            self.files.home.send(&ToHome::LeaveFifo(id));
        }
    }

    fn ask(&self, id: NodeId, reads: bool, openers: Vec<Opener>) -> Bridge {
        let (files, network) = (Arc::clone(&self.files), Arc::clone(&self.network));
        let question = Question::OpenFifo {
            node: id,
            reads,
            after: files.barrier(),
        };
        let answer = self.questions.ask(question, move |ticket, answer| {
            answer?;
            let mut end = Err(error(libc::ENXIO));
            for _ in 0..STEPS_MAX {
                let may_come = openers
                    .iter()
                    .any(|opener| opener.may_wait(&files.processes));
                end = open_other_end(&files, id, reads);
                if !may_come
                    || !end
                        .as_ref()
                        .is_err_and(|error| error.raw_os_error() == Some(libc::ENXIO))
                {
                    break;
                }
                std::thread::sleep(STEP);
            }
            let open_writer =
                |end| rustix::fs::open(by_proc(end), OFlags::WRONLY | UNSHARED, Mode::empty()).ok();
            let writer = end
                .as_ref()
                .ok()
                .filter(|_| !reads)
                .and_then(open_writer)
                .map(File::from);
            let channel = if reads {
                Channel::Input
            } else {
                Channel::Output
            };
            let stream = network.connections.start(
                StreamId::Outgoing(ticket),
                end.map(Into::into),
                channel,
                true,
            );
            Ok(stream.map_or(Stage::Ended, |stream| Stage::Made(stream, writer)))
        });
        Bridge {
            reads,
            is_left: false,
            stage: Stage::Asked(answer),
        }
    }
}

/// Opens a pipe that a job `reads`, or else writes. `ENXIO`: the job does not have it open.
fn open_other_end(files: &Files, id: NodeId, reads: bool) -> io::Result<File> {
    let path = lock(&files.state).replica.path(id);
    let (flags, resolve) = (
        OFlags::PATH | OFlags::CLOEXEC,
        ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS,
    );
    let place = rustix::fs::openat2(files.kernel.root()?, path, flags, Mode::empty(), resolve)?;
    let found = files
        .kernel
        .identify(place)?
        .filter(|found| found.id == id)
        .ok_or(error(libc::ESTALE))?;
    let access = if reads {
        OFlags::WRONLY
    } else {
        OFlags::RDONLY
    };
    let end = File::from(rustix::fs::open(
        by_proc(&found.file),
        access | UNSHARED,
        Mode::empty(),
    )?);
    match !reads && !peek::has_writer(&end) {
        true => Err(error(libc::ENXIO)),
        false => Ok(end),
    }
}

#[test]
fn the_flags_of_an_open_are_read_from_its_line() {
    let cases = [
        ("257 0xffffff9c 0x55aa 0x0 0x0", Some(true)),
        ("257 0xffffff9c 0x55aa 0x241 0x1b6", Some(false)),
        ("2 0x55aa 0x802 0x0", Some(true)),
        ("257 0xffffff9c 0x55aa 0x200000 0x0", None),
        ("262 0xffffff9c 0x55aa 0x0 0x0", None),
        ("-1 0x7ffc 0x7f00", None),
    ];
    for (call, expected) in cases {
        assert_eq!(opens_for_reading(call), expected, "{call}");
    }
}
