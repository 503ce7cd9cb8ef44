//! The seccomp filters that a program has installed itself. Its children, its next program and its next body get them too.

use std::sync::Mutex;

use image::process_state::own_filters::Filter;
use sys::thread::lock;

pub(crate) struct OwnFilters(Mutex<Vec<Filter>>);

impl OwnFilters {
    pub(super) fn new(filters: Vec<Filter>) -> OwnFilters {
        OwnFilters(filters.into())
    }

    pub(crate) fn add(&self, filter: Filter) {
        lock(&self.0).push(filter);
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.0).len()
    }

    /// In the order of their installation.
    pub(crate) fn all(&self) -> Vec<Filter> {
        lock(&self.0).clone()
    }
}
