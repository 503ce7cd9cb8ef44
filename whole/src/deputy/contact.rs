//! The [`Contact`] with the host, while the container has work. An idle container is checked by the next job instead.
//!
//! A host is alive while bytes of its runtime arrive, which has a heartbeat. The kernel tells that, so neither a long
//! frame on a slow line nor a busy thread of this process counts as silence.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::poll::PollFlags;
use node::probes::{Probe, SAMPLE_EVERY, Ways};
use protocol::Closer;
use protocol::contact::{Contact, Loss, News, Stake};

use super::parts::Deputy;
use super::state::State;
use crate::shared::setup::Way;
use crate::shared::threads;
use crate::shared::wire::{StreamId, ToHost};

/// How often the host is told that its heartbeat is wanted.
const REMIND_EVERY: Duration = Duration::from_secs(5);

/// The signs of life of the host's runtime.
struct Pulse {
    felt: Instant,
    reminded: Instant,
    sent_bytes: u64,
}

impl Pulse {
    /// Returns the time since the last one. The first of the `lanes` is the control lane.
    fn missing_for(&mut self, deputy: &Deputy, lanes: &[Closer]) -> Duration {
        let streams = Vec::from_iter(lanes.iter().filter_map(Closer::stream));
        let control = streams.first().map(|it| (it.as_fd(), PollFlags::POLLIN));
        let sent_bytes = deputy.traffic.sent_bytes();
        let is_refused = std::mem::replace(&mut self.sent_bytes, sent_bytes) == sent_bytes
            && deputy.host.queued_bytes() > 0;
        // Unread bytes may keep further ones away. That is home's fault, unless the reader waits for the host.
        if !is_refused && threads::poll([control], Some(Duration::ZERO)) == [PollFlags::POLLIN] {
            self.felt = Instant::now();
        }
        if self.reminded.elapsed() >= REMIND_EVERY {
            self.reminded = Instant::now();
            deputy.host.send(&ToHost::Pong);
        }
        let times = streams
            .iter()
            .filter_map(|it| sys::tcp::without_data_for(it.as_fd()).ok());
        times.fold(self.felt.elapsed(), Duration::min)
    }
}

/// Follows the contact by these `lanes`, until the host is lost.
pub(super) fn follow(deputy: &Arc<Deputy>, lanes: &[Closer]) {
    while !deputy.wait(|state| !state.is_idle()).is_lost() {
        if let Some(loss) = follow_while_busy(deputy, lanes) {
            let why = match loss {
                Loss::Timeout => "it no longer answers",
                Loss::Proof => "it answers, but the container is gone",
            };
            return deputy.lose(why.to_owned());
        }
        deputy.change(|state| (state.link.silence, state.link.approval) = (None, None));
    }
}

fn follow_while_busy(deputy: &Deputy, lanes: &[Closer]) -> Option<Loss> {
    let (setup, daemon) = (&deputy.setup, deputy.setup.access.way.daemon());
    let mut contact = Contact::new(setup.access.timeout_s.map(Duration::from_secs));
    let mut probe = Probe::new(daemon, &setup.host);
    let (felt, reminded) = (Instant::now(), Instant::now());
    let mut pulse = Pulse {
        felt,
        reminded,
        sent_bytes: 0,
    };
    loop {
        std::thread::sleep(SAMPLE_EVERY);
        let runtime = {
            let state = sys::thread::lock(&deputy.state);
            reset_unanswered(&state);
            (!state.is_idle() && !state.is_lost()).then_some(state.container.runtime)?
        };
        let ways = Ways {
            direct: lanes
                .iter()
                .filter_map(Closer::unheard_for)
                .min()
                .unwrap_or_default()
                .max(pulse.missing_for(deputy, lanes)),
            has_tunnel: daemon.is_some(),
            uses_tunnel: lanes.iter().any(Closer::is_loopback),
        };
        let mut sample = probe.sample(ways, (setup.access.way != Way::Embedded).then_some(runtime));
        sample.stake = Stake::Processes;
        if let Some(line) = probe.take_approval() {
            deputy.change(|state| state.link.approval = Some(line));
        }
        match contact.observe(sample) {
            Some(News::Silent(wait)) => {
                let since = Instant::now()
                    .checked_sub(sample.unheard)
                    .unwrap_or_else(Instant::now);
                deputy.change(|state| state.link.silence = Some((since, wait)));
            }
            Some(News::Back(_)) => {
                deputy.change(|state| (state.link.silence, state.link.approval) = (None, None))
            }
            Some(News::Lost(loss)) => return Some(loss),
            None => {}
        }
    }
}

/// Resets the connections to a job's ports that the host has not heard of in time, so that their peers can do without
/// it.
fn reset_unanswered(state: &State) {
    for (id, stream) in &state.streams.open {
        if matches!(id, StreamId::Incoming(_))
            && state.link.heard < Some(stream.began)
            && state.link.is_silent_since(stream.began)
        {
            stream.abandon();
        }
    }
}
