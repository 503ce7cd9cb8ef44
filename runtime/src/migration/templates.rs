//! The [templates](image::template) of this host. Each is filled on a lane of its own, and lasts as long as that.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, mpsc};

use image::Image;
use paging::PagesError;
use paging::template::{Memory, take};
use protocol::LaneError;
use protocol::messages::pages::Which;
use sys::thread::lock;

use crate::background::STACK_BYTES;
use crate::inbox::Order;
use crate::migration::postcopy;
use crate::supervisor::Supervisor;

/// The memory of each template, by its number. The tracer has their processes.
#[derive(Default)]
pub(crate) struct Templates(Mutex<HashMap<u64, Arc<Memory>>>);

impl Templates {
    fn find(&self, number: u64) -> Option<Arc<Memory>> {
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

/// Receives the template that home has announced.
pub(crate) fn start(supervisor: &Arc<Supervisor>, number: u64) {
    let own = Arc::clone(supervisor);
    let started = sys::thread::spawn("template", STACK_BYTES, move || {
        if let Err(error) = serve(&own, number) {
            tracing::debug!("template {number} ends: {error}");
        }
        lock(&own.templates.0).remove(&number);
        own.inbox.send(Order::EndZygote { number });
    });
    if let Err(error) = started {
        // Home waits for the lane in vain, and sends each process whole.
        tracing::warn!("forked processes cannot share their memory: {error}");
    }
}

/// Serves the lane until home closes it.
fn serve(supervisor: &Supervisor, number: u64) -> Result<(), PagesError> {
    let templates = &supervisor.templates;
    let mut lane = postcopy::open(supervisor, 0, number, Which::Template)?;
    let make = |pid, areas| {
        protocol::fault_injection::point("template").map_err(|fault| fault.to_string())?;
        let (done, made) = mpsc::channel();
        supervisor.inbox.send(Order::StartZygote {
            number,
            pid,
            areas,
            done,
        });
        // The sender is dropped only if the runtime ends.
        let memory = Arc::new(made.recv().map_err(|_| "it ends")??);
        lock(&templates.0).insert(number, Arc::clone(&memory));
        Ok(memory)
    };
    take(&mut lane, make, |base| templates.find(base))?;
    Ok(lane.1.recv().map(drop)?)
}
