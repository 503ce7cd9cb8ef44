//! Under `--survive`: no other node sees what the guests of a host have written until they have snapshots that include it.
//!
//! A host gives back all written pages with those snapshots. Pages that it gives back later are *staged*, and the directory
//! still counts them as the host's. If the host is lost, home's copy of each page is therefore that of the snapshots.
//! Ending a stage releases its pages, which exposes those guests.

use protocol::LaneError;
use protocol::messages::coherence::{FromHost, Question};
use sys::thread::lock;

use super::{Coherence, PAGE_BYTES, State};

/// Most bytes and messages that are staged for a host.
const BYTES_MAX: usize = 256 << 20;
const MESSAGES_MAX: usize = 64 << 10;

/// What a host has sent since the snapshots of its guests.
#[derive(Default)]
pub(super) struct Stage {
    /// The round of those snapshots.
    round: u64,
    users: Vec<i32>,
    messages: Vec<(FromHost, Vec<u8>)>,
    bytes: usize,
    /// The name of the host, once it is lost.
    pub(super) lost: Option<String>,
    /// Whether the guests are being recovered.
    is_rolled_back: bool,
}

/// A stage as the tracer sees it.
pub(crate) struct StageSummary {
    pub(crate) host: u64,
    pub(crate) users: Vec<i32>,
    pub(crate) has_pages: bool,
}

impl State {
    /// Hears a message of `host`, or stages it. Returns whether a snapshot has become necessary.
    pub(super) fn receive(
        &mut self,
        host: u64,
        message: FromHost,
        data: &[u8],
    ) -> Result<bool, LaneError> {
        let Some(stage) = self.stages.get_mut(&host) else {
            return self.hear(host, message, data).map(|()| false);
        };
        let is_first = stage.messages.is_empty();
        let (is_staged, cannot_wait) = match &message {
            FromHost::Give { object, pages, .. } if is_first => {
                let at = pages.start.saturating_mul(PAGE_BYTES);
                let known = self
                    .objects
                    .get(object)
                    .and_then(|of| of.original.read(at, data.len()).ok());
                (known.is_some_and(|known| known != data), false)
            }
            // The directory must hear these in order.
            FromHost::Give { .. } | FromHost::Want { .. } => (!is_first, false),
            FromHost::Ask {
                question: Question::Write(_),
                ..
            } if stage.is_rolled_back => return Ok(false),
            FromHost::Maps { pid, objects } => {
                (false, !objects.is_empty() || stage.users.contains(pid))
            }
            FromHost::Blocked
            | FromHost::Ask {
                question: Question::Write(_) | Question::Sync(_),
                ..
            } => (false, true),
            _ => (false, false),
        };
        let is_full = stage.bytes > BYTES_MAX || stage.messages.len() > MESSAGES_MAX;
        if is_staged && !is_full && !stage.is_rolled_back && self.waiters == 0 {
            stage.bytes += data.len();
            stage.messages.push((message, data.to_vec()));
            return Ok(is_first);
        }
        if (is_staged || cannot_wait) && !stage.is_rolled_back {
            self.end_stage(host);
        }
        self.hear(host, message, data).map(|()| false)
    }

    fn end_stage(&mut self, host: u64) {
        let Some(stage) = self.stages.remove(&host) else {
            return;
        };
        let heard = stage
            .messages
            .into_iter()
            .try_for_each(|(message, data)| self.hear(host, message, &data));
        if let Some(peer) = self.peers.0.get(&host) {
            peer.outbox.check(heard);
        }
        if let Some(name) = stage.lost {
            self.lose_pages(host, &name);
        }
    }

    /// Ends the stages that have pages, because home is about to wait in a way that prevents snapshots.
    pub(super) fn release_staged(&mut self) {
        let waiting = self
            .stages
            .iter()
            .filter(|(_, of)| !of.messages.is_empty() && of.lost.is_none() && !of.is_rolled_back);
        for host in Vec::from_iter(waiting.map(|(host, _)| *host)) {
            self.end_stage(host);
        }
    }
}

impl Coherence {
    /// Begins to stage for `host`, whose `users` of paged objects are stopped and have snapshots of this `round`.
    pub(crate) fn begin_stage(&self, host: u64, round: u64, users: Vec<i32>) {
        let stage = Stage {
            round,
            users,
            ..Stage::default()
        };
        lock(&self.state).stages.insert(host, stage);
    }

    /// Releases what is staged for `host`.
    pub(crate) fn end_stage(&self, host: u64) {
        lock(&self.state).end_stage(host);
        self.changed.notify_all();
    }

    /// Whether no write of `host` has been released since the snapshots of this `round`.
    pub(crate) fn is_staging(&self, host: u64, round: u64) -> bool {
        lock(&self.state)
            .stages
            .get(&host)
            .is_some_and(|stage| stage.round == round)
    }

    pub(crate) fn stages(&self) -> Vec<StageSummary> {
        let summary = |(host, stage): (&u64, &Stage)| StageSummary {
            host: *host,
            users: stage.users.clone(),
            has_pages: !stage.messages.is_empty(),
        };
        lock(&self.state).stages.iter().map(summary).collect()
    }

    /// Takes `objects` from `host` without its writes, and closes them. Returns `false` if its stage has ended.
    pub(crate) fn roll_back(&self, host: u64, objects: impl Iterator<Item = u64>) -> bool {
        match lock(&self.state).stages.get_mut(&host) {
            Some(stage) => stage.is_rolled_back = true,
            None => return false,
        }
        for number in objects {
            self.change(number, |object| {
                object.directory.lose(host);
                object.close();
            });
        }
        true
    }
}
