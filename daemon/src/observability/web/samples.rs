//! Takes the samples of the web page, while one is open. A thread of its own does, so that a job which hangs delays
//! no answer: the page then gets the last sample, with its age.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use node::api::job::{self, Listing};
use tokio::sync::watch;
use tokio::time::timeout;

use super::state::State;
use crate::balancing::grants::sane;
use crate::hosting::guests;
use crate::processes::sample::Sampler;
use crate::{Daemon, api};

/// Longest wait for a job's listing. A container of whole jobs waits two seconds for its host.
const JOB_TIMEOUT: Duration = Duration::from_secs(5);
/// Greatest age of the sample by which a move or a signal is checked.
const RECENT: Duration = Duration::from_secs(10);
/// Longest time for which a request waits for a new sample.
const SAMPLE_WAIT: Duration = Duration::from_secs(1);
/// Bounds of the time for which a sample serves all pages. Between them it is a multiple of the jobs' CPU time for it.
const LASTS_MIN: Duration = Duration::from_millis(500);
const LASTS_MAX: Duration = Duration::from_secs(3);
const LASTS_OF_COST: f64 = 10.0;

pub(super) struct Taken {
    pub(super) state: State,
    pub(super) at: Instant,
    lasts: Duration,
}

/// The way to the thread.
pub(super) struct Samples {
    wanted: mpsc::SyncSender<()>,
    latest: watch::Receiver<Option<Arc<Taken>>>,
}

impl Samples {
    pub(super) fn start(daemon: &Arc<Daemon>) -> anyhow::Result<Samples> {
        let ((wanted, wishes), (taken, latest)) = (mpsc::sync_channel(1), watch::channel(None));
        daemon.spawn("web-samples", move |daemon| {
            let (mut sampler, mut listings) = (Sampler::default(), HashMap::new());
            while wishes.recv().is_ok() {
                let sample = take(daemon, &mut sampler, &mut listings);
                // This sample answers the requests that have come meanwhile.
                let _ = wishes.try_recv();
                taken.send_replace(Some(Arc::new(sample)));
            }
        })?;
        Ok(Samples { wanted, latest })
    }

    /// As [`latest`](Self::latest), but waits only if the last sample is old: a page may ask for a thousand signals.
    pub(super) async fn recent(&self) -> Option<Arc<Taken>> {
        let last = self.latest.borrow().clone();
        match last.filter(|it| it.at.elapsed() < RECENT) {
            Some(last) => Some(last),
            None => self.latest().await,
        }
    }

    /// Returns a new sample if one comes soon, or else the last; `None`: there is none yet.
    pub(super) async fn latest(&self) -> Option<Arc<Taken>> {
        let mut latest = self.latest.clone();
        let last = latest.borrow_and_update().clone();
        if last.as_ref().is_some_and(|it| it.at.elapsed() < it.lasts) {
            return last;
        }
        // Fails if another request has asked already.
        let _ = self.wanted.try_send(());
        let _ = timeout(SAMPLE_WAIT, latest.changed()).await;
        latest.borrow().clone()
    }
}

/// Takes a sample. `listings`: the last answer of each job, by home proxy, which stands in if it does not answer now.
fn take(daemon: &Daemon, sampler: &mut Sampler, listings: &mut HashMap<i32, Listing>) -> Taken {
    let (mut before, mut old, mut failures) =
        (std::mem::take(listings), HashSet::new(), Vec::new());
    let answers = job::ask_all(|job| job.within(JOB_TIMEOUT).list());
    let answers = answers.inspect_err(|error| failures.push(format!("{error:#}")));
    for (proxy, answer) in answers.unwrap_or_default() {
        let listing = answer.unwrap_or_else(|error| {
            failures.push(format!(
                "the job of home proxy {proxy} does not answer: {error:#}"
            ));
            let last = before.remove(&proxy).unwrap_or_default();
            old.extend(last.processes.iter().map(|it| (it.pid, it.began)));
            last
        });
        listings.insert(proxy, listing);
    }
    let cost: f64 = listings.values().map(|it| sane(it.cost)).sum();
    let left_out = listings
        .values()
        .map(|it| it.left_out)
        .fold(0, u64::saturating_add);
    let status = api::status(daemon).ok();
    let node = status
        .as_ref()
        .map(|it| it.name.clone())
        .unwrap_or_default();
    let own = status.map(|status| (status, Some(guests::list(daemon))));
    let sample = sampler.sample((listings.values().cloned().collect(), failures), own, false);
    Taken {
        state: State::of(node, sample, &old, left_out),
        at: Instant::now(),
        lasts: Duration::from_secs_f64(cost * LASTS_OF_COST).clamp(LASTS_MIN, LASTS_MAX),
    }
}
