//! The progress of a checkpoint.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};
use std::time::Instant;

use reasons::Reason;

use crate::checkpoint::spool::Spool;
use crate::hosts::Host;
use crate::process::inbox::{Done, Taken};

/// A checkpoint that has been asked for.
pub(crate) struct Saving {
    /// The process that was named.
    pub(super) first: i32,
    pub(crate) spool: Arc<Spool>,
    pub(super) done: Sender<Taken>,
    /// See [`Order::Save`](crate::process::inbox::Order::Save).
    pub(super) kill: Option<Receiver<()>>,
    /// Beginning of the present step, or its last progress.
    pub(super) since: Instant,
    /// Most processes so far that were being stopped at home, or held on hosts.
    pub(super) most_held: usize,
    /// Whether the processes are being stopped.
    pub(super) is_stopping: bool,
    /// Earliest time at which guests are recalled again.
    pub(super) next: Instant,
    /// The processes that the job had at the beginning.
    pub(super) known: HashSet<i32>,
    /// Guests whose images have shown that they have to be captured at home.
    pub(crate) come_home: HashSet<i32>,
    /// Hosts of the processes that have been guests meanwhile.
    pub(super) hosts: HashMap<i32, Arc<Host>>,
    /// Outcomes of recalls home.
    pub(super) outcomes: Receiver<(i32, Result<(), Reason>)>,
    /// Their sender.
    pub(super) recalled: Done,
    /// The last guest that its host has not sent, and why.
    pub(super) refusal: Option<(i32, String)>,
}

impl Saving {
    /// Says of process `pid` what is wrong with it.
    pub(super) fn about(&self, pid: i32, why: impl std::fmt::Display) -> String {
        match pid == self.first {
            true => why.to_string(),
            false => format!("process {pid}: {why}"),
        }
    }
}
