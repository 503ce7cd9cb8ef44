//! A thread that follows what the nodes offer the job, and tells the node daemon what the job holds and has done.
//!
//! A job without slots needs that only while it computes.

use std::collections::{BTreeMap, HashSet};
use std::mem::take;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Thread;
use std::time::Duration;

use cluster::learned::Entry;
use cluster::link::Link;
use cluster::load::Load;
use cluster::nodes::{Counts, Offer, Terms};
use cluster::tuning::ROUND;
use node::api::daemon::{Cores, Logins};
use node::api::job::HOME_NODE;
use node::api::scheduling::{Moved, Report};
use node::progress::Pace;
use node::resources::memory::Meter;
use sys::thread::{SMALL_STACK_BYTES, lock};

use super::daemon::{self, COMMAND_TIMEOUT, TIMEOUT};
use super::node_id;
use crate::accounting::obstacles::Obstacle;
use crate::hosts::logins;
use crate::inbox::{Offered, Request};
use crate::job::Job;

/// Time between two questions while hosts are about to join.
const LOGIN_INTERVAL: Duration = Duration::from_millis(50);

/// The tracer's end of that thread.
#[derive(Clone)]
pub(super) struct Offers(Arc<Shared>);

struct Shared {
    job: Arc<Job>,
    news: Mutex<News>,
    /// `None` inside: there is no thread, so the offers stay as they are.
    thread: OnceLock<Option<Thread>>,
}

#[derive(Default)]
struct News {
    /// `None`: the job holds what its command was granted.
    held: Option<Counts>,
    report: Report,
    /// Whether the thread waits until there is something to say.
    is_resting: bool,
    has_remembered: bool,
}

impl News {
    fn is_empty(&self) -> bool {
        self.held.as_ref().is_none_or(Counts::is_empty) && self.report.is_empty()
    }
}

impl Offers {
    pub(super) fn of(job: &Arc<Job>) -> Offers {
        let (job, news, thread) = (Arc::clone(job), Mutex::default(), OnceLock::new());
        Offers(Arc::new(Shared { job, news, thread }))
    }

    /// Gets the first offers of a job with slots. Its command has not begun yet.
    pub(super) fn begin(&self) {
        let setup = &self.0.job.setup;
        if (setup.spares_home || setup.tasks.is_some()) && setup.cluster.is_none() {
            offer_private_cluster(&self.0.job);
        } else if setup.best && setup.cluster.is_some() {
            // Tools count the cores only once.
            let logins = self.renew(setup.jobs.as_ref().map_or(COMMAND_TIMEOUT, |_| TIMEOUT));
            self.start(Some(logins));
        }
    }

    /// Passes on what the job holds, and what it has learned.
    pub(super) fn tell(&self, held: Counts, lessons: Vec<Entry>) {
        self.add_news(|news| {
            news.held = Some(held);
            news.report.lessons.extend(lessons);
        });
    }

    /// Passes on what has come of a granted move.
    pub(super) fn tell_moved(&self, moved: Moved) {
        self.add_news(|news| news.report.moved.push(moved));
    }

    fn add_news(&self, add: impl FnOnce(&mut News)) {
        if self.0.job.setup.cluster.is_none() {
            return;
        }
        let mut news = lock(&self.0.news);
        add(&mut news);
        if !news.is_empty()
            && let Some(thread) = self.start(None)
            && take(&mut news.is_resting)
        {
            thread.unpark();
        }
    }

    /// Says the last, with these `lessons`. Waits for the daemon.
    pub(super) fn finish(&self, lessons: Vec<Entry>) {
        let mut report = take(&mut lock(&self.0.news).report);
        report.lessons.extend(lessons);
        if self.0.job.setup.cluster.is_some()
            && (!report.is_empty() || self.0.thread.get().is_some())
        {
            lock(&self.0.news).held = None;
            daemon::report(Report {
                has_ended: true,
                ..report
            });
        }
    }

    /// Starts the thread, unless it runs. It may know the `logins` already.
    fn start(&self, logins: Option<Logins>) -> Option<&Thread> {
        let start = || {
            let offers = self.clone();
            let started =
                sys::thread::spawn("offers", SMALL_STACK_BYTES, move || offers.follow(logins));
            started.map(|handle| handle.thread().clone()).ok()
        };
        self.0.thread.get_or_init(start).as_ref()
    }

