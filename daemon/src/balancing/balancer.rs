//! Moves processes of this node's jobs that had better run elsewhere: the cluster's policy, carried
//! out.
//!
//! The home node decides for all of its own processes, wherever they run. For those elsewhere it
//! uses the load that their node has reported, so guests leave a node that drains or is short of
//! memory without that node asking. There is no other record than the jobs themselves: they are
//! found by their sockets, whenever they or this daemon began.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use cluster::distance::Route;
use cluster::explanation::Action;
use cluster::link::{Links, Traffic};
use cluster::link_table::SharedLinks;
use cluster::load::{Known, Load, NodeId};
use cluster::memory_in_transit::Seen;
use cluster::migration::{self, Order, Running, Step};
use cluster::move_budget::MoveBudget;
use cluster::moves::{Flight, Moves, View};
use cluster::program::{Need, Program};
use cluster::settings::Settings;
use node::api::job::{self, Client, HOME_NODE, Listing, Process};
use rand::seq::SliceRandom;
use sys::thread::lock;

use super::core_demand::Demand;
use super::moves_of_jobs::MovesOfJobs;
use super::node_permissions;
use super::pace::Pace;
use super::placement;
use super::process_samples::{self, Forwarded, Look, Looked, Looks};
use crate::{Daemon, STACK_BYTES};

/// Time from one look at this node's processes to the next, at least.
const STEP: Duration = Duration::from_millis(500);
/// The interval is at least this many times the CPU time that jobs need for a sample, so that
/// sampling takes little of a core.
const STEP_OF_LOOK: u32 = 20;
/// But not more than this.
const STEP_MAX: Duration = Duration::from_secs(10);
/// A process that arrived within this time may not have been sampled twice.
const FRESH: Duration = Duration::from_secs(2);
/// Least demand for a core of a guest that is not idle.
const DEMAND_MIN: f64 = 0.02;
/// Longest wait for a job's list of processes.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Most time that one sample spends on jobs that do not answer: the others are asked in the next.
const LOST_MAX: Duration = Duration::from_secs(2);
/// Processes that move at once, in all and of one job.
const MOVES_MAX: usize = 16;
const MOVES_OF_JOB_MAX: usize = 4;
/// Time after which a job of another node's is asked again: the pid of its home proxy may have been reused.
const NOT_OURS: Duration = Duration::from_secs(60);
/// Time after which a job that does not answer is asked again.
const SILENT: Duration = Duration::from_secs(10);
/// Greatest age of this node's own load figures.
const LOAD_AGE: Duration = Duration::from_millis(700);
/// Greatest age of this node's memory figures.
const OWN_AGE: Duration = Duration::from_millis(300);

/// What is noted about a move that is under way.
struct Ordered {
    proxy: i32,
    /// Until when the budget has paid for it; `None`: it is free.
    paid_until: Option<Duration>,
}

/// Looks after this node's processes.
struct Mover {
    daemon: Arc<Daemon>,
    looks: Looks,
    budget: MoveBudget,
    moves: Moves<Ordered>,
    moves_of_jobs: MovesOfJobs,
    /// When processes have left home, as long as its load may not show it.
    left: Vec<Duration>,
    /// Jobs that are not asked before then, by home proxy.
    passed_over: HashMap<i32, Instant>,
    /// Home proxies of this node's jobs that have answered in the last look.
    answered: HashSet<i32>,
    /// Calls that jobs have forwarded.
    calls: Forwarded,
    /// Receives the outcome of each move: the pid, whether the process has moved, and when.
    done: mpsc::Sender<(i32, bool, Duration)>,
    landed: mpsc::Receiver<(i32, bool, Duration)>,
}

/// Runs until the daemon ends.
pub(crate) fn run(daemon: &Arc<Daemon>) {
    let (done, landed) = mpsc::channel();
    let mut mover = Mover {
        daemon: Arc::clone(daemon),
        looks: Looks::default(),
        budget: MoveBudget::default(),
        moves: Moves::default(),
        moves_of_jobs: MovesOfJobs::default(),
        left: Vec::new(),
        passed_over: HashMap::new(),
        answered: HashSet::new(),
        calls: Forwarded::default(),
        done,
        landed,
    };
    let pace = Pace::new();
    loop {
        let cost = mover.step();
        thread::sleep(
            (cost * STEP_OF_LOOK)
                .max(pace.pause(cost))
                .clamp(STEP, STEP_MAX),
        );
    }
}

