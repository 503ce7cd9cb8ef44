//! What home can find out about a host without its help: from the kernel, and from the node daemons.

use std::thread::JoinHandle;
use std::time::Duration;

use node::api::daemon::{Client, Reply, Request};
use protocol::contact::Answer;
use sys::thread::SMALL_STACK_BYTES;

use crate::hosts::Host;

/// Longest wait for this node's daemon, and for its question to another one.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(1);
const NODE_TIMEOUT: Duration = Duration::from_secs(30);

fn ask_daemon(request: &Request, timeout: Duration) -> anyhow::Result<Reply> {
    Client::connect()?.within(timeout)?.ask(request)
}

/// Returns the silence of the worse of the ways that the lanes of `host` take. It is exact if it is `long`.
pub(super) fn unheard_for(host: &Host, long: Duration) -> Duration {
    let direct = host.lanes.unheard_for(long);
    let uses_tunnel = host.tunnel.get().is_some() && host.lanes.use_loopback();
    match uses_tunnel.then(|| {
        ask_daemon(
            &Request::Unheard {
                node: host.name.clone(),
            },
            DAEMON_TIMEOUT,
        )
    }) {
        Some(Ok(Reply::Unheard(tunnel))) => direct.max(tunnel),
        _ => direct,
    }
}

/// Asks `node` about the runtime with this `pid`.
pub(super) fn ask(node: &str, pid: u32) -> Answer {
    match ask_daemon(
        &Request::FindRuntime {
            node: node.to_owned(),
            pid,
        },
        NODE_TIMEOUT,
    ) {
        Ok(Reply::Found(answer)) => answer,
        _ => Answer::None,
    }
}

/// Asks about the runtime of a silent host again and again, in the background.
#[derive(Default)]
pub(super) struct Inquiry {
    asking: Option<JoinHandle<Answer>>,
    last: Option<Answer>,
}

impl Inquiry {
    /// Returns the latest answer, and asks for the next one.
    pub(super) fn latest(&mut self, host: &Host) -> Answer {
        if let Some(done) = self.asking.take_if(|thread| thread.is_finished()) {
            self.last = done.join().ok();
        }
        if let Some(runtime) = host.abilities().filter(|_| self.asking.is_none()) {
            let (node, pid) = (host.name.clone(), runtime.pid);
            self.asking =
                sys::thread::spawn("inquiry", SMALL_STACK_BYTES, move || ask(&node, pid)).ok();
        }
        self.last.unwrap_or(Answer::None)
    }
}
