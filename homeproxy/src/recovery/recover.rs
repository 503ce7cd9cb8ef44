//! A guest whose host is lost continues at home from its [snapshot](crate::recovery).

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use image::ImageError;
use node::api::daemon::{Client, Request};
use reasons::Reason;

use sys::thread::{RankedGuard, SMALL_STACK_BYTES};
use sys::window::Mailbox;

use super::reruns::Reruns;
use super::services::Services;
use super::{covered, stages};
use crate::inbox::{Returned, StoredPages};
use crate::process::deputy::{Deputy, DeputyThread, returning, take_mailboxes};
use crate::recovery::snapshot::Snapshot;
use crate::signals::pending::set::has_due_signal;
use crate::tracer::Core;

const TELL_TIMEOUT: Duration = Duration::from_secs(1);

/// How far a recovery has come.
pub(super) enum Progress {
    Done,
    /// A deputy is still in a call, or has a thread too many.
    Busy,
    /// A deputy can do nothing until it is continued, its earlier writes are made, or its shared pages are at home.
    Stopped,
    /// The files of its first run are being examined.
    Examining,
    /// The guest could continue, but has not been admitted at home.
    NeedsRoom,
}

type Threads = Vec<Arc<DeputyThread>>;

/// Takes the next step of the recovery of a frozen `deputy`, and of those that share its memory. `loss` tells of their host.
///
/// # Errors
/// Why it cannot continue, for the user.
pub(super) fn advance(
    services: &Services,
    core: &mut Core,
    reruns: &mut Reruns,
    deputy: &Arc<Deputy>,
    loss: &Reason,
    is_admitted: bool,
) -> Result<Progress, String> {
    let group = covered::group(services, deputy)?;
    if group
        .iter()
        .any(|deputy| core.is_stopped(deputy.pid) || deputy.recovery().is_writing())
    {
        return Ok(Progress::Stopped);
    }
    let threads = Vec::from_iter(group.iter().map(|deputy| quiesce(core, deputy)));
    let Some(threads) = threads.into_iter().collect::<Option<Vec<Threads>>>() else {
        return Ok(Progress::Busy);
    };
    let Some(mailboxes) = threads.iter().map(|own| take_mailboxes(own)).collect() else {
        return Ok(Progress::Busy);
    };
    // The last calls may have exposed one.
    covered::group(services, deputy)?;
    if !reruns.examine(deputy)? {
        return Ok(Progress::Examining);
    }
    // The deputy blocks all signals by now.
    let has_signal = || {
        threads
            .iter()
            .flatten()
            .any(|thread| has_due_signal(thread.tid, Some(0)))
    };
    if !is_admitted && group.len() == 1 && !core.cannot_wait(deputy.pid) && !has_signal() {
        return Ok(Progress::NeedsRoom);
    }
    if !stages::roll_back(services, core, &group)? {
        return Ok(Progress::Stopped);
    }
    let restored = restore(services, core, reruns, (&group, &threads), mailboxes, loss);
    restored
        .map(|()| Progress::Done)
        .map_err(|error| error.reason().to_string())
}

/// Returns the threads of the snapshot of `deputy`, as soon as the deputy is quiet and has no others.
fn quiesce(core: &mut Core, deputy: &Arc<Deputy>) -> Option<Threads> {
    deputy.recovery().freeze();
    let tids =
        |snapshot: &Snapshot| Vec::from_iter(snapshot.image().threads.iter().map(|of| of.tid));
    core.quiesce(deputy, &deputy.recovery().with_snapshot(tids)?)
}

fn restore(
    services: &Services,
    core: &mut Core,
    reruns: &mut Reruns,
    (group, threads): (&[Arc<Deputy>], &[Threads]),
    mut mailboxes: Vec<Vec<RankedGuard<'_, Mailbox>>>,
    loss: &Reason,
) -> Result<(), ImageError> {
    let (answer, answers) = mpsc::channel();
    let (mut all, mut news) = (Vec::new(), Vec::new());
    let pids = Vec::from_iter(group.iter().map(|deputy| deputy.pid));
    let first = pids.first().copied().unwrap_or(0);
    let rolled_back = services.mapped.shared.roll_back(&pids);
    rolled_back.map_err(ImageError::step(
        "take back its writes to shared memory",
        first,
    ))?;
    for ((deputy, threads), mailboxes) in group.iter().zip(threads).zip(&mut mailboxes) {
        let pid = deputy.pid;
        let step = |doing| ImageError::step(doing, pid);
        let taken = deputy.recovery().take();
        let (snapshot, mut journal) = taken.ok_or(ImageError::Refused("no snapshot".into()))?;
        let (mut image, pages) = snapshot.for_restore().map_err(step("read its snapshot"))?;
        let lost = deputy.recovery().with_pace(|pace| pace.age(Instant::now()));
        news.push((deputy, matches!(snapshot, Snapshot::Execve(_)), lost));
        core.take_back(pid, loss).map_err(step("stop it"))?;

        reruns.begin(core, pid, &mut journal);
        let patches = journal.undo(&mut image, &mut returning(threads, mailboxes))?;
        all.push(Returned {
            recall: 0,
            pid,
            deputy: Arc::clone(deputy),
            image,
            pages,
            stored: match snapshot {
                Snapshot::Stored(stored) => {
                    Some(Box::new(move |at, into: &mut [u8]| stored.read(at, into)) as StoredPages)
                }
                Snapshot::Execve(_) => None,
            },
            patches,
            since: Instant::now(),
            answer: answer.clone(),
        });
    }
    core.restore(all, threads, mailboxes);
    if let Some(reason) = answers.try_iter().find_map(Result::err) {
        return Err(ImageError::Stays { pid: first, reason });
    }
    for (deputy, starts_again, lost) in news {
        announce(services, deputy, starts_again, lost, loss);
    }
    Ok(())
}

/// Tells the user and the node's daemon of a recovery, which has `lost` that much work.
fn announce(
    services: &Services,
    deputy: &Deputy,
    starts_again: bool,
    lost: Duration,
    loss: &Reason,
) {
    let pid = deputy.pid;
    services.narrator.say_of(pid, || match starts_again {
        true => format!("starts again at home: {loss}"),
        false => format!(
            "continues at home from its snapshot of {:.1} s ago: {loss}",
            lost.as_secs_f64()
        ),
    });
    let (node, lost_ms) = (deputy.host.name.clone(), lost.as_millis() as u64);
    tell_daemon(services, Request::Recovered { pid, node, lost_ms });
}

/// Has the node's daemon record an event.
pub(super) fn tell_daemon(services: &Services, request: Request) {
    let tell = move || Client::connect()?.within(TELL_TIMEOUT)?.tell(&request);
    // The job does not depend on the daemon.
    let _ = services
        .has_daemon
        .then(|| sys::thread::spawn("tell-daemon", SMALL_STACK_BYTES, tell));
}
