//! The processes of this node's jobs, as the jobs list them. There is no other record: jobs are found by their sockets, whenever
//! they or this daemon began.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::learned::Usage;
use cluster::link::Traffic;
use cluster::load::NodeId;
use node::api::job::{self, Client, HOME_NODE, Kept, Listing, Move, Process};
use rand::seq::SliceRandom;
use sys::thread::lock;

use super::grants::sane;
use super::node_permissions;
use crate::Daemon;

/// Longest wait for a job's list of processes.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Most time that one look spends on jobs that do not answer: the others are asked in the next.
const LOST_MAX: Duration = Duration::from_secs(2);
/// Time after which a job of another node's is asked again: the pid of its home proxy may have been reused.
const NOT_OURS: Duration = Duration::from_secs(60);
/// Time after which a job that does not answer is asked again.
const SILENT: Duration = Duration::from_secs(10);

/// A process as its job has last listed it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Looked {
    /// Pid of its home proxy.
    pub(crate) proxy: i32,
    /// Name of the program, fit for a line of text.
    pub(crate) name: String,
    /// Node on which the process runs.
    pub(crate) here: NodeId,
    /// What it has used there.
    pub(crate) usage: Usage,
    /// Whether its host has reported that.
    pub(crate) is_reported: bool,
    /// The cores that it holds.
    pub(crate) cores: f64,
    /// Its start time, the seconds since then, the number of its moves, and the latest.
    pub(crate) began: u64,
    pub(crate) age: f64,
    pub(crate) moves: u32,
    pub(crate) last_move: Option<Move>,
    /// Whether it is in transit.
    pub(crate) leaving: bool,
    /// Whether it may be evicted, and to which nodes besides home; `None`: all.
    pub(crate) is_movable: bool,
    pub(crate) allowed: Option<Arc<[NodeId]>>,
}

/// Asks the jobs for their processes.
#[derive(Debug, Default)]
pub(super) struct Jobs {
    /// Jobs that are not asked before then, by home proxy.
    passed_over: HashMap<i32, Instant>,
    /// Home proxies of this node's jobs that have answered in the last look.
    answered: HashSet<i32>,
    calls: Forwarded,
}

impl Jobs {
    /// Returns all processes of this node's jobs, and the CPU time that the jobs have needed to list them.
    pub(super) fn look(&mut self, daemon: &Daemon) -> (HashMap<i32, Looked>, Duration) {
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
        let (key, mut all) = (daemon.me.to_string(), HashMap::new());
        // Every process can make sockets that look like jobs and do not answer. Jobs that have
        // answered come first, the others in any order.
        let answered = std::mem::take(&mut self.answered);
        proxies.shuffle(&mut *lock(&daemon.random));
        proxies.sort_by_key(|proxy| !answered.contains(proxy));
        proxies.retain(|proxy| !self.passed_over.contains_key(proxy));
        let (mut cost, mut lost) = (Duration::ZERO, Duration::ZERO);
        for proxy in proxies {
            if lost > LOST_MAX {
                break;
            }
            let asked = Instant::now();
            let wait = match list(proxy) {
                Ok(Some((uid, listing))) if listing.cluster.as_ref() == Some(&key) => {
                    daemon
                        .counters
                        .calls
                        .add(self.calls.more(proxy, listing.calls));
                    all.extend(look_at(daemon, proxy, uid, &listing));
                    self.answered.insert(proxy);
                    cost += Duration::from_secs_f64(sane(listing.cost)).min(LIST_TIMEOUT);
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
}

fn look_at(daemon: &Daemon, proxy: i32, uid: u32, listing: &Listing) -> Vec<(i32, Looked)> {
    let allowed = match listing.kept {
        Kept::Home => Some([].into()),
        _ => node_permissions::nodes(daemon, uid, listing.confined, listing.nodes.as_deref()),
    };
    let nodes = lock(&daemon.view).alive.len();
    for (name, rate) in listing.transfers.iter().take(nodes) {
        if let Some(node) = daemon.id_of(name) {
            lock(&daemon.links).add_transfer(node, *rate);
        }
    }
    let looked = |process: &Process| {
        let looked = Looked {
            proxy,
            name: name(process),
            here: match process.node {
                HOME_NODE => daemon.me.node_id(),
                _ => daemon.id_of(&process.host)?,
            },
            usage: Usage {
                cpu: process.cpu_there.map_or(0.0, sane),
                memory: process.memory.unwrap_or(0),
                traffic: process.traffic.filter(Traffic::is_sane).unwrap_or_default(),
                ..Usage::default()
            },
            is_reported: process.memory.is_some(),
            cores: sane(process.cores),
            began: process.began,
            age: process.age,
            moves: process.moves,
            last_move: process.last_move.clone(),
            leaving: process.moving,
            is_movable: listing.kept != Kept::Locked && !process.bound,
            allowed: allowed.clone(),
        };
        Some((process.pid, looked))
    };
    // A job can say anything: it has a say over its user's processes only.
    let may = |process: &&Process| uid == 0 || owner(process.pid) == Some(uid);
    listing
        .processes
        .iter()
        .filter(may)
        .filter_map(looked)
        .collect()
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

/// The user of process `pid`, if it lives.
pub(crate) fn owner(pid: i32) -> Option<u32> {
    let found = fs::metadata(format!("/proc/{pid}"));
    found.ok().map(|found| found.uid())
}

/// The title of a compiler or the name of another program, without characters that could control a terminal.
pub(crate) fn name(process: &Process) -> String {
    const LETTERS_MAX: usize = 64;
    let name = process.title.as_deref().unwrap_or(process.program_name());
    let letters = name.chars().take(LETTERS_MAX);
    job::shown(&String::from_iter(letters))
}

/// Calls that jobs had forwarded by their last report, by home proxy.
#[derive(Debug, Default)]
struct Forwarded(HashMap<i32, u64>);

impl Forwarded {
    /// Takes in a job's count of forwarded calls. Returns by how many it has grown since the last
    /// report.
    fn more(&mut self, proxy: i32, calls: u64) -> u64 {
        let before = self.0.insert(proxy, calls).unwrap_or(0);
        // Fewer: another job has the number.
        calls.checked_sub(before).unwrap_or(calls)
    }

    /// Forgets all but these. One that has not answered is still to be known when it does.
    fn retain(&mut self, proxies: &[i32]) {
        let proxies: HashSet<&i32> = proxies.iter().collect();
        self.0.retain(|proxy, _| proxies.contains(proxy));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_control_a_terminal() {
        let command = "/usr/bin/si\u{1b}m 3".to_owned();
        assert_eq!(
            name(&Process {
                command,
                ..Process::default()
            }),
            "si?m"
        );
    }

    #[test]
    fn calls_are_counted_once() {
        let mut forwarded = Forwarded::default();
        assert_eq!(forwarded.more(7, 10), 10);
        assert_eq!(forwarded.more(8, 1), 1);
        // Job 7 has not answered meanwhile.
        forwarded.retain(&[7, 8, 9]);
        assert_eq!(forwarded.more(7, 15), 5);
        assert_eq!(forwarded.more(7, 3), 3, "another has the number");
        forwarded.retain(&[8]);
        assert_eq!(forwarded.more(7, 3), 3);
        assert_eq!(forwarded.more(8, u64::MAX), u64::MAX - 1);
    }
}
