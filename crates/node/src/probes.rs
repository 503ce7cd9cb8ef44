//! Home's samples of the [contact](protocol::contact) with a host, from its lanes and the node daemons.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use protocol::contact::{Answer, Sample, Stake};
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

/// What the lanes to a host show.
#[derive(Debug, Clone, Copy)]
pub struct Ways {
    /// The silence of the lanes that go there directly.
    pub direct: Duration,
    /// Whether there is a tunnel to the host, and whether a lane takes it.
    pub has_tunnel: bool,
    /// See [`has_tunnel`](Self::has_tunnel).
    pub uses_tunnel: bool,
}

/// Samples the contact with one host.
pub struct Probe {
    /// The name of the job's own daemon, if it has one.
    daemon: Option<String>,
    node: String,
    sampled: Instant,
    tunnel_heard: Instant,
    approval: Option<String>,
    /// The last request for approval that the user has been shown.
    shown: Option<String>,
    /// The question about the runtime of a silent host, which is repeated in the background, and its last answer.
    inquiry: (Option<JoinHandle<Answer>>, Option<Answer>),
}

impl Probe {
    /// Begins to sample `node`. `daemon` names the job's own daemon, if it has one.
    pub fn new(daemon: Option<&str>, node: &str) -> Probe {
        Probe {
            daemon: daemon.map(str::to_owned),
            node: node.to_owned(),
            sampled: Instant::now(),
            tunnel_heard: Instant::now(),
            approval: None,
            shown: None,
            inquiry: (None, None),
        }
    }

    /// Takes the next sample, with nothing at stake. `runtime`: the pid of the host's runtime, if it has started.
    pub fn sample(&mut self, ways: Ways, runtime: Option<u32>) -> Sample {
        let unheard = self.unheard_for(ways);
        let answer = match runtime.filter(|_| unheard >= DOUBT_AFTER) {
            Some(pid) => self.inquire(pid),
            None => {
                self.inquiry = (None, None);
                Answer::None
            }
        };
        Sample {
            step: std::mem::replace(&mut self.sampled, Instant::now()).elapsed(),
            unheard,
            answer,
            stake: Stake::Nothing,
        }
    }

    /// Returns the silence of the worse of the ways that lanes take.
    pub fn unheard_for(&mut self, ways: Ways) -> Duration {
        // A host that is silent on the direct way may need the tunnel to come back, and that may need the user.
        let is_asked = ways.has_tunnel && (ways.uses_tunnel || ways.direct >= DOUBT_AFTER);
        let of_tunnel = is_asked.then(|| self.ask_about_tunnel());
        (ways.direct).max(of_tunnel.filter(|_| ways.uses_tunnel).unwrap_or_default())
    }

    /// Returns the silence of the tunnel. It grows while the daemon, which carries the tunnel, does not answer.
    pub fn ask_about_tunnel(&mut self) -> Duration {
        let node = self.node.clone();
        let reply = ask(
            self.daemon.as_deref(),
            &Request::Unheard { node },
            DAEMON_TIMEOUT,
        );
        let Ok(Reply::Unheard { time, approval }) = reply else {
            return self.tunnel_heard.elapsed();
        };
        self.tunnel_heard = Instant::now()
            .checked_sub(time)
            .unwrap_or(self.tunnel_heard);
        self.approval = approval;
        time
    }

    /// Returns a line for the user, once, if the login waited for approval at the last question.
    pub fn take_approval(&mut self) -> Option<String> {
        let request = self
            .approval
            .take_if(|new| self.shown.as_ref() != Some(new))?;
        let (node, request) = (&self.node, self.shown.insert(request));
        Some(format!("the login to {node} waits for you: {request}"))
    }

    /// Returns the latest answer about runtime `pid`, and asks for the next one.
    fn inquire(&mut self, pid: u32) -> Answer {
        let (asking, last) = &mut self.inquiry;
        if let Some(done) = asking.take_if(|thread| thread.is_finished()) {
            *last = done.join().ok();
        }
        if asking.is_none() {
            let (daemon, node) = (self.daemon.clone(), self.node.clone());
            let ask = move || find_runtime(daemon.as_deref(), &node, pid);
            *asking = sys::thread::spawn("inquiry", SMALL_STACK_BYTES, ask).ok();
        }
        last.unwrap_or(Answer::None)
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
