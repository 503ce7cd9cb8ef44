//! The hosts of a job: the nodes that its programs may run on, each started when it is first used.

pub(crate) mod body_queries;
pub(crate) mod body_usage;
pub(crate) mod host;
pub(crate) mod log;
pub(crate) mod logins;
pub(crate) mod message_count;
pub(crate) mod nodes;
pub(crate) mod open_lanes;
pub(crate) mod outbox;
pub(crate) mod processor;
pub(crate) mod timeout;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use node::api::job_setup::Setup;
use reasons::Reason;
use sys::thread::lock;

pub(crate) use host::Host;
use log::Log;
use nodes::Nodes;

/// All hosts of a job.
pub(crate) struct Hosts {
    /// The nodes.
    pub(crate) nodes: Nodes,
    /// Whether the job has needed a host.
    pub(crate) demand: Arc<logins::Demand>,
    /// Why no host may be started.
    refusal: Option<Reason>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The last host of each node.
    by_node: BTreeMap<u32, Arc<Host>>,
    /// How many hosts there have been.
    count: u64,
    logs: Vec<Log>,
}

impl Hosts {
    /// Creates an empty list; `refusal`: why no host may ever be started.
    pub(crate) fn of(setup: &Setup, refusal: Option<Reason>) -> Hosts {
        Hosts {
            nodes: Nodes::of(setup),
            demand: Arc::default(),
            refusal,
            known: Mutex::default(),
        }
    }

    /// Returns the host on `node`, if it takes guests.
    ///
    /// # Errors
    /// Why there is none.
    pub(crate) fn ready(&self, node: u32) -> Result<Arc<Host>, Reason> {
        let host = lock(&self.known).by_node.get(&node).cloned();
        let host = host.ok_or_else(|| Reason::NodeNotStarted(self.nodes.name(node)))?;
        host.check().map(|()| host)
    }

    /// Whether no other host has been started on the node of `host` since.
    pub(crate) fn is_latest(&self, host: &Host) -> bool {
        lock(&self.known)
            .by_node
            .get(&host.node)
            .is_some_and(|latest| latest.number == host.number)
    }

    /// Returns why no node but home may be used.
    pub(crate) fn refusal(&self) -> Option<&Reason> {
        self.refusal.as_ref()
    }

    /// Returns the latest host of each node.
    pub(crate) fn all(&self) -> Vec<Arc<Host>> {
        lock(&self.known).by_node.values().cloned().collect()
    }

    /// Returns all hosts that take guests, by node.
    pub(crate) fn all_ready(&self) -> Vec<Arc<Host>> {
        let known = lock(&self.known);
        let ready = known.by_node.values().filter(|host| host.check().is_ok());
        ready.cloned().collect()
    }

    /// As [`all_ready`](Self::all_ready), without the near host.
    pub(crate) fn others_ready(&self) -> Vec<Arc<Host>> {
        let mut hosts = self.all_ready();
        hosts.retain(|host| !host.is_near());
        hosts
    }

    /// Returns the hosts on other nodes that take guests, or are about to.
    pub(crate) fn others_started(&self) -> Vec<Arc<Host>> {
        let known = lock(&self.known);
        let started = known
            .by_node
            .values()
            .filter(|host| !host.is_lost() && !host.is_near());
        started.cloned().collect()
    }

    /// Waits for the last log lines of all hosts.
    pub(crate) fn finish_logs(&self) {
        let logs = std::mem::take(&mut lock(&self.known).logs);
        logs.into_iter().for_each(Log::finish);
    }

    /// Keeps the log of a host that has started, for [`Hosts::finish_logs`].
    pub(crate) fn keep_log(&self, log: Log) {
        lock(&self.known).logs.push(log);
    }

    /// Returns the host on `node`, in any state, and whether it has yet to be started.
    pub(crate) fn enter(&self, node: u32) -> Result<(Arc<Host>, bool), Reason> {
        if let Some(refusal) = &self.refusal {
            return Err(refusal.clone());
        }
        let mut known = lock(&self.known);
        if let Some(host) = known.by_node.get(&node).filter(|host| !host.is_lost()) {
            return Ok((Arc::clone(host), false));
        }
        known.count += 1;
        let host = Host::new(node, &self.nodes, known.count);
        let host = Arc::new(host.map_err(|error| Reason::Failed(format!("{error:#}")))?);
        known.by_node.insert(node, Arc::clone(&host));
        Ok((host, true))
    }
}
