//! The thread that takes in home's messages. It never waits for the kernel, which may be waiting for one of them.

use std::sync::{Arc, mpsc};

use protocol::Receiver;
use replica::{Mount, Time, Update};

use super::files::prefetch::Hint;
use super::files::saver::Saver;
use super::files::{Files, checks, chunks};
use crate::shared::job::Spec;
use crate::shared::sockets::News;
use crate::shared::wire::{self, Answer, Flow, JobId, StreamId, Ticket, ToHome, ToHost};

/// What the thread of the jobs has to do.
pub(super) enum Order {
    Invalidate,
    /// Watchers are to hear of these.
    Echo(Vec<replica::event::Event>),
    Mount(Vec<Mount>),
    /// With home's time.
    Start(JobId, Box<Spec>, Time),
    Stream(StreamId, Flow),
    Answer(Ticket, Answer),
    Network(News),
    /// No process is left of the jobs up to this one.
    Empty(JobId),
    Save,
    List,
    Signal {
        pid: i32,
        began: u64,
        signal: i32,
    },
    /// Home has gone away from a detached job, or is back.
    Leave,
    Rejoin,
    End,
}

/// Takes in home's messages until it is lost, and returns the last job among them.
pub(super) fn listen(
    mut messages: Vec<ToHost>,
    mut receiver: Receiver,
    (files, saver): (&Arc<Files>, &Saver),
    orders: &mpsc::Sender<Order>,
) -> JobId {
    let mut last_job = 0;
    // Sending fails only while this process ends.
    let order = |order| _ = orders.send(order);
    loop {
        for message in messages {
            match message {
                ToHost::Update(Update::Withdrawn) => {
                    saver.take_failed();
                    order(Order::Save);
                    files.update(Update::Withdrawn);
                }
                ToHost::Update(Update::Mounts(mounts)) => {
                    files.update(Update::Mounts(mounts.clone()));
                    order(Order::Mount(mounts))
                }
                ToHost::Update(Update::Events(mut events)) => {
                    files.watchers.select(&mut events);
                    if !events.is_empty() {
                        order(Order::Echo(events));
                    }
                }
                ToHost::Update(update) => files.update(update),
                ToHost::Answered(request) => files.resume(|other| *other == request, Ok(())),
                ToHost::Checked(round, top) => checks::end(files, round, top),
                ToHost::Acknowledged(seq) => files.acknowledge(seq),
                ToHost::Chunk { node, index, chunk } => chunks::arrive(files, (node, index), chunk),
                ToHost::Start { job, spec, now } => {
                    last_job = job;
                    order(Order::Start(job, spec, now))
                }
                ToHost::Stream(stream, flow) => order(Order::Stream(stream, flow)),
                ToHost::Likely(node, ranges) => files.chunks.hint(Hint::Likely(node, ranges)),
                ToHost::Answer(ticket, answer) => order(Order::Answer(ticket, answer)),
                ToHost::Network(news) => order(Order::Network(news)),
                ToHost::List => order(Order::List),
                ToHost::Signal { pid, began, signal } => {
                    order(Order::Signal { pid, began, signal })
                }
                ToHost::Shadows(ids) => files.note_shadows(ids),
                ToHost::Ping => files.home.send(&ToHome::Pong),
                ToHost::End => order(Order::End),
                ToHost::Welcome(_) | ToHost::Adopted(_) | ToHost::Pong => {}
            }
        }
        files.note_heard();
        if !files.stale.is_empty() {
            order(Order::Invalidate);
        }
        match wire::receive(&mut receiver) {
            Ok(more) => messages = more,
            Err(error) => {
                tracing::debug!("home is lost: {error}");
                return last_job;
            }
        }
    }
}
