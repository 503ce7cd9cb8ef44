//! What home can find out about a silent host from the node daemons. `daemon` names the job's own one, if it has one.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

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

/// What the job's daemon has said of the tunnel to one node.
pub struct Tunnel {
    heard: Instant,
    approval: Option<String>,
    /// The last request for approval that the user has been shown.
    shown: Option<String>,
}

impl Default for Tunnel {
    fn default() -> Tunnel {
        Tunnel {
            heard: Instant::now(),
            approval: None,
            shown: None,
        }
    }
}

impl Tunnel {
    /// Asks for the silence of the tunnel to `node`. It grows while the daemon, which carries the tunnel, does not answer.
    pub fn unheard_for(&mut self, daemon: Option<&str>, node: &str) -> Duration {
        let node = node.to_owned();
        let reply = ask(daemon, &Request::Unheard { node }, DAEMON_TIMEOUT);
        let Ok(Reply::Unheard { time, approval }) = reply else {
            return self.heard.elapsed();
        };
        self.heard = Instant::now().checked_sub(time).unwrap_or(self.heard);
        self.approval = approval;
        time
    }

    /// Returns a line for the user, once, if the login to `node` waited for approval at the last question.
    pub fn take_approval(&mut self, node: &str) -> Option<String> {
        let request = self
            .approval
            .take_if(|new| self.shown.as_ref() != Some(new))?;
        let request = self.shown.insert(request);
        Some(format!("the login to {node} waits for you: {request}"))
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
