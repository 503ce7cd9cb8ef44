//! Connections of a host. Each becomes a lane; the first frame names its purpose.

mod pages;

use std::io;
use std::net::TcpStream;
use std::sync::Arc;

use anyhow::Context;
use node::api::server::{Place, Serving, serve_each};
use protocol::messages::control::{ToHome, decode};
use protocol::messages::fixed::Number;
use protocol::messages::pages::Opening;
use protocol::{Fixed, Kind, Lane, LaneError, Receiver, Sender};
use reasons::Reason;
use sys::thread::SMALL_STACK_BYTES;

use crate::accounting::fact::Fact;
use crate::delegated_calls::log;
use crate::forwarding::server;
use crate::hosts::host::{Abilities, Host};
use crate::hosts::nodes::Nodes;
use crate::hosts::open_lanes::{LANES_MAX, Open};
use crate::inbox::{Order, Request};
use crate::job::Job;
use crate::outages;

/// Limits for connections during their handshake. Any machine may try to connect; only a supervisor
/// knows the secret.
const GREETINGS: Serving = Serving {
    name: "lane",
    stack_bytes: SMALL_STACK_BYTES,
    at_once: 1024,
    of_one_address: 64,
};

/// Starts the threads that serve a new `host` until it is lost.
pub(crate) fn attend(job: &Arc<Job>, host: &Arc<Host>) -> anyhow::Result<()> {
    if matches!(job.hosts.nodes, Nodes::Named { .. }) && !host.is_near() {
        outages::watch(job, host).context("watch it")?;
    }
    let (accepting, of) = (Arc::clone(job), Arc::clone(host));
    sys::thread::spawn("accept-lanes", SMALL_STACK_BYTES, move || {
        accept(&accepting, &of, LANES_MAX)
    })
    .context("accept its connections")?;
    if host.taker.is_some() {
        let (accepting, of) = (Arc::clone(job), Arc::clone(host));
        sys::thread::spawn("lanes-by-daemon", SMALL_STACK_BYTES, move || {
            accept_by_daemon(&accepting, &of)
        })
        .context("accept its connections through the daemon")?;
    }
    Ok(())
}

/// Accepts the host's connections until it is lost, each on a thread of its own. At most
/// `lanes_max` become lanes.
pub(crate) fn accept(job: &Arc<Job>, host: &Arc<Host>, lanes_max: usize) {
    serve_all(job, host, lanes_max, host.listener.incoming());
}

/// As [`accept`], for lanes that the node daemon hands over.
fn accept_by_daemon(job: &Arc<Job>, host: &Arc<Host>) {
    if let Some(taker) = &host.taker {
        serve_all(job, host, LANES_MAX, taker.incoming());
    }
}

fn serve_all(
    job: &Arc<Job>,
    host: &Arc<Host>,
    lanes_max: usize,
    incoming: impl Iterator<Item = io::Result<TcpStream>>,
) {
    let serve = {
        let (job, host) = (Arc::clone(job), Arc::clone(host));
        move |stream, greeting| {
            if let Some((lane, open)) = admit(&host, stream, greeting, lanes_max) {
                greet(&job, &host, lane, open);
            }
        }
    };
    serve_each(incoming, GREETINGS, || !host.is_lost(), serve);
}

/// Makes a connection a lane. Only connections that prove the secret count.
fn admit(
    host: &Host,
    stream: TcpStream,
    greeting: Place,
    lanes_max: usize,
) -> Option<((Sender, Receiver), Open)> {
    // On the way from another machine a connection can be lost though the host is not.
    let accepted = Lane::accept(stream, &host.secret);
    let accepted = accepted.and_then(|lane| match lane.is_loopback() {
        true => Ok(lane),
        false => lane.last(&host.lanes.lasting),
    });
    let accepted = accepted.and_then(|lane| Ok((lane.shutdown_handle()?, lane.split()?)));
    let (closer, lane) = match accepted {
        Ok(halves) => halves,
        Err(error) => {
            tracing::warn!("a connection was refused: {error}");
            return None;
        }
    };
    drop(greeting);
    let Some(open) = host.lanes.open(closer, lanes_max) else {
        let node = host.node;
        tracing::warn!(
            "a connection was refused: node {node} is lost, or has {lanes_max} open already"
        );
        return None;
    };
    Some((lane, open))
}

