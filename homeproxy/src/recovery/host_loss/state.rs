//! The progress of the recovery from one loss.

use std::sync::Arc;
use std::time::Instant;

use reasons::Reason;

use crate::hosts::Host;

/// Lost bodies whose deputies are left.
pub(crate) struct Loss {
    pub(super) host: Arc<Host>,
    /// The processes; `None`: all guests of the host.
    pub(super) only: Option<Vec<i32>>,
    pub(super) what: Reason,
    /// Files that may lack what guests have written last.
    pub(super) incomplete: Vec<String>,
    /// Guests that end with the host.
    pub(super) killed: Vec<i32>,
    /// Whether a program has started again.
    pub(super) has_rerun: bool,
    pub(super) is_told: bool,
    pub(super) next: Instant,
    pub(super) deadline: Instant,
}
