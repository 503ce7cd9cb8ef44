//! The progress of an evacuation.

use std::sync::Arc;
use std::time::Instant;

use crate::hosts::Host;

/// A host that has guests left.
pub(crate) struct Evacuation {
    pub(super) host: Arc<Host>,
    pub(super) since: Instant,
    pub(super) next: Instant,
}