/// Reason why this process stays where it is, or where it would go; `None`: the process is unknown.
pub(crate) fn explain(daemon: &Daemon, pid: i32) -> Option<String> {
    let looked = lock(&daemon.looked).get(&pid).cloned()?;
    let surroundings = Surroundings::of(daemon)?;
    let here = surroundings.load(looked.here)?.load;
    let known = surroundings.others(looked.here);
    let step = Step {
        here: &here,
        processes: &[],
        known: &known,
        links: &surroundings.links,
        nodes: surroundings.nodes,
        in_flight: &[],
        leaving: 0,
        now: surroundings.now,
    };
    let process = surroundings.running(pid, &looked);
    let settings = placement::settings(daemon);
    let decision = migration::explain(&step, &process, &settings, &mut *lock(&daemon.random));
    let why = placement::words(daemon, looked.here, &decision);
    Some(match decision.action {
        Action::Stay => format!("stays, because {why}"),
        Action::Go(to) => format!("moves to {}, because {why}", daemon.name_of(to)?),
    })
}

/// State of the nodes at one moment.
struct Surroundings {
    /// Load of this node, as others see it.
    own: Load,
    /// Sustained demand for the cores here, and the guests' part of it.
    wanting: f32,
    guests: f32,
    known: Vec<Known>,
    links: SharedLinks,
    nodes: usize,
    now: Duration,
    /// Whether guests return only when they must.
    spares_home: bool,
}

impl Surroundings {
    /// `None`: this node's load has not been measured yet.
    fn of(daemon: &Daemon) -> Option<Surroundings> {
        let known = placement::known(daemon);
        let links = placement::links(daemon, &known);
        let view = lock(&daemon.view);
        let own = view.own?;
        Some(Surroundings {
            own,
            wanting: view.wanting.all as f32,
            guests: view.wanting.guests as f32,
            known,
            links,
            nodes: view.alive.len() + 1,
            now: daemon.began.elapsed(),
            spares_home: daemon.spares_home(),
        })
    }

    /// The load of a node that processes may leave, if it lives.
    fn load(&self, node: NodeId) -> Option<Known> {
        if node == self.own.node {
            let load = Load {
                runnable: self.wanting,
                runnable_own: (self.wanting - self.guests).max(0.0),
                ..self.own
            };
            let taken = self.now.saturating_sub(OWN_AGE);
            return Some(Known { load, taken });
        }
        let known = self.known.iter().find(|known| known.load.node == node);
        known.copied()
    }

    /// Counts memory in transit between nodes as if it had arrived.
    fn expect(&mut self, moves: &Moves<Ordered>, settings: &Settings) {
        for known in &mut self.known {
            moves.expect(known, settings);
        }
        let mut own = Known {
            load: self.own,
            taken: self.now.saturating_sub(OWN_AGE),
        };
        moves.expect(&mut own, settings);
        self.own = own.load;
    }

    /// Nodes that a process on node `here` could go to, its home not among them.
    fn others(&self, here: NodeId) -> Vec<Known> {
        let others = self.known.iter().filter(|known| known.load.node != here);
        others.copied().collect()
    }

    fn running<'a>(&self, pid: i32, looked: &'a Looked) -> Running<'a> {
        let at_home = looked.here == self.own.node;
        Running {
            process: number(pid),
            home: self.own.node,
            need: looked.need,
            used: looked.used,
            threads: looked.threads,
            came: looked.came,
            moves: looked.moves,
            is_placed: looked.is_placed,
            better: looked.better,
            home_load: (!at_home && !self.spares_home).then_some(Known {
                load: self.own,
                taken: self.now,
            }),
            rules: &looked.rules,
            leaving: looked.leaving,
            growth: looked.growth,
        }
    }
}

