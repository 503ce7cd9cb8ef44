//! The thread of one job: it gives the leader its work, waits for the end, and tells home.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use replica::NodeId;

use crate::host::calls;
use crate::host::container::fetch;
use crate::host::container::leader::Report;
use crate::host::files::Costs;
use crate::host::handlers::Handlers;
use crate::host::services::Services;
use crate::shared::job::{Channel, Exit, FILES_MAX, Inherited, Source, Spec, Work};
use crate::shared::saved::Purpose;
use crate::shared::stream::Stream;
use crate::shared::wire::{Ending, JobId, ToHome};
use crate::shared::{clock, local};

/// Gives a leader its job, and waits for the end. Returns that, and the files that the job was writing if it has been killed.
/// Calls `executed` when the command of a detached job runs.
pub(super) fn follow(
    (services, handlers): (&Services, &Arc<Handlers>),
    (job, leader): (JobId, &UnixStream),
    (mut spec, mut streams): (Spec, Vec<OwnedFd>),
    mut executed: impl FnMut(),
) -> (Result<Exit, String>, Vec<NodeId>) {
    let (terminator, saver, work) = (&services.terminator, &services.saver, spec.work);
    // A task's keeper has cleaned up.
    let mut saved = if work == Work::Task {
        Vec::new()
    } else {
        saver.shelf.take(Purpose::Cleanup)
    };
    let mut terms = fetch::Terms::default();
    if work.is_about_saved() {
        let siblings = (services.siblings.as_ref()).filter(|_| services.detached.is_none());
        terms.are_more_to_come = siblings.is_some_and(|siblings| siblings.check(leader));
        saver.save();
        saved.extend(saver.shelf.take(Purpose::Cleanup));
        saved.splice(..0, saver.shelf.take(Purpose::Changes));
        terms.spares = work == Work::Discard && saved.iter().any(|saved| saved.is_awaited);
        saved.retain(|saved| !(terms.spares && saved.is_awaited));
        (saved.iter()).for_each(|saved| saver.note_fetch(saved));
        if let Some(Ok(file)) = services.detached.as_ref().map(|job| job.open_conflicts()) {
            let (numbers, source) = (vec![libc::STDOUT_FILENO], Source::Stream(Channel::Log));
            spec.files.push(Inherited { numbers, source });
            streams.push(file.into());
            terms.logs_conflicts = true;
        }
    }
    saved.truncate(FILES_MAX);
    terms.owners = saved.iter().map(|saved| saved.owner.clone()).collect();
    let files = streams.iter().map(AsFd::as_fd);
    let files = Vec::from_iter(files.chain(saved.iter().map(|saved| saved.file.as_fd())));
    // If it fails, the leader's report says why.
    let _ = local::send(leader, &(&spec, terms), &files);
    drop((spec, streams));
    let mut incomplete = Vec::new();
    let exit = loop {
        match local::receive(leader) {
            Ok((Report::Leads(session), mut listener)) => {
                services.files.actors.lead(job, session);
                let handlers = Arc::clone(handlers);
                // Without a thread the listener is closed, and the job's calls fail.
                let _ = (listener.pop()).map(|it| {
                    calls::serve(it, &services.files.kernel, move |call| handlers.serve(call))
                });
            }
            Ok((Report::Executed, _)) => executed(),
            Ok((Report::IsStopped(is_stopped), _)) => services
                .files
                .home
                .send(&ToHome::IsStopped(job, is_stopped)),
            Ok((Report::Outlived, _)) => {
                (services.detached.iter()).for_each(|job| job.note_outlived())
            }
            Ok((Report::Abandoned(group), _)) => {
                services.files.processes.await_stop(group);
                incomplete = terminator.being_written(group);
                // The next receive finds the leader's end.
                let _ = local::send(leader, &(), &[]);
            }
            Ok((Report::Ended(exit), _)) if !terminator.is_killing() => break exit,
            // The job has been hung up on, or its leader has been killed.
            _ => {
                if work == Work::Detach {
                    // Nobody else could end its other processes.
                    terminator.kill();
                }
                let exit = Exit {
                    status: libc::SIGKILL,
                    ..Exit::default()
                };
                return (Ok(exit), terminator.date_back_after_kill());
            }
        }
    };
    terminator.date_back(&incomplete);
    if work.is_about_saved() || !saved.is_empty() {
        services.files.await_home(|replica| replica.barrier());
        let is_done = |exit: &Exit| !work.is_about_saved() || fetch::is_done(exit.status);
        saver.retire(saved, exit.as_ref().is_ok_and(is_done));
    }
    (exit, incomplete)
}

/// Tells home that a job has ended. `before`: the costs at its start.
pub(super) fn conclude(
    services: &Services,
    job: JobId,
    (report, incomplete): (Result<Exit, String>, Vec<NodeId>),
    streams: &[Arc<Stream>],
    before: &Costs,
) {
    let files = &services.files;
    let after = services.conclude();
    streams.iter().for_each(|stream| stream.conclude());
    let costs = files.costs(before.work);
    let held = costs
        .held
        .iter()
        .zip(before.held)
        .map(|(now, before)| *now - before);
    let ending = report.map(|exit| Ending {
        exit,
        after,
        now: clock::now(),
        waited: costs.waited - before.waited,
        misses: costs.misses - before.misses,
        locked: held.max().unwrap_or_default(),
        busy: costs.busy.saturating_sub(before.busy),
        incomplete,
    });
    files.actors.end(job);
    files.home.send(&ToHome::Ended(job, ending.map(Box::new)));
}
