//! The thread that sends the log home. An entry waits for a moment, unless somebody waits for it: most temporary files never cross.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, atomic::Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::ensure;
use foldhash::{HashMap, HashSet};
use protocol::{Kind, Sender};
use replica::{Change, NodeId, Seq, Step};
use sys::thread::lock;

use super::files::{Files, State};
use super::services::Services;
use crate::shared::threads;
use crate::shared::untold::NAMED_MAX;
use crate::shared::wire::{self, Batch, Progress, ToHome};

/// An entry is sent after one to two of these.
const TICK: Duration = Duration::from_millis(400);
const BATCH_BYTES: u64 = 256 << 10;
const AWAY: &str = "home has gone away";

struct Upload {
    files: Arc<Files>,
    services: Arc<Services>,
    lane: Sender,
    /// See [`State::returns`]. The thread ends when home goes away.
    returns: u64,
    next_tick: Instant,
    /// The log's head at the last tick, and at the one before.
    young: Seq,
    ripe: Seq,
    /// The time that calls had waited at the last tick, and what home has been told.
    waited: Duration,
    progress: Progress,
    /// The descriptors that the last search has found writing, by the inode numbers of their files.
    writers: HashMap<u64, PathBuf>,
}

/// Starts the thread. It calls `give_up` if the log cannot be sent.
pub(crate) fn start(
    services: &Arc<Services>,
    lane: Sender,
    give_up: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let upload = Upload {
        files: Arc::clone(&services.files),
        services: Arc::clone(services),
        lane,
        returns: lock(&services.files.state).returns,
        next_tick: Instant::now(),
        young: 0,
        ripe: 0,
        waited: Duration::ZERO,
        progress: Progress::default(),
        writers: HashMap::default(),
    };
    threads::spawn("upload", move || {
        let Err(error) = upload.run();
        tracing::debug!("send the changes of files home: {error:#}");
        give_up();
    })
}

impl Upload {
    fn is_over(&self, state: &State) -> bool {
        state.replica.is_alone() || state.returns != self.returns
    }

    fn run(mut self) -> anyhow::Result<std::convert::Infallible> {
        let files = Arc::clone(&self.files);
        loop {
            let is_awake = |state: &State| {
                state.is_busy
                    || self.is_over(state)
                    || state.replica.head() > state.replica.sent()
                    || self.progress != Progress::default()
            };
            drop(files.state.wait(&files.upload_due, is_awake));
            let is_due = |state: &State| state.wanted.max(self.ripe) > state.replica.sent();
            drop(files.state.wait_within(
                &files.upload_due,
                self.next_tick.saturating_duration_since(Instant::now()),
                is_due,
            ));
            self.tick();
            self.send()?;
        }
    }

    /// Ages the log and reports to home, if that is due.
    fn tick(&mut self) {
        if Instant::now() < self.next_tick {
            return;
        }
        self.next_tick = Instant::now() + TICK;
        let state = lock(&self.files.state);
        let overdue = self.ripe.max(state.wanted);
        self.ripe = std::mem::replace(&mut self.young, state.replica.head());
        // Counting takes time, and matters only if somebody waits.
        let unsent_bytes = if state.wanted > state.replica.sent() {
            state.replica.unsent_bytes()
        } else {
            0
        };
        // Home names them if this host is lost.
        let has_backlog = overdue > state.replica.sent();
        let unsent = has_backlog.then(|| {
            let mut files = state.replica.unsent_files();
            let named = files.by_ref().take(NAMED_MAX);
            let named = Vec::from_iter(named.map(|(seq, id)| (seq, state.replica.path(id).into())));
            let count = named.len() + files.count();
            ToHome::Unsent(named, count as u64)
        });
        drop(state);
        if let Some(unsent) = unsent.filter(|_| self.files.home.queued_bytes() == 0) {
            self.files.home.send(&unsent);
        }
        self.services.opens.report_now_and_then();
        self.files.report_exits();
        let waited = self.files.waits().0;
        let is_waiting = waited - std::mem::replace(&mut self.waited, waited) > TICK / 2;
        let progress = Progress {
            is_waiting,
            unsent_bytes,
        };
        if std::mem::replace(&mut self.progress, progress) != progress {
            self.files.home.send(&ToHome::Progress(progress));
        }
    }