impl Mover {
    /// Looks, and orders what is right. Returns what the look has cost.
    fn step(&mut self) -> Duration {
        let now = self.daemon.began.elapsed();
        while let Ok((pid, has_moved, at)) = self.landed.try_recv() {
            let flight = self.moves.land(number(pid), has_moved);
            if let Some(paid_until) = flight.as_ref().and_then(|flight| flight.note.paid_until) {
                self.budget
                    .spend(at.saturating_sub(paid_until).as_secs_f64(), now);
            }
            if has_moved && flight.is_some_and(|flight| flight.from == self.daemon.me.node_id()) {
                self.left.push(now);
            }
            self.looks.tried(pid, has_moved, now);
            if !has_moved {
                self.moves_of_jobs.set_ordered(pid, None);
            }
        }
        self.left.retain(|at| now < *at + LOAD_AGE);
        let Some(surroundings) = Surroundings::of(&self.daemon) else {
            return Duration::ZERO;
        };
        let (looked, cost) = self.look(&surroundings);
        self.looks.retain(|pid| looked.contains_key(&pid));
        let lives = |process| i32::try_from(process).is_ok_and(|pid| looked.contains_key(&pid));
        let mut settings = placement::settings(&self.daemon);
        let passed = self.moves.end_round(lives, &mut settings, now);
        // Where samples are late, so are orders.
        settings.usher_ahead += passed.saturating_sub(STEP).as_secs_f64();
        self.moves_of_jobs.record(&self.daemon, &looked);
        lock(&self.daemon.looked).clone_from(&looked);
        for (pid, process) in &looked {
            // Processes in transit count on their new node.
            let node = self
                .moves
                .flight(number(*pid))
                .map_or(process.here, |flight| flight.to);
            // Of one that has just come it is not known whether it wants a core.
            let is_fresh = process.came.is_some_and(|came| now < came + FRESH);
            let is_starting =
                lock(&self.daemon.demand).is_starting(*pid, self.daemon.me.node_id(), now);
            if (process.is_sampled || is_fresh) && !is_starting || process.moves > 0 {
                let wants = process.need.cpu > 0.0 || is_fresh || process.leaving;
                self.record_demand(*pid, process, node, wants, &surroundings);
            }
        }
        if !self.daemon.config.balance.migrate {
            return cost;
        }
        let mut by_node: BTreeMap<NodeId, Vec<i32>> = BTreeMap::new();
        for (pid, process) in &looked {
            by_node.entry(process.here).or_default().push(*pid);
        }
        for (node, mut pids) in by_node {
            pids.sort_unstable();
            for order in self.decide(node, &pids, &looked, &settings) {
                self.carry_out(node, &order, &looked, &surroundings);
            }
        }
        cost
    }

    /// Records that a process runs on `node`, or is about to.
    fn record_demand(
        &self,
        pid: i32,
        process: &Looked,
        node: NodeId,
        wants: bool,
        surroundings: &Surroundings,
    ) {
        let computing =
            placement::computing(&process.need, &surroundings.own, node, &surroundings.links);
        let demand = Demand {
            node,
            // Some demand is left of any active guest, so that its link is watched.
            cores: if wants {
                computing.max(DEMAND_MIN)
            } else {
                0.0
            },
            traffic: process.need.traffic,
            is_sampled: true,
            at: self.daemon.began.elapsed(),
        };
        lock(&self.daemon.demand).set(pid, demand);
    }

    /// Decides which processes leave this node now.
    fn decide(
        &self,
        node: NodeId,
        pids: &[i32],
        looked: &HashMap<i32, Looked>,
        settings: &Settings,
    ) -> Vec<Order> {
        // Built again for each node: processes that were ordered somewhere before count there.
        let Some(mut surroundings) = Surroundings::of(&self.daemon) else {
            return Vec::new();
        };
        surroundings.expect(&self.moves, settings);
        let me = surroundings.own.node;
        let come = self.moves.flights().filter(|flight| flight.to == me);
        let come = come.count() as f32;
        surroundings.own.runnable += come;
        surroundings.own.runnable_own += come;
        if node == me {
            let wants = |pid: &&i32| {
                let process = looked.get(pid);
                process.is_some_and(|process| process.need.cpu > 0.0 && !process.leaving)
            };
            let stay = pids.iter().filter(wants).count() as f32;
            let go = self.moves.flights().filter(|flight| flight.from == me);
            let gone = (go.count() + self.left.len()) as f32;
            surroundings.wanting = (surroundings.wanting - gone).max(stay + surroundings.guests);
        }
        let Some(here) = surroundings.load(node) else {
            return Vec::new();
        };
        let known = surroundings.others(node);
        let processes: Vec<Running<'_>> = pids
            .iter()
            .filter_map(|pid| Some(surroundings.running(*pid, looked.get(pid)?)))
            .collect();
        let view = View {
            here,
            others: &known,
            links: &surroundings.links,
            nodes: surroundings.nodes,
            now: surroundings.now,
        };
        self.moves
            .decide(&view, &processes, settings, &mut *lock(&self.daemon.random))
    }

