//! What the job would lose with a host. That decides how long a silent one is waited for.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use protocol::contact::{SHORT_WAIT, Stake};
use sys::thread::lock;

use super::covered;
use super::first_run::FirstRun;
use super::printed::Printed;
use super::services::Services;
use crate::hosts::Host;
use crate::job::Job;
use crate::process::deputy::Deputy;

/// Returns the stake on a `host` that has been `unheard` for so long.
pub(crate) fn on(job: &Job, host: &Arc<Host>, unheard: Duration) -> Stake {
    let services = Services::of(job);
    let has_pages = job.arrivals.expect_pages_of(host)
        || !services.survives && !job.mapped.shared.coherence.draining().is_empty();
    let guests = job.deputies.leaders_at(host);
    let stakes = guests
        .iter()
        .map(|guest| of_guest(&services, &guest.deputy, unheard));
    stakes
        .chain(has_pages.then_some(Stake::Processes))
        .max()
        .unwrap_or(Stake::Nothing)
}

fn of_guest(services: &Services, deputy: &Arc<Deputy>, unheard: Duration) -> Stake {
    let recovery = deputy.recovery();
    let work = recovery
        .with_pace(|pace| pace.age(Instant::now()))
        .saturating_sub(unheard);
    let has_image = lock(&deputy.image).is_some() && !deputy.has_begun.load(SeqCst);
    match covered::group(services, deputy) {
        Ok(_) if services.survives => Stake::Snapshots(work),
        Ok(_) if will_repeat_itself(deputy, work) => Stake::Reruns(work),
        _ if has_image || recovery.has_ended() => Stake::Nothing,
        _ => Stake::Processes,
    }
}

/// Whether a second run can be expected to print and write the same. It is killed otherwise, when its host is given up already.
fn will_repeat_itself(deputy: &Deputy, work: Duration) -> bool {
    let is_plain = lock(&deputy.recovery().state)
        .journal
        .as_ref()
        .is_some_and(|journal| {
            !journal.printed.as_ref().is_some_and(Printed::has_numbers)
                && (work < SHORT_WAIT || journal.outputs.paths().is_empty())
        });
    let words = || sys::proc_text::bytes(format!("/proc/{}/cmdline", deputy.pid));
    is_plain || words().is_ok_and(|words| node::compilers::title(&words).is_some())
}

/// Whether the files that the guests of `host` have read and written allow their second runs.
pub(crate) fn can_all_rerun(job: &Job, host: &Arc<Host>) -> bool {
    job.deputies.leaders_at(host).iter().all(|guest| {
        let first = guest.deputy.recovery().first_run();
        first.is_none_or(|(inputs, outputs)| FirstRun::examine(guest.tid, inputs, outputs).is_ok())
    })
}