    /// Sends all entries that are due.
    fn send(&mut self) -> anyhow::Result<()> {
        let files = Arc::clone(&self.files);
        let state = lock(&files.state);
        ensure!(!self.is_over(&state), AWAY);
        let until = state.wanted.max(self.ripe);
        if until <= state.replica.sent() && !state.replica.has_unfinished() {
            return Ok(());
        }
        // What a daemon holds open is finished when no job runs: it may never close it.
        let undecided = (state.jobs > 0).then(|| state.replica.undecided(until));
        drop(state);
        let open = undecided.map_or(Some(HashSet::default()), |files| self.find_open(&files));
        while self.send_batch(until, open.as_ref())? < until {
            self.tick();
        }
        Ok(())
    }

    /// Returns the inode numbers of the files that are open for writing. `None`: all of these `files` count as open.
    fn find_open(&mut self, files: &[(NodeId, u64)]) -> Option<HashSet<u64>> {
        let (processes, terminator) = (&self.files.processes, &self.services.terminator);
        let has_writer = |ino| {
            self.writers
                .get(&ino)
                .is_some_and(|link| processes.still_writes(link, ino))
        };
        // Only a search of all descriptors can show that a file is closed.
        if files
            .iter()
            .all(|(id, ino)| has_writer(*ino) || has_writer(id.0))
        {
            return None;
        }
        let maps_none = || !self.files.mappings.are_used.load(SeqCst);
        // Again afterwards: a program may map a file and close it meanwhile.
        let quick = maps_none().then(|| processes.descriptors(None));
        let open = (quick.filter(|_| maps_none())).unwrap_or_else(|| processes.open_files(None));
        self.writers = open.writers;
        // A file that is closed because its writer is killed must not be finished.
        (!terminator.is_killing() && !processes.are_dying()).then_some(open.written)
    }

    /// Returns the entry that has been reached. Without a set of the `open` files all count as open.
    fn send_batch(&mut self, until: Seq, open: Option<&HashSet<u64>>) -> anyhow::Result<Seq> {
        // Only a running job has requests that a full link would delay.
        let mut state = self.files.state.wait(&self.files.upload_due, |state| {
            state.window.has_room() || state.jobs == 0 || self.is_over(state)
        });
        ensure!(!self.is_over(&state), AWAY);
        let before = state.replica.sent();
        // The kernel shows the id until it has asked for the attributes.
        let batch = state.replica.take(until, BATCH_BYTES, |id, ino| {
            open.is_none_or(|open| open.contains(&id.0) || open.contains(&ino))
        });
        if batch.steps.is_empty() && batch.reached == before {
            return Ok(before);
        }
        let (mut bytes, mut steps, mut last) = (0, Vec::new(), Vec::new());
        for step in batch.steps {
            let authors = step.subject().map(|id| state.replica.authors(id));
            if let Some(authors) = authors.filter(|authors| *authors != last) {
                last.clone_from(&authors);
                steps.push((Step::Change(Change::By(authors)), None));
            }
            let spool = if let Step::Write { spool, .. } = &step {
                state.spools.get(spool).cloned()
            } else {
                None
            };
            bytes += step.bytes();
            steps.push((step, spool));
        }
        let sent = state.window.begin(bytes, crate::shared::clock::elapsed());
        state.batches.push_back(sent);
        drop(state);
        let changes = steps.into_iter().map(|(step, spool)| match step {
            Step::Change(change) => Ok(change),
            Step::Restore {
                file,
                version,
                range,
            } => {
                let mut data = vec![0; (range.end - range.start) as usize];
                let missing = self.files.chunks.read(&version, range.start, &mut data);
                Ok(match missing.is_empty() {
                    true => Change::Write {
                        file,
                        offset: range.start,
                        is_append: false,
                        data: data.into(),
                    },
                    false => Change::Incomplete(file.node),
                })
            }
            Step::Write {
                file,
                range,
                is_append,
                ..
            } => {
                let mut data = vec![0; (range.end - range.start) as usize];
                spool
                    .ok_or(io::ErrorKind::NotFound)?
                    .read(&mut data, range.start)?;
                Ok(Change::Write {
                    file,
                    offset: range.start,
                    is_append,
                    data: data.into(),
                })
            }
        });
        let batch = Batch {
            changes: changes.collect::<io::Result<_>>()?,
            reached: batch.reached,
        };
        self.files.actors.forget_threads();
        wire::encode(&batch, self.lane.begin());
        self.lane.send_packed(Kind::Whole, 0)?;
        Ok(batch.reached)
    }
}