    /// Samples all processes of this node's jobs. Returns the CPU time that the jobs needed for it,
    /// too.
    fn look(&mut self, surroundings: &Surroundings) -> (HashMap<i32, Looked>, Duration) {
        let mut proxies = match job::all() {
            Ok(proxies) => {
                self.calls.retain(&proxies);
                proxies
            }
            Err(error) => {
                tracing::warn!("{error:#}");
                Vec::new()
            }
        };
        self.passed_over.retain(|_, until| Instant::now() < *until);
        let key = self.daemon.me.to_string();
        let settings = placement::settings(&self.daemon);
        let mut all = HashMap::new();
        // Every process can make sockets that look like jobs and do not answer. Jobs that have
        // answered come first, the others in any order.
        let answered = std::mem::take(&mut self.answered);
        proxies.shuffle(&mut *lock(&self.daemon.random));
        proxies.sort_by_key(|proxy| !answered.contains(proxy));
        let (mut cost, mut lost) = (Duration::ZERO, Duration::ZERO);
        for proxy in proxies {
            if self.passed_over.contains_key(&proxy) {
                continue;
            }
            if lost > LOST_MAX {
                break;
            }
            let asked = Instant::now();
            let wait = match list(proxy) {
                Ok(Some((uid, listing))) if listing.cluster.as_ref() == Some(&key) => {
                    let more = self.calls.more(proxy, listing.calls);
                    self.daemon.counters.calls.add(more);
                    let looked = self.look_at(proxy, uid, &listing, surroundings, &settings);
                    all.extend(looked);
                    self.answered.insert(proxy);
                    // A job can say anything.
                    cost += process_samples::seconds(listing.cost).min(STEP_MAX);
                    continue;
                }
                Ok(_) => NOT_OURS,
                Err(error) => {
                    tracing::debug!("the job of home proxy {proxy}: {error:#}");
                    lost += asked.elapsed();
                    SILENT
                }
            };
            self.passed_over.insert(proxy, Instant::now() + wait);
        }
        (all, cost)
    }

    fn look_at(
        &mut self,
        proxy: i32,
        uid: u32,
        listing: &Listing,
        surroundings: &Surroundings,
        settings: &Settings,
    ) -> Vec<(i32, Looked)> {
        let mut all = Vec::new();
        let allowed = node_permissions::nodes(
            &self.daemon,
            uid,
            listing.confined,
            listing.nodes.as_deref(),
        );
        let me = surroundings.own.node;
        for (name, rate) in listing.transfers.iter().take(surroundings.nodes) {
            if let Some(node) = self.daemon.id_of(name) {
                lock(&self.daemon.links).add_transfer(node, *rate);
            }
        }
        // A job can say anything: it has a say over its user's processes only.
        let may = |process: &&Process| uid == 0 || owner(process.pid) == Some(uid);
        for process in listing.processes.iter().filter(may) {
            let Some(here) = self.place(process, surroundings) else {
                continue;
            };
            let expected = self.expected(process, settings);
            let look = Look {
                process,
                kept: listing.kept,
                is_placed: listing.places,
                better: process
                    .better
                    .as_ref()
                    .and_then(|name| self.daemon.id_of(name)),
                allowed: allowed.as_ref(),
                here: &here,
                traffic: match (process.node, process.traffic) {
                    (HOME_NODE, _) => node::resources::io_calls::at_home(process.pid),
                    (_, Some(traffic)) if traffic.is_sane() => traffic,
                    // A job of an earlier release counts only calls.
                    _ => Traffic::of_round_trips(process.calls as f64),
                },
                route: (here.node != me)
                    .then(|| Route::new(surroundings.links.between(me, here.node))),
                expected,
                now: self.daemon.began.elapsed(),
            };
            let leaves = self.moves.flight(number(process.pid)).is_some();
            let mut looked = self.looks.look(&look, proxy, leaves);
            let of = number(process.pid);
            let seen = Seen {
                here: looked.here,
                moving: process.moving,
                memory: looked.need.memory,
            };
            // A host that did not answer has reported nothing.
            if process.memory.is_some() {
                self.moves.see(of, seen, look.now);
            }
            looked.growth = self.moves.footprints().growth(of);
            looked.need.memory = self.moves.footprints().moving(of).unwrap_or(seen.memory);
            all.push((process.pid, looked));
        }
        all
    }

    /// Load of the node where a process runs, if that is known and lives.
    fn place(&self, process: &Process, surroundings: &Surroundings) -> Option<Load> {
        let node = match process.node {
            HOME_NODE => surroundings.own.node,
            _ => self.daemon.id_of(&process.host)?,
        };
        surroundings.load(node).map(|known| known.load)
    }

