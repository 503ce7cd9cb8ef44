//! Hosts that do not answer. A thread for each host samples the [`Contact`] with it, and acts on the news.
//!
//! That thread never waits for the tracer or the network: both may be held up by the very outage.

mod interrupts;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use node::host_timeout::{FOREVER, shown};
use node::probes::{self, DOUBT_AFTER, Probe, SAMPLE_EVERY, Ways};
use protocol::contact::{Answer, Contact, Loss, News, Stake};
use sys::thread::SMALL_STACK_BYTES;

use crate::hosts::{Host, timeout};
use crate::inbox::Request;
use crate::job::Job;
use crate::recovery::stake;
pub(crate) use interrupts::Interrupts;

/// Interval at which the node of a lost host is asked whether it is back.
const RETURN_EVERY: Duration = Duration::from_secs(2);

/// Starts the thread of a `host` that is about to start.
pub(crate) fn watch(job: &Arc<Job>, host: &Arc<Host>) -> std::io::Result<()> {
    let (job, host) = (Arc::clone(job), Arc::clone(host));
    let run = move || {
        let mut probe = Probe::new(None, &host.name);
        let is_reported = follow(&job, &host, &mut probe);
        if await_return(&job, &host, &mut probe) {
            if is_reported {
                job.narrator.warn(&format!(
                    "node {} is back, and takes guests again",
                    host.name
                ));
            }
            job.inbox.request(Request::NodeBack { node: host.node });
        }
    };
    sys::thread::spawn("contact", SMALL_STACK_BYTES, run).map(drop)
}

/// Follows the contact until the host is lost. Returns whether the user has been told that it is silent.
fn follow(job: &Job, host: &Arc<Host>, probe: &mut Probe) -> bool {
    let mut contact = Contact::new(job.setup.host_timeout_s.map(Duration::from_secs));
    let (mut least, mut is_reported) = (Stake::Nothing, false);
    loop {
        await_next_sample(host, probe, is_reported);
        if host.is_lost() {
            return is_reported;
        }
        let mut sample = probe.sample(ways(host), host.abilities().map(|runtime| runtime.pid));
        show_approval(job, probe);
        let unheard = sample.unheard;
        if unheard < DOUBT_AFTER {
            least = Stake::Nothing;
        } else {
            timeout::restart_all();
            sample.stake = least.max(stake::on(job, host, unheard));
        }
        // The files of reruns are examined only when that decides.
        if matches!(sample.stake, Stake::Reruns(_))
            && { contact }.observe(sample) == Some(News::Lost(Loss::Timeout))
            && !stake::can_all_rerun(job, host)
        {
            (least, sample.stake) = (Stake::Processes, Stake::Processes);
        }
        let news = contact.observe(sample);
        host.is_silent.store(contact.is_silent(), SeqCst);
        match news {
            Some(News::Silent(wait)) => job.narrator.warn(&waits_line(host, wait, sample.stake)),
            Some(News::Back(silence)) => job.narrator.warn(&format!(
                "node {} is back after {}",
                host.name,
                shown(silence)
            )),
            Some(News::Lost(Loss::Timeout)) => host.give_up("it no longer answers"),
            Some(News::Lost(Loss::Proof)) => {
                host.give_up("it answers, but the job's processes there are gone")
            }
            None => {}
        }
        is_reported = contact.is_silent() && (is_reported || matches!(news, Some(News::Silent(_))));
        if contact.is_silent() {
            job.inbox.request(Request::HostSilent {
                host: Arc::clone(host),
                unheard,
                stake: sample.stake,
            });
        }
    }
}

/// The silence is exact from [`DOUBT_AFTER`] on.
fn ways(host: &Host) -> Ways {
    Ways {
        direct: host.lanes.unheard_for(DOUBT_AFTER),
        has_tunnel: host.tunnel.get().is_some(),
        uses_tunnel: host.lanes.use_loopback(),
    }
}

fn show_approval(job: &Job, probe: &mut Probe) {
    if let Some(line) = probe.take_approval() {
        job.narrator.warn(&line);
    }
}

/// Waits for the next sample. If the silence of `host` `is_reported`, its end is one too: the job may be over a moment later.
fn await_next_sample(host: &Host, probe: &mut Probe, is_reported: bool) {
    let looks = if is_reported { 25 } else { 1 };
    for _ in 0..looks {
        std::thread::sleep(SAMPLE_EVERY / looks);
        if is_reported && probe.unheard_for(ways(host)) < DOUBT_AFTER {
            return;
        }
    }
}

fn waits_line(host: &Host, wait: Duration, stake: Stake) -> String {
    let (name, time) = (&host.name, shown(wait));
    match stake {
        _ if wait.as_secs() == FOREVER => {
            format!("node {name} is silent: the job waits until it is back (Ctrl-C ends the job)")
        }
        Stake::Processes => format!(
            "node {name} is silent: the job waits for it up to {time} (--host-timeout sets that; Ctrl-C ends the job)"
        ),
        _ => format!(
            "node {name} is silent: the job waits for it up to {time}, and then repeats its work elsewhere"
        ),
    }
}

/// Waits until the node of a lost host has been away, and answers again. Returns `false` if the job has started another host there.
fn await_return(job: &Job, host: &Host, probe: &mut Probe) -> bool {
    let mut was_away = host.is_silent.load(SeqCst);
    while job.hosts.is_latest(host) {
        // No process has pid 0, so each answer of the node is this one.
        match probes::find_runtime(None, &host.name, 0) {
            Answer::Gone if was_away => return true,
            answer => was_away |= answer != Answer::Gone,
        }
        if host.tunnel.get().is_some() {
            probe.ask_about_tunnel();
            show_approval(job, probe);
        }
        std::thread::sleep(RETURN_EVERY);
    }
    false
}
