//! Lanes on which the pages of a process follow it to its host.
//!
//! On one lane all pages are sent, in order; on another those that the process misses meanwhile.
//! When the host has all, the deputy's memory, which they were read from, is unmapped. Pages of a
//! process that has come from another host are still there, and pass through here.

use std::sync::Arc;

use paging::{From, PagesError, relay_all, relay_wanted, send_all, send_wanted};
use protocol::messages::pages::{Opening, Which};
use protocol::{Kind, LaneError, Receiver, Sender};

use crate::accounting::fact::Fact;
use crate::hosts::host::Host;
use crate::hosts::open_lanes::Open;
use crate::inbox::Order;
use crate::job::Job;
use crate::migration::to_home::postcopy::Offer;
use crate::process::deputies::Deputies;
use crate::process::deputy::Deputy;

/// Serves a lane of `host` that is about pages, until it ends.
pub(crate) fn serve(
    job: &Arc<Job>,
    host: &Arc<Host>,
    lane: (Sender, Receiver),
    open: Open,
    opening: Opening,
) {
    if let Which::Offered | Which::OfferedWanted = opening.which {
        return job.arrivals.offered(host, opening, lane, open);
    }
    if opening.which == Which::Template {
        return job.templates.serve(host, opening.departure, lane);
    }
    let (mut sender, mut receiver) = lane;
    let pid = opening.pid;
    if opening.which == Which::OfferedBefore {
        let approach = job.approaches.of(pid);
        return match approach.filter(|approach| approach.number == opening.departure) {
            Some(approach) => approach.serve(&job.memory, host, (sender, receiver)),
            None => tracing::debug!("process {pid} comes no more"),
        };
    }
    if opening.which == Which::Before {
        return match job.precopies.of(pid, opening.departure) {
            Some(copy) => copy.serve(host, sender, receiver, |result| {
                let copy = Arc::clone(&copy);
                job.inbox.order(Order::Preceded { copy, result });
            }),
            None => tracing::debug!("process {pid} leaves no more"),
        };
    }
    let current = |deputy: &Arc<Deputy>| deputy.kept().departure() == opening.departure;
    let Some(deputy) = job.deputies.deputy_at(host, pid).filter(current) else {
        return tracing::debug!("pages of process {pid}, which has gone on since");
    };
    let later = deputy.kept().later();
    let from = From { pid, later: &later };
    let check = || still_its_own(&job.deputies, &deputy);
    let served = match (opening.which, deputy.kept().offer()) {
        (Which::All, Some(offer)) => relay(job, &deputy, &offer, &mut receiver, &mut sender),
        (Which::Wanted, Some(offer)) => offer
            .wanted()
            .map_err(PagesError::from)
            .and_then(|mut source| relay_wanted(&mut (sender, receiver), &mut source)),
        (Which::Wanted, None) => send_wanted(from, &mut sender, &mut receiver, check),
        (Which::All, None) => send_all(from, &mut sender, check)
            .and_then(|()| complete(job, &deputy, &mut receiver, &mut sender)),
        _ => complete(job, &deputy, &mut receiver, &mut sender),
    };
    match served {
        Ok(()) | Err(PagesError::Lane(LaneError::Closed)) => {}
        Err(error) => tracing::debug!("lane for pages of process {pid}: {error}"),
    }
}

/// Relays all pages that follow from the process's previous host, which is notified when they have
/// arrived.
fn relay(
    job: &Job,
    deputy: &Arc<Deputy>,
    offer: &Offer,
    receiver: &mut Receiver,
    sender: &mut Sender,
) -> Result<(), PagesError> {
    let (mut to_source, mut source) = offer.all()?;
    relay_all(&mut source, sender)?;
    complete(job, deputy, receiver, sender)?;
    to_source.begin();
    Ok(to_source.send(Kind::Complete, 0)?)
}

/// Checks that the pages do not belong to a later program, which the process has executed.
fn still_its_own(deputies: &Deputies, deputy: &Arc<Deputy>) -> Result<(), LaneError> {
    match deputies.deputy(deputy.pid) {
        Some(now) if Arc::ptr_eq(&now, deputy) => Ok(()),
        _ => Err(LaneError::Closed),
    }
}

/// Waits until the host has all pages; answers it when the memory is dropped.
fn complete(
    job: &Job,
    deputy: &Arc<Deputy>,
    receiver: &mut Receiver,
    sender: &mut Sender,
) -> Result<(), PagesError> {
    if receiver.recv()?.kind != Kind::Complete {
        return Err(PagesError::Malformed("another frame than the last one"));
    }
    if job.memory.give_up(deputy) {
        job.ledger.record(deputy.pid, Fact::Complete);
        sender.begin();
        sender.send(Kind::Complete, 0)?;
    }
    Ok(())
}