    fn expected(&self, process: &Process, settings: &Settings) -> Need {
        let learned = lock(&self.daemon.learned);
        let (executable, arguments) = program(process.pid);
        learned.expect_or_guess(Program::new(&executable, &arguments), settings)
    }

    /// Starts a movement, and has a thread wait for it.
    fn carry_out(
        &mut self,
        from: NodeId,
        order: &Order,
        looked: &HashMap<i32, Looked>,
        surroundings: &Surroundings,
    ) {
        let (Action::Go(to), Ok(pid)) = (order.decision.action, i32::try_from(order.process))
        else {
            return;
        };
        let Some(process) = looked.get(&pid) else {
            return;
        };
        let proxy = process.proxy;
        let of_job = self
            .moves
            .flights()
            .filter(|f| f.note.proxy == proxy)
            .count();
        if self.moves.flights().count() >= MOVES_MAX
            || of_job >= MOVES_OF_JOB_MAX
            || !self.budget.try_spend(order.charge, surroundings.now)
        {
            // Ordered again in the next step, if that is right then.
            return;
        }
        let daemon = Arc::clone(&self.daemon);
        let (Some(from_name), Some(to_name)) = (daemon.name_of(from), daemon.name_of(to)) else {
            return;
        };
        self.record_demand(pid, process, to, true, surroundings);
        self.moves_of_jobs.set_ordered(pid, Some(to));
        let reason = order.decision.why;
        let why = placement::words(&daemon, from, &order.decision);
        let (what, user) = (format!("{}[{pid}]", process.name), owner(pid).unwrap_or(0));
        let done = self.done.clone();
        let started = sys::thread::spawn("migrate", STACK_BYTES, move || {
            let moved = migrate(proxy, pid, &to_name, &why);
            daemon.counters.moved(reason, moved.is_ok());
            let way = format!("{from_name} → {to_name}");
            daemon.event_of(
                Some(user),
                &match &moved {
                    Ok(()) => format!("{what} moved {way}: {why}"),
                    Err(error) => {
                        format!("{what} could not move {way}: {error:#}; tried because {why}")
                    }
                },
            );
            // Fails if the daemon ends.
            let _ = done.send((pid, moved.is_ok(), daemon.began.elapsed()));
        });
        if let Err(error) = started {
            return tracing::warn!("no thread to move process {pid}: {error}");
        }
        let now = self.daemon.began.elapsed();
        let paid_until = (order.charge > 0.0).then(|| now + process_samples::seconds(order.charge));
        let note = Ordered { proxy, paid_until };
        self.moves
            .depart(order.process, Flight { from, to, note }, now);
    }
}

/// A process as the policy knows it.
fn number(pid: i32) -> u64 {
    u64::from(pid.cast_unsigned())
}

/// The job's user and its listing; `None`: another process answers in its name, or this daemon may
/// not ask.
fn list(proxy: i32) -> anyhow::Result<Option<(u32, Listing)>> {
    let Some(client) = Client::of_own_job(proxy)? else {
        return Ok(None);
    };
    let uid = client.uid();
    let listing = client.within(LIST_TIMEOUT).list()?;
    Ok(Some((uid, listing)))
}

/// Moves a process of the job of this home proxy for the reason `why`, and waits for what comes of it.
pub(crate) fn migrate(proxy: i32, pid: i32, to: &str, why: &str) -> anyhow::Result<()> {
    let migrated = job::migrate_because(proxy, pid, to, why)?;
    match migrated.stayed.into_iter().next() {
        Some((_, why)) => bail!("{why}"),
        None => Ok(()),
    }
}

/// The user of process `pid`, if it lives.
pub(crate) fn owner(pid: i32) -> Option<u32> {
    let found = fs::metadata(format!("/proc/{pid}"));
    found.ok().map(|found| found.uid())
}

/// File and arguments of a process; nothing of one that is not for us to see.
fn program(pid: i32) -> (Vec<u8>, Vec<Vec<u8>>) {
    /// More than any shape of arguments needs, which are the only use of them.
    const BYTES_MAX: usize = 4096;
    let executable = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let mut words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    words.truncate(BYTES_MAX);
    let words = words.strip_suffix(&[0]).unwrap_or(&words);
    let arguments = words.split(|byte| *byte == 0).skip(1);
    let executable = executable.into_os_string().into_encoded_bytes();
    (executable, arguments.map(<[u8]>::to_vec).collect())
}
