//! Messages from home on the control lane: most are for the tracer, others start a thread.

use std::sync::Arc;
use std::time::Duration;

use node::resources::cpu_quota;
use protocol::Receiver;
use protocol::messages::control::{self, BodyId, ToHost};
use reasons::Reason;

use crate::arrival::Arrival;
use crate::background::STACK_BYTES;
use crate::inbox::Order;
use crate::migration::{files, images, precopy, templates};
use crate::supervisor::Supervisor;

/// Starts the thread that receives them, until home is lost.
pub(crate) fn start(supervisor: &Arc<Supervisor>, receiver: Receiver) -> std::io::Result<()> {
    let supervisor = Arc::clone(supervisor);
    sys::thread::spawn("control", STACK_BYTES, move || {
        receive(&supervisor, receiver);
    })?;
    Ok(())
}

fn receive(supervisor: &Arc<Supervisor>, mut receiver: Receiver) {
    loop {
        let message = receiver.recv().and_then(|frame| {
            supervisor.files.delegations.await_updates(frame.request);
            control::decode::<ToHost>(frame.payload)
        });
        match message {
            Ok(ToHost::Place { body }) => place(supervisor, body),
            Ok(ToHost::Prepare { pid, departure }) => precopy::start(supervisor, pid, departure),
            Ok(ToHost::Template { number }) => templates::start(supervisor, number),
            Ok(ToHost::Files { number }) => files::start(supervisor, number),
            Ok(ToHost::Object { object, news }) => {
                let (files, home) = (&supervisor.files.local, &supervisor.home);
                supervisor
                    .shared_memory
                    .objects
                    .hear(object, news, files, home);
            }
            Ok(message) => supervisor.inbox.send(Order::Home(message)),
            Err(error) => {
                tracing::debug!("control lane: {error}");
                supervisor.home.set_lost();
                return supervisor.inbox.send(Order::Over);
            }
        }
    }
}

/// Time for measuring home's clocks precisely while a process is stopped.
const CLOCKS_MAX: Duration = Duration::from_millis(2);

/// Fetches a program that home wants to run here.
fn place(supervisor: &Arc<Supervisor>, body: BodyId) {
    let own = Arc::clone(supervisor);
    let fetch = move || {
        let takes_later = own.settings.userfaults.is_some() && cpu_quota::allows_post_copy();
        let compared = own
            .clocks
            .compare(&own.lanes, body.pid, CLOCKS_MAX, &|link| {
                link.ask_for_image(takes_later)
            });
        let arrived = compared.and_then(|(link, seen)| {
            let arrival = images::receive(&own, link)?;
            Ok(Arrival { seen, ..arrival })
        });
        match arrived {
            Ok(arrival) => own.inbox.send(Order::Arrive(Box::new(arrival))),
            Err(error) => own.home.tell_cannot(body, Reason::failed(error)),
        }
    };
    if let Err(error) = sys::thread::spawn("migrate-in", STACK_BYTES, fetch) {
        supervisor.home.tell_cannot(
            body,
            Reason::Failed(format!("cannot start a thread: {error}")),
        );
    }
}
