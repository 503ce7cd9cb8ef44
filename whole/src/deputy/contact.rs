//! The [`Contact`] with the host, while the container has work. An idle container is checked by the next job instead.

use std::sync::Arc;
use std::time::{Duration, Instant};

use node::probes::{Probe, SAMPLE_EVERY, Ways};
use protocol::Closer;
use protocol::contact::{Contact, Loss, News, Stake};

use super::{Deputy, State};
use crate::shared::wire::StreamId;

/// Follows the contact by these `lanes`, until the host is lost.
pub(super) fn follow(deputy: &Arc<Deputy>, lanes: &[Closer]) {
    while deputy.wait(|state| !state.is_idle()).lost.is_none() {
        if let Some(loss) = follow_while_busy(deputy, lanes) {
            let why = match loss {
                Loss::Timeout => "it no longer answers",
                Loss::Proof => "it answers, but the container is gone",
            };
            return deputy.lose(why.to_owned());
        }
        deputy.change(|state| (state.silence, state.approval) = (None, None));
    }
}

fn follow_while_busy(deputy: &Deputy, lanes: &[Closer]) -> Option<Loss> {
    let (setup, daemon) = (&deputy.setup, deputy.setup.route.way.daemon());
    let mut contact = Contact::new(setup.route.timeout_s.map(Duration::from_secs));
    let mut probe = Probe::new(daemon, &setup.host);
    loop {
        std::thread::sleep(SAMPLE_EVERY);
        let runtime = {
            let state = sys::thread::lock(&deputy.state);
            reset_unanswered(&state);
            (!state.is_idle() && state.lost.is_none()).then_some(state.runtime)?
        };
        let ways = Ways {
            direct: lanes
                .iter()
                .filter_map(Closer::unheard_for)
                .min()
                .unwrap_or_default(),
            has_tunnel: daemon.is_some(),
            uses_tunnel: lanes.iter().any(Closer::is_loopback),
        };
        let mut sample = probe.sample(ways, Some(runtime));
        sample.stake = Stake::Processes;
        if let Some(line) = probe.take_approval() {
            deputy.change(|state| state.approval = Some(line));
        }
        match contact.observe(sample) {
            Some(News::Silent(wait)) => {
                let since = Instant::now()
                    .checked_sub(sample.unheard)
                    .unwrap_or_else(Instant::now);
                deputy.change(|state| state.silence = Some((since, wait)));
            }
            Some(News::Back(_)) => {
                deputy.change(|state| (state.silence, state.approval) = (None, None))
            }
            Some(News::Lost(loss)) => return Some(loss),
            None => {}
        }
    }
}

/// Resets the connections to a job's ports that the host has not heard of in time, so that their peers can do without
/// it.
fn reset_unanswered(state: &State) {
    for (id, stream) in &state.streams {
        if matches!(id, StreamId::Incoming(_))
            && state.heard < Some(stream.began)
            && state.is_silent_since(stream.began)
        {
            stream.abandon();
        }
    }
}
