//! What only the tracer knows of a body. All of it ends with the body.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use image::interrupted_calls::Unfinished;
use image::interrupted_calls::wait_start::Seen;
use image::schema::PageRun;
use protocol::messages::control::{Apart, Intent};
use reasons::Reason;
use sys::ptrace::SignalInfo;

use super::to_home::precopy::Preceding;
use super::to_home::refused_instruction::RefusedInstructions;
use super::to_home::requests::Request;
use super::to_home::snapshots::Baseline;
use crate::guest::Process;
use crate::guest::phase::Phase;
use crate::host_tid::HostTid;

/// The tracer's state of one body.
pub(crate) struct Body {
    pub(crate) process: Arc<Process>,
    /// Empty in the phases `Running` and `Retired`.
    pub(crate) departure: Departure,
    /// A recall that begins when home has answered the last image, and all pages of the body have arrived.
    pub(crate) next_recall: Option<Recall>,
    /// Why the last attempt to migrate for a call has failed, unless that was transient.
    pub(crate) refusal: Option<Reason>,
    /// Memory that is being pre-copied home.
    pub(crate) precopy: Option<Preceding>,
    /// The last snapshot that home has of it.
    pub(crate) baseline: Option<Baseline>,
    pub(crate) refused: RefusedInstructions,
    /// Whether the room of its C library for saved registers has been enlarged since the program's start here.
    pub(crate) has_register_room: bool,
    /// Its deputy has been killed, and waits for what it has written.
    pub(crate) owes_flush: bool,
}

/// Home's order to send an image.
#[derive(Clone, Copy, Default)]
pub(crate) struct Recall {
    pub(crate) number: u64,
    /// Which memory may be copied apart from the image.
    pub(crate) apart: Apart,
    pub(crate) intent: Intent,
}

/// One attempt of a body to migrate home.
#[derive(Default)]
pub(crate) struct Departure {
    /// Threads that wait for home's decision, in the phase `Asking`.
    pub(crate) requests: Vec<Request>,
    /// Whether a thread cannot continue on this host.
    pub(crate) needs_home: bool,
    /// From the phase `Stopping` on.
    pub(crate) recall: Recall,
    /// When the threads were told to stop.
    pub(crate) since: Option<Instant>,
    /// Signals that threads are to receive at home.
    pub(crate) signals: HashMap<HostTid, SignalInfo>,
    /// Threads that are stopped, and the calls that this interrupted.
    pub(crate) held: HashMap<HostTid, Option<Unfinished>>,
    /// Waits of the threads at the time when they were told to stop.
    pub(crate) waits: HashMap<HostTid, Seen>,
    /// Processes with the same memory that home was asked to recall as well.
    pub(crate) called: HashSet<i32>,
    /// Pages that are sent after the image, and the number for their lanes.
    pub(crate) follows: Option<(u64, Vec<PageRun>)>,
}

impl Body {
    pub(crate) fn new(process: &Arc<Process>) -> Body {
        Body {
            process: Arc::clone(process),
            departure: Departure::default(),
            next_recall: None,
            refusal: None,
            precopy: None,
            baseline: None,
            refused: RefusedInstructions::default(),
            has_register_room: false,
            owes_flush: false,
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.process.migration.phase()
    }

    /// The only place where the phase of a body changes. Returns the departure that this ends, or an empty one.
    pub(crate) fn enter(&mut self, next: Phase) -> Departure {
        self.process.migration.enter(self.process.pid, next);
        match next {
            Phase::Running | Phase::Retired => std::mem::take(&mut self.departure),
            _ => Departure::default(),
        }
    }

    pub(crate) fn end_precopy(&mut self) {
        if let Some(precopy) = self.precopy.take() {
            precopy.outgoing.end();
        }
    }
}
