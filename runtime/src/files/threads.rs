//! The three threads behind a host's [delegations](super::delegations): one receives updates, one flushes what no
//! request has taken along, and one prefetches and stores content.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use protocol::messages::batch;
use protocol::{Kind, LaneError};
use sys::thread::spawn;
use vfs::Client;
use vfs::client::Chores;

use crate::background::STACK_BYTES;
use crate::forwarding::round_trip;
use crate::supervisor::Supervisor;
use crate::tracer::inbox::Order;

/// Time after which home learns what a guest has done, besides one RTT. Most files are closed again by then.
const FLUSH_AFTER: Duration = Duration::from_millis(5);
/// Most batches whose chores wait. Further ones are dropped, which only costs time.
const CHORES_MAX: usize = 1024;
/// Longest time for storing content after the job has ended.
const FINISH_WITHIN: Duration = Duration::from_secs(2);

enum Task {
    Chores(Chores),
    /// Drops the sender when all earlier tasks are done.
    Finish(mpsc::Sender<()>),
}

/// The threads that run.
pub(crate) struct Running(mpsc::SyncSender<Task>);

impl Running {
    /// Waits until the content that has arrived is stored.
    pub(crate) fn finish(self) {
        let (done, is_done) = mpsc::channel();
        if self.0.try_send(Task::Finish(done)).is_ok() {
            let _ = is_done.recv_timeout(FINISH_WITHIN);
        }
    }
}

pub(crate) fn start(supervisor: &Arc<Supervisor>) -> io::Result<Running> {
    let (tasks, waiting) = mpsc::sync_channel(CHORES_MAX);
    let (own, queue) = (Arc::clone(supervisor), tasks.clone());
    spawn("file-updates", STACK_BYTES, move || {
        let Err(error) = receive(&own, &queue);
        tracing::debug!("lane for files: {error}");
        // Without recalls no guest may go on.
        own.home.set_lost();
        own.inbox.send(Order::Over);
    })?;
    let own = Arc::clone(supervisor);
    spawn("file-flusher", STACK_BYTES, move || keep_flushing(&own))?;
    let own = Arc::clone(supervisor);
    spawn("file-contents", STACK_BYTES, move || {
        for task in waiting {
            match task {
                Task::Chores(chores) => do_chores(&own, chores),
                Task::Finish(done) => drop(done),
            }
        }
    })?;
    Ok(Running(tasks))
}

fn receive(
    supervisor: &Supervisor,
    tasks: &mpsc::SyncSender<Task>,
) -> Result<std::convert::Infallible, LaneError> {
    let (mut sender, mut receiver) = supervisor.home.lane()?.split()?;
    sender.send(Kind::Log, 0)?;
    supervisor.delegations.connect(sender);
    let mut updates = Vec::new();
    loop {
        let frame = receiver.recv()?;
        updates.append(&mut batch::decode(frame.payload)?);
        if frame.request != 0 {
            let chores = supervisor
                .delegations
                .apply(frame.request, std::mem::take(&mut updates));
            if !chores.wanted.is_empty()
                || !chores.arrived.is_empty() && supervisor.contents.has_store()
            {
                let _ = tasks.try_send(Task::Chores(chores));
            }
        }
    }
}

fn keep_flushing(supervisor: &Supervisor) {
    let delegations = &supervisor.delegations;
    loop {
        let is_tick = delegations.await_alarm(FLUSH_AFTER + round_trip::time());
        let mut lagging = if is_tick {
            delegations.with(Client::lagging)
        } else {
            Vec::new()
        };
        if !lagging.is_empty() {
            lagging.sort_unstable();
            supervisor.catch_up(&lagging);
        }
        delegations.flush();
        if is_tick {
            delegations.disarm();
        }
    }
}

fn do_chores(
    Supervisor {
        delegations,
        contents,
        ..
    }: &Supervisor,
    chores: Chores,
) {
    for source in chores.wanted {
        match contents.read(&source, 0..source.size) {
            Some(content) => delegations.with(|client| client.supply(source.id, 0, content)),
            None => delegations.with(|client| client.prefetch(&source)),
        }
    }
    delegations.flush();
    for pieces in chores.arrived {
        contents.store_pieces(&pieces);
    }
}
