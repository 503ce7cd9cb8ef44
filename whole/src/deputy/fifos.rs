//! Home's end of the named pipes that jobs have open. No event tells that a process waits in open(2), so this looks.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::time::Duration;

use nix::poll::PollFlags;
use replica::{NodeId, Seq};
use sys::thread::lock;

use super::network;
use super::parts::Deputy;
use super::state::State;
use crate::shared::job::Channel;
use crate::shared::stream::peek;
use crate::shared::wire::{StreamId, Ticket, ToHost};
use crate::shared::{by_proc, threads};

const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Most pipes that are held for their next reader.
const HELD_MAX: usize = 1024;

/// Answers [`Question::OpenFifo`](crate::shared::wire::Question::OpenFifo).
pub(super) fn open(
    deputy: &Arc<Deputy>,
    ticket: Ticket,
    (node, reads): (NodeId, bool),
    after: Seq,
) {
    if !lock(&deputy.state).streams.reserve() {
        return deputy
            .host
            .send(&ToHost::Answer(ticket, Err(libc::ENOBUFS)));
    }
    lock(&deputy.state).streams.fifos.awaited.insert(node);
    let fail = move |deputy: &Deputy, error| {
        deputy.change(|state| {
            state.streams.connecting -= 1;
            state.streams.fifos.awaited.remove(&node);
        });
        deputy
            .host
            .send(&ToHost::Answer(ticket, Err(network::errno(error))));
    };
    let work = move |deputy: &Arc<Deputy>| match await_peer(deputy, (node, reads), after) {
        Ok(file) => relay(deputy, ticket, (node, reads), file),
        Err(error) => fail(deputy, error),
    };
    if let Err(error) = deputy.start("fifo", work) {
        fail(deputy, error);
    }
}

fn await_peer(deputy: &Deputy, (node, reads): (NodeId, bool), after: Seq) -> io::Result<File> {
    let is_left = |state: &State| state.is_lost() || !state.streams.fifos.awaited.contains(&node);
    let held = {
        let mut state = deputy.wait(|state| state.log.applied >= after || is_left(state));
        if is_left(&state) {
            return Err(rustix::io::Errno::CANCELED.into());
        }
        state.streams.fifos.held.remove(&node).filter(|_| reads)
    };
    let place = deputy.with_mirror(|mirror| mirror.open_fifo(node))?;
    let open = || {
        File::options()
            .read(reads)
            .write(!reads)
            .custom_flags(libc::O_NONBLOCK)
            .open(by_proc(&place))
    };
    let mut reader = reads.then(|| held.map_or_else(open, Ok)).transpose()?;
    let has_had_writer = |reader: &mut File| {
        let [events] = threads::poll(
            [Some((reader.as_fd(), PollFlags::POLLIN))],
            Some(Duration::ZERO),
        );
        !events.is_empty() || peek::has_writer(reader)
    };
    loop {
        let met = match reads {
            true => reader.take_if(has_had_writer).map(Ok),
            false => Some(open()).filter(|it| {
                !it.as_ref()
                    .is_err_and(|error| error.raw_os_error() == Some(libc::ENXIO))
            }),
        };
        match met {
            Some(file) => return file,
            None if is_left(&deputy.wait_within(LOOK_EVERY, is_left)) => {
                return Err(rustix::io::Errno::CANCELED.into());
            }
            None => {}
        }
    }
}

fn relay(deputy: &Arc<Deputy>, ticket: Ticket, (node, reads): (NodeId, bool), file: File) {
    let mut state = lock(&deputy.state);
    let fifos = &mut state.streams.fifos;
    fifos.awaited.remove(&node);
    let is_held = reads && fifos.held.len() < HELD_MAX;
    fifos.held.extend(
        is_held
            .then(|| file.try_clone().ok())
            .flatten()
            .map(|reader| (node, reader)),
    );
    drop(state);
    let channel = if reads {
        Channel::Input
    } else {
        Channel::Output
    };
    let answer = ToHost::Answer(ticket, Ok(None));
    let stream = network::start(
        deputy,
        StreamId::Outgoing(ticket),
        (file.into(), channel),
        true,
        &answer,
    );
    if stream.is_some_and(|stream| reads && stream.await_cut_off()) {
        // The writer is to get its EPIPE.
        lock(&deputy.state).streams.fifos.held.remove(&node);
    }
}
