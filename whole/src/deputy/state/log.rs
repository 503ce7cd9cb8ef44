//! How far the host's log has come.

use std::ffi::OsString;

use replica::Seq;

use crate::shared::wire::Summary;

#[derive(Default)]
pub(crate) struct Log {
    pub(crate) applied: Seq,
    /// See [`ToHome::Unsent`](crate::shared::wire::ToHome::Unsent).
    pub(crate) unsent: (Vec<(Seq, OsString)>, u64),
    /// The changes that did not reach home and that the host keeps, and how often it has named them.
    pub(crate) saved: Vec<Summary>,
    pub(crate) savings: u64,
}
