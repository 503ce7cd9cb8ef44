//! Receives [templates](crate::templates). Each is filled on a lane of its own, and lasts as long as that.

use std::sync::{Arc, mpsc};

use paging::PagesError;
use paging::template::take;
use protocol::messages::pages::Which;

use crate::background::STACK_BYTES;
use crate::inbox::Order;
use crate::migration::postcopy;
use crate::supervisor::Supervisor;

/// Receives the template that home has announced.
pub(crate) fn start(supervisor: &Arc<Supervisor>, number: u64) {
    let own = Arc::clone(supervisor);
    let started = sys::thread::spawn("template", STACK_BYTES, move || {
        if let Err(error) = serve(&own, number) {
            tracing::debug!("template {number} ends: {error}");
        }
        own.templates.remove(number);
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
        templates.add(number, &memory);
        Ok(memory)
    };
    take(&mut lane, make, |base| templates.find(base))?;
    Ok(lane.1.recv().map(drop)?)
}
