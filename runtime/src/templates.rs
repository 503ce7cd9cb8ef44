//! The [templates](image::template) of this host.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use image::Image;
use paging::template::Memory;
use protocol::LaneError;
use sys::thread::lock;

/// The memory of each template, by its number. The tracer has their processes.
#[derive(Default)]
pub(crate) struct Templates(Mutex<HashMap<u64, Arc<Memory>>>);

impl Templates {
    pub(crate) fn add(&self, number: u64, memory: &Arc<Memory>) {
        lock(&self.0).insert(number, Arc::clone(memory));
    }

    pub(crate) fn remove(&self, number: u64) {
        lock(&self.0).remove(&number);
    }

    pub(crate) fn find(&self, number: u64) -> Option<Arc<Memory>> {
        lock(&self.0).get(&number).cloned()
    }

    /// Adds those pages of a template to an image and its `pages` that its body cannot inherit.
    pub(crate) fn complete(
        &self,
        number: u64,
        image: &mut Image,
        pages: &mut Vec<u8>,
    ) -> Result<(), LaneError> {
        let memory = self.find(number).ok_or(std::io::ErrorKind::NotFound.into());
        let completed = memory.and_then(|memory| memory.complete(image, pages));
        let doing = "read the memory that it shares with its siblings";
        completed.map_err(|source| LaneError::Io { doing, source })
    }
}
