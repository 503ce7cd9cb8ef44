//! Under `--survive` another node takes the place of a job's node that is lost.
//!
//! Its guests are recovered at home, and [sent on](crate::placement::send_back) from there. No node is chosen that the job has lost
//! before: a program that brings down its hosts ends up at home.

use std::collections::BTreeSet;
use std::sync::Arc;

use node::api::daemon::{Client, Node};
use sys::thread::SMALL_STACK_BYTES;

use crate::hosts::Host;
use crate::job::Job;
use crate::launch;
use crate::process::inbox::Order;
use crate::tracer::Tracer;

impl Tracer {
    /// Begins to look for another node, if `lost` was that of the job.
    pub(crate) fn replace(&mut self, lost: &Host) {
        if !self.job.setup.survive || lost.is_near() {
            return;
        }
        self.lost_nodes.insert(lost.node);
        // Under `--best` the daemon places each program.
        if lost.node != self.node || self.job.setup.best && !self.sends_back() {
            return;
        }
        let (job, lost) = (Arc::clone(&self.job), self.lost_nodes.clone());
        let find = move || {
            let mut nodes = candidates(&job, &lost).into_iter();
            if let Some(host) = nodes.find_map(|node| launch::reach(&job, node).ok()) {
                job.inbox.order(Order::Replacement { host });
            }
        };
        if let Err(error) = sys::thread::spawn("replace-node", SMALL_STACK_BYTES, find) {
            tracing::warn!("no thread to look for another node: {error}");
        }
    }

    /// Makes the node of `host` that of the job.
    pub(crate) fn replaced(&mut self, host: &Host) {
        self.node = host.node;
        if host.is_lost() {
            return self.replace(host);
        }
        let text = || format!("node {} takes the place of the lost one", host.name);
        self.job.narrator.say(text);
        self.send_back_soon();
    }
}

/// Returns the nodes that may take the job's guests, those with most idle cores first.
fn candidates(job: &Job, lost: &BTreeSet<u32>) -> Vec<u32> {
    let nodes = &job.hosts.nodes;
    let mut numbers = match job.setup.cluster {
        None => Vec::from_iter(nodes.numbers()),
        Some(_) => {
            let status = Client::connect().and_then(Client::status);
            // The first is home.
            let others = status.into_iter().flat_map(|of| of.nodes).skip(1);
            let mut up = Vec::from_iter(others.filter(|node| node.state() == "up"));
            let idle = |node: &Node| {
                node.load
                    .map_or(0.0, |of| f32::from(of.cores) - of.runnable)
            };
            up.sort_by(|a, b| idle(b).total_cmp(&idle(a)));
            Vec::from_iter(up.iter().filter_map(|node| nodes.find(&node.name).ok()))
        }
    };
    let is_allowed = |node| {
        job.setup
            .allowed
            .as_ref()
            .is_none_or(|names| names.contains(&nodes.name(node)))
    };
    numbers.retain(|node| !lost.contains(node) && is_allowed(*node));
    numbers
}
