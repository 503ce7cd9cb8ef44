//! What home can find out about a silent host from the node daemons. `daemon` names the job's own one, if it has one.

use std::thread::JoinHandle;
use std::time::Duration;

use protocol::contact::Answer;
use sys::thread::SMALL_STACK_BYTES;

use crate::api::daemon::{Client, Reply, Request};

/// Interval at which a [contact](protocol::contact) is sampled.
pub const SAMPLE_EVERY: Duration = Duration::from_millis(500);
/// Silence in which a probe has been missed.
pub const DOUBT_AFTER: Duration = Duration::from_secs(2);
/// Longest wait for this node's daemon, and for its question to another one.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(1);
const NODE_TIMEOUT: Duration = Duration::from_secs(30);

fn ask(daemon: Option<&str>, request: &Request, timeout: Duration) -> anyhow::Result<Reply> {
    Client::of_job(daemon)?.within(timeout)?.ask(request)
}

/// Returns the silence of the tunnel to `node`.
pub fn tunnel_unheard_for(daemon: Option<&str>, node: &str) -> Option<Duration> {
    let node = node.to_owned();
    match ask(daemon, &Request::Unheard { node }, DAEMON_TIMEOUT) {
        Ok(Reply::Unheard(time)) => Some(time),
        _ => None,
    }
}

/// Asks `node` about the runtime with this `pid`.
pub fn find_runtime(daemon: Option<&str>, node: &str, pid: u32) -> Answer {
    let node = node.to_owned();
    match ask(daemon, &Request::FindRuntime { node, pid }, NODE_TIMEOUT) {
        Ok(Reply::Found(answer)) => answer,
        _ => Answer::None,
    }
}

/// Asks about the runtime of a silent host again and again, in the background.
#[derive(Default)]
pub struct Inquiry {
    asking: Option<JoinHandle<Answer>>,
    last: Option<Answer>,
}

impl Inquiry {
    /// Returns the latest answer about runtime `pid` on `node`, and asks for the next one.
    pub fn latest(&mut self, daemon: Option<&str>, node: &str, pid: u32) -> Answer {
        if let Some(done) = self.asking.take_if(|thread| thread.is_finished()) {
            self.last = done.join().ok();
        }
        if self.asking.is_none() {
            let (daemon, node) = (daemon.map(str::to_owned), node.to_owned());
            let ask = move || find_runtime(daemon.as_deref(), &node, pid);
            self.asking = sys::thread::spawn("inquiry", SMALL_STACK_BYTES, ask).ok();
        }
        self.last.unwrap_or(Answer::None)
    }
}
