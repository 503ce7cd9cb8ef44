//! The three threads behind a host's [delegations](crate::delegations): one receives updates, one flushes what no
//! request has taken along, and one prefetches content.

use std::io;
use std::sync::{Arc, mpsc};

use protocol::messages::batch;
use protocol::{Kind, LaneError};
use sys::thread::spawn;
use vfs::client::Source;

use crate::background::STACK_BYTES;
use crate::inbox::Order;
use crate::supervisor::Supervisor;

/// Most batches whose prefetches wait. Further ones are dropped, which only costs time.
const PREFETCHES_MAX: usize = 1024;

pub(crate) fn start(supervisor: &Arc<Supervisor>) -> io::Result<()> {
    let (prefetches, waiting) = mpsc::sync_channel(PREFETCHES_MAX);
    let own = Arc::clone(supervisor);
    spawn("file-updates", STACK_BYTES, move || {
        let Err(error) = receive(&own, &prefetches);
        tracing::debug!("lane for files: {error}");
        // Without recalls no guest may go on.
        own.home.set_lost();
        own.inbox.send(Order::Over);
    })?;
    let own = Arc::clone(supervisor);
    spawn("file-flusher", STACK_BYTES, move || keep_flushing(&own))?;
    let own = Arc::clone(supervisor);
    spawn("file-prefetch", STACK_BYTES, move || {
        waiting.iter().for_each(|wanted| prefetch(&own, wanted))
    })?;
    Ok(())
}

fn receive(
    supervisor: &Supervisor,
    prefetches: &mpsc::SyncSender<Vec<Source>>,
) -> Result<std::convert::Infallible, LaneError> {
    let (mut sender, mut receiver) = supervisor.home.lane()?.split()?;
    sender.send(Kind::Log, 0)?;
    supervisor.files.delegations.connect(sender);
    let mut updates = Vec::new();
    loop {
        let frame = receiver.recv()?;
        updates.append(&mut batch::decode(frame.payload)?);
        if frame.request != 0 {
            let (files, batch) = (&supervisor.files, std::mem::take(&mut updates));
            let keep = |file| files.contents.keep(file);
            let wanted = files.delegations.apply(frame.request, batch, keep);
            if !wanted.is_empty() {
                let _ = prefetches.try_send(wanted);
            }
        }
    }
}

fn keep_flushing(supervisor: &Supervisor) {
    let delegations = &supervisor.files.delegations;
    loop {
        let due = delegations.await_alarm();
        if let Some(backlog) = due {
            supervisor.files.catch_up(backlog);
        }
        delegations.flush();
        if due.is_some() {
            delegations.disarm();
        }
    }
}

fn prefetch(supervisor: &Supervisor, wanted: Vec<Source>) {
    let delegations = &supervisor.files.delegations;
    for source in wanted {
        match supervisor.files.contents.read(&source, 0..source.size) {
            Some(content) => delegations.with(|client| client.supply(source.id, 0, content)),
            None => delegations.with(|client| client.prefetch(&source)),
        }
    }
    delegations.flush();
}
