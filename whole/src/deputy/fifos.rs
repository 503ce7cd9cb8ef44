//! Home's end of the named pipes that jobs have open. No event tells that a process waits in open(2), so this looks.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use replica::{NodeId, Seq};
use sys::thread::lock;

use super::network;
use super::parts::Deputy;
use super::state::State;
use crate::shared::job::Channel;
use crate::shared::stream::Stream;
use crate::shared::wire::{StreamId, Ticket, ToHost};

const LOOK_EVERY: Duration = Duration::from_millis(10);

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
    lock(&deputy.state).streams.fifos.used.insert(node);
    let fail = move |deputy: &Deputy, error| {
        deputy.change(|state| {
            state.streams.connecting -= 1;
            state.streams.fifos.leave(node);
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
    let is_left = |state: &State| state.is_lost() || !state.streams.fifos.used.contains(&node);
    if !is_left(&deputy.wait(|state| state.log.applied >= after || is_left(state))) {
        let pipe = deputy.with_mirror(|mirror| mirror.open_fifo(node))?;
        let mut state = lock(&deputy.state);
        while !is_left(&state) {
            if let Some(end) = state.streams.fifos.meet((node, reads), &pipe)? {
                return Ok(end);
            }
            drop(state);
            state = deputy.wait_within(LOOK_EVERY, is_left);
        }
    }
    Err(rustix::io::Errno::CANCELED.into())
}

fn relay(deputy: &Arc<Deputy>, ticket: Ticket, (node, reads): (NodeId, bool), file: File) {
    let channel = if reads {
        Channel::Input
    } else {
        Channel::Output
    };
    let answer = ToHost::Answer(ticket, Ok(None));
    let (id, mut state) = (StreamId::Outgoing(ticket), lock(&deputy.state));
    let stream = network::start_within(
        deputy,
        &mut state,
        id,
        (file.into(), channel),
        true,
        &answer,
    );
    if let Some(stream) = stream.filter(|_| reads) {
        state.streams.fifos.begin_relay(node, &stream);
        drop(state);
        await_end(deputy, node, &stream);
    }
}

fn await_end(deputy: &Deputy, node: NodeId, stream: &Arc<Stream>) {
    let is_exhausted = stream.await_exhaustion();
    deputy.change(|state| state.streams.fifos.end_relay(node, stream, is_exhausted));
}

/// Takes in [`ToHome::LeaveFifo`](crate::shared::wire::ToHome::LeaveFifo).
pub(super) fn leave(deputy: &Deputy, node: NodeId) {
    let relay = lock(&deputy.state).streams.fifos.relay(node);
    if let Some(stream) = relay.filter(|stream| stream.is_stopping()) {
        await_end(deputy, node, &stream);
    }
    deputy.change(|state| state.streams.fifos.leave(node));
}
