//! A program that has not reached its entry point yet.

use std::sync::Arc;
use std::time::Instant;

use crate::hosts::Host;

/// A program that begins at home.
pub(crate) struct Beginning {
    /// Where it goes then.
    pub(super) host: Arc<Host>,
    /// When it counts as begun; `None`: at its entry point.
    pub(super) due: Option<Instant>,
}