    fn follow(&self, logins: Option<Logins>) {
        let job = &self.0.job;
        let (mut warned, mut pace) = (HashSet::new(), Pace::new(job.setup.audience));
        let mut logins = logins.unwrap_or_else(|| self.renew(TIMEOUT));
        job.hosts.demand.follow();
        loop {
            let new = logins
                .failures
                .iter()
                .filter(|line| warned.insert(String::clone(line)));
            new.for_each(|line| job.narrator.warn(line));
            let is_shown = |_: &String| pace.advance(job.began.elapsed());
            if let Some(line) = logins.progress.filter(is_shown) {
                job.narrator.show(line);
            }
            let is_needed = || logins.are_deferred && job.hosts.demand.is_raised();
            if !is_needed() {
                let is_joining = !logins.expected.is_empty() && !logins.are_deferred;
                std::thread::park_timeout(if is_joining { LOGIN_INTERVAL } else { ROUND });
            }
            if is_needed() && !logins::begin() {
                std::thread::sleep(ROUND);
            }
            let report = take(&mut lock(&self.0.news).report);
            if !report.is_empty() {
                daemon::report(report);
            }
            logins = self.renew(TIMEOUT);
            if !job.setup.best && self.begins_to_rest() {
                std::thread::park();
                logins = self.renew(TIMEOUT);
            }
        }
    }

    fn begins_to_rest(&self) -> bool {
        let mut news = lock(&self.0.news);
        news.is_resting = news.is_empty();
        news.is_resting
    }

    /// Asks for offers, and passes them on to the tracer. Returns the logins, if they concern the job.
    pub(super) fn renew(&self, timeout: Duration) -> Logins {
        let (held, is_new) = {
            let news = lock(&self.0.news);
            (news.held.clone(), !news.has_remembered)
        };
        let logins = ask(&self.0.job, held.as_ref(), is_new, timeout);
        lock(&self.0.news).has_remembered |= logins.is_some();
        logins.filter(|_| self.0.job.setup.best).unwrap_or_default()
    }
}

/// Returns the node on which process `pid` finishes soonest: home, if there is no daemon to ask. Waits for the tracer.
pub(crate) fn best(job: &Job, pid: i32) -> u32 {
    let (done, answer) = std::sync::mpsc::channel();
    // A daemon of this machine knows nothing of private nodes.
    if job.setup.cluster.is_some() {
        logins::await_while(|logins| !logins.expected.is_empty());
        if ask(job, None, true, TIMEOUT).is_some() {
            job.inbox.request(Request::Best {
                pid,
                done: done.clone(),
            });
        }
    }
    drop(done);
    answer.recv().unwrap_or(HOME_NODE)
}

fn ask(job: &Job, held: Option<&Counts>, is_new: bool, timeout: Duration) -> Option<Logins> {
    let nodes = &job.hosts.nodes;
    let cores = daemon::ask(&job.setup, held.map(|held| (held, nodes)), is_new, timeout).ok()?;
    for (node, why) in cores.unable.iter().filter(|_| job.setup.best) {
        job.obstacles
            .add(Obstacle::Unable(node.clone(), why.clone()));
    }
    let hosts =
        (cores.hosts.iter()).filter_map(|(name, cores)| Some((nodes.find(name).ok()?, *cores)));
    let expected = cores.logins.expected.values().copied();
    job.inbox.request(Request::Offers(Box::new(Offered {
        cores: hosts.chain([(HOME_NODE, cores.home)]).collect(),
        expected: expected.fold(0, u32::saturating_add),
        offers: daemon::numbered(&cores, nodes),
        version: cores.version,
        terms: cores.terms,
        learned: cores.learned,
    })));
    Some(cores.logins)
}

/// The nodes of a private cluster have no daemon. Each is this machine, so they add no cores to the job's number.
fn offer_private_cluster(job: &Job) {
    let (cores, memory) = (Cores::alone().home, Meter::of_machine(None).measure(&[]));
    let (nodes, allowed) = (&job.hosts.nodes, job.setup.allowed.as_ref());
    let is_allowed = |node: &u32| {
        *node != HOME_NODE && allowed.is_none_or(|names| names.contains(&nodes.name(*node)))
    };
    let offer = |node| {
        let load = Load {
            cores: cores as u16,
            ..Load::idle(node_id(node), memory.free)
        };
        Offer::new(load, Link::LOOPBACK)
    };
    job.inbox.request(Request::Offers(Box::new(Offered {
        cores: BTreeMap::from([(HOME_NODE, cores)]),
        offers: nodes
            .numbers()
            .filter(is_allowed)
            .chain([HOME_NODE])
            .map(offer)
            .collect(),
        terms: Terms::default(),
        ..Offered::default()
    })));
}