/// Serves a lane for the purpose that its first frame names.
fn greet(job: &Arc<Job>, host: &Arc<Host>, lane: (Sender, Receiver), open: Open) {
    let (mut sender, mut receiver) = lane;
    if let Some(round_trip) = host.tunnel.get() {
        sender.mind_tunnel(*round_trip);
    }
    if host.is_near() {
        sender.never_pack();
    }
    if let Some(traffic) = job.ledger.traffic_of(host.node) {
        sender.count_in(traffic);
    }
    let first = match receiver.recv() {
        Ok(frame) if frame.kind == Kind::Control => decode::<ToHome>(frame.payload),
        Ok(frame) if frame.kind == Kind::Bind => {
            let tid = server::bound_thread(&frame);
            return server::serve(job, host, sender, receiver, tid);
        }
        Ok(frame) if frame.kind == Kind::Resume => {
            let (request, payload) = (frame.request, frame.payload.to_vec());
            drop(open);
            if let Err(error) = host
                .lanes
                .lasting
                .resume((sender, receiver), request, &payload)
            {
                tracing::debug!("a lane does not go on: {error}");
            }
            return;
        }
        Ok(frame) if frame.kind == Kind::Pages => match Opening::decode(frame.payload) {
            Ok(opening) => return pages::serve(job, host, (sender, receiver), open, opening),
            Err(error) => return tracing::warn!("connection closed: {error}"),
        },
        Ok(frame) if frame.kind == Kind::Files => {
            let Ok(number) = Number::decode(frame.payload) else {
                return tracing::warn!("connection closed: files without their number");
            };
            let (number, request) = (number.get(), frame.request);
            let lane = (sender, receiver);
            if let Err(error) =
                job.files_ahead
                    .serve(host, &job.copies, &job.privacy, number, request, lane)
            {
                tracing::warn!("connection closed: {error}");
            }
            return;
        }
        Ok(frame) if frame.kind == Kind::Coherence => {
            let shared = &job.mapped.shared;
            let maps = |pid, objects: &[u64]| shared.set_mapped(host, pid, objects);
            let staged = || job.inbox.request(Request::PagesStaged);
            return shared
                .coherence
                .serve(host, (sender, receiver), maps, staged);
        }
        Ok(frame) if frame.kind == Kind::Log => {
            let end = log::serve(job, host, (sender, receiver));
            return tracing::debug!("the log of node {} has ended: {end:?}", host.name);
        }
        Ok(frame) if frame.kind == Kind::Inspect => {
            return host.inspector.open(sender, receiver, open);
        }
        Ok(_) => return tracing::warn!("a connection began with an unexpected frame"),
        Err(_) => return,
    };
    if let Ok(ToHome::Ready {
        node,
        pid,
        post_copy,
        shares_pages,
        processor,
        cpus,
    }) = first
    {
        let abilities = Abilities {
            pid,
            post_copy,
            shares_pages,
            processor,
            cpus,
        };
        if node != host.node || !host.take_control(sender, abilities) {
            return tracing::warn!(
                "a second control connection of node {} was refused",
                host.name
            );
        }
        tracing::debug!("runtime {pid} of node {node} is ready");
        open.mark_as_control();
        listen(job, host, receiver);
    }
}

/// Handles the host's messages until it is lost.
fn listen(job: &Job, host: &Arc<Host>, mut receiver: Receiver) {
    if let Err(error) = receiver.watch() {
        tracing::warn!("node {}: {error}", host.name);
    }
    let pass_on = |message| {
        let host = Arc::clone(host);
        job.inbox.order(Order::Said { host, message });
    };
    let reason = loop {
        let message = match receiver.recv() {
            Ok(frame) => decode::<ToHome>(frame.payload).and_then(|message| {
                let is_due = host.outbox.await_applied(frame.request);
                is_due
                    .then_some(message)
                    .ok_or(LaneError::Refused("its log is incomplete"))
            }),
            Err(error) => break error.to_string(),
        };
        match message {
            Ok(ToHome::Statistics {
                pid,
                forwarded,
                native,
            }) => job.ledger.record(
                pid,
                Fact::Called {
                    node: host.node,
                    forwarded: &forwarded,
                    native: &native,
                },
            ),
            Ok(ToHome::Ready { .. } | ToHome::Heartbeat) => {}
            Ok(ToHome::KeyHandlers { handlers }) => {
                *sys::thread::lock(&host.key_handlers) = handlers
            }
            Ok(ToHome::Object { object, news }) => job.mapped.shared.hear(host, object, &news),
            Ok(ToHome::Running { body }) => {
                let (pid, is_here) = (body.pid, job.deputies.body_runs(host, body));
                if is_here {
                    job.precopies.end(pid);
                    job.ledger.record(pid, Fact::Running);
                }
                if is_here || job.deputies.thread(pid).is_none() {
                    pass_on(ToHome::Running { body });
                }
            }
            Ok(message) => pass_on(message),
            Err(error) => break error.to_string(),
        }
    };
    let reason = Reason::NodeLost(
        host.name.clone(),
        host.given_up.get().cloned().unwrap_or(reason),
    );
    host.lose(reason.clone());
    let host = Arc::clone(host);
    job.inbox.order(Order::HostLost { host, reason });
}
