//! The node of a job: where its programs start unless slots decide. Under `--survive` another node takes the place of a lost one.
//!
//! The guests of that are recovered at home, and sent on from there. No node is chosen that the job has lost
//! before, unless it has been away since: a program that brings down its hosts ends up at home.

use std::collections::BTreeSet;
use std::sync::Arc;

use node::api::daemon::Client;
use node::api::job::{HOME_NODE, Kept};
use node::api::job_setup::Setup;
use reasons::Reason;
use sys::thread::SMALL_STACK_BYTES;

use crate::accounting::fact::Fact;
use crate::accounting::ledger::Ledger;
use crate::accounting::narrator::Narrator;
use crate::hosts::Host;
use crate::hosts::Hosts;
use crate::hosts::nodes::Nodes;
use crate::inbox::Inbox;
use crate::inbox::{Destination, Request};
use crate::job::Job;
use crate::launch::Launcher;
use crate::tracer::Core;

/// Returns whether processes that have come home for a call, or from a lost host, go back to the job's node. In a cluster they go
/// where they finish soonest instead, which `--lock` forbids; but under `--survive` every fork brings its process home.
pub(super) fn takes_back(setup: &Setup) -> bool {
    let is_locked = setup.survive && setup.kept == Kept::Locked;
    (setup.cluster.is_none() || is_locked) && setup.node != HOME_NODE
}

pub(super) struct JobNode {
    setup: Arc<Setup>,
    hosts: Arc<Hosts>,
    ledger: Arc<Ledger>,
    narrator: Arc<Narrator>,
    inbox: Arc<Inbox>,
    launcher: Launcher,
    /// The one of the job's setup, until that is replaced.
    number: u32,
    /// Under `--survive`: the nodes that the job has lost.
    lost: BTreeSet<u32>,
}

impl JobNode {
    pub(super) fn new(job: &Arc<Job>) -> JobNode {
        JobNode {
            setup: Arc::clone(&job.setup),
            hosts: Arc::clone(&job.hosts),
            ledger: Arc::clone(&job.ledger),
            narrator: Arc::clone(&job.narrator),
            inbox: Arc::clone(&job.inbox),
            launcher: Launcher::of(job),
            number: job.setup.node,
            lost: BTreeSet::new(),
        }
    }

    pub(super) fn is_home(&self) -> bool {
        self.number == HOME_NODE
    }

    /// Returns its host, or why programs run at home.
    pub(super) fn host(&self) -> Result<Arc<Host>, Reason> {
        if !self.is_home() {
            return self.hosts.ready(self.number);
        }
        let chosen = || self.setup.first_reason.clone().map(Reason::Chosen);
        Err(self
            .hosts
            .refusal()
            .cloned()
            .or_else(chosen)
            .unwrap_or(Reason::AskedHome))
    }

    /// Begins to migrate process `pid` there, or records why it stays.
    pub(super) fn send(&self, core: &mut Core, pid: i32) {
        if let Err(why) = self
            .host()
            .and_then(|host| core.migrate(pid, &Destination::Host(host)))
        {
            self.ledger.record(pid, Fact::Refused { reason: &why });
        }
    }

    /// Begins to look for another node, if that of the `lost` host was the job's.
    pub(super) fn lose(&mut self, lost: &Host) {
        let setup = &self.setup;
        if !setup.survive || lost.is_near() {
            return;
        }
        self.lost.insert(lost.node);
        // Under `--best` the slots place each program.
        if lost.node != self.number || setup.best && !takes_back(setup) {
            return;
        }
        let (setup, hosts) = (Arc::clone(setup), Arc::clone(&self.hosts));
        let (launcher, inbox, lost) = (
            self.launcher.clone(),
            Arc::clone(&self.inbox),
            self.lost.clone(),
        );
        let find = move || {
            let mut nodes = candidates(&setup, &hosts.nodes, &lost).into_iter();
            if let Some(host) = nodes.find_map(|node| launcher.reach(node).ok()) {
                inbox.request(Request::Replacement { host });
            }
        };
        if let Err(error) = sys::thread::spawn("replace-node", SMALL_STACK_BYTES, find) {
            tracing::warn!("no thread to look for another node: {error}");
        }
    }

    /// Begins to start a host on a lost `node` that is back, if that is still the job's.
    pub(super) fn regain(&mut self, node: u32) {
        self.lost.remove(&node);
        let (launcher, inbox) = (self.launcher.clone(), Arc::clone(&self.inbox));
        let start = move || {
            launcher
                .reach(node)
                .map(|host| inbox.request(Request::Replacement { host }))
        };
        if node == self.number
            && let Err(error) = sys::thread::spawn("regain-node", SMALL_STACK_BYTES, start)
        {
            tracing::warn!("no thread to start a host: {error}");
        }
    }

    /// Becomes the node of `host`. Returns `false` if that is lost by now, too.
    pub(super) fn replace_by(&mut self, host: &Host) -> bool {
        let is_same = std::mem::replace(&mut self.number, host.node) == host.node;
        if host.is_lost() {
            self.lose(host);
            return false;
        }
        let text = || match is_same {
            true => format!("node {} is the job's node again", host.name),
            false => format!("node {} is the job's node from now on", host.name),
        };
        self.narrator.say(text);
        true
    }
}

/// Returns the nodes that may take the job's guests, those with most idle cores first.
fn candidates(setup: &Setup, nodes: &Nodes, lost: &BTreeSet<u32>) -> Vec<u32> {
    let mut numbers = match setup.cluster {
        None => Vec::from_iter(nodes.numbers()),
        Some(_) => {
            let status = Client::connect().and_then(Client::status);
            let names = status.iter().flat_map(|status| status.idlest_first());
            Vec::from_iter(names.filter_map(|name| nodes.find(&name).ok()))
        }
    };
    let is_allowed = |node| {
        setup
            .allowed
            .as_ref()
            .is_none_or(|names| names.contains(&nodes.name(node)))
    };
    numbers.retain(|node| !lost.contains(node) && is_allowed(*node));
    numbers
}
