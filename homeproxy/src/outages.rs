//! Hosts that do not answer. A thread for each host samples the [`Contact`] with it, and acts on the news.
//!
//! That thread never waits for the tracer or the network: both may be held up by the very outage.

mod interrupts;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use node::host_timeout::{FOREVER, shown};
use node::probes::{self, DOUBT_AFTER, Inquiry, SAMPLE_EVERY, Tunnel};
use protocol::contact::{Answer, Contact, Loss, News, Sample, Stake};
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
        let mut tunnel = Tunnel::default();
        let is_reported = follow(&job, &host, &mut tunnel);
        if await_return(&job, &host, &mut tunnel) {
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
fn follow(job: &Job, host: &Arc<Host>, tunnel: &mut Tunnel) -> bool {
    let mut contact = Contact::new(job.setup.host_timeout_s.map(Duration::from_secs));
    let (mut sampled, mut inquiry, mut least, mut is_reported) =
        (Instant::now(), Inquiry::default(), Stake::Nothing, false);
    loop {
        await_next_sample(host, tunnel, is_reported);
        if host.is_lost() {
            return is_reported;
        }
        let unheard = unheard_for(host, tunnel);
        show_approval(job, host, tunnel);
        let step = std::mem::replace(&mut sampled, Instant::now()).elapsed();
        let mut sample = Sample {
            step,
            unheard,
            answer: Answer::None,
            stake: Stake::Nothing,
        };
        if unheard < DOUBT_AFTER {
            (inquiry, least) = (Inquiry::default(), Stake::Nothing);
        } else {
            timeout::restart_all();
            (sample.answer, sample.stake) = (
                host.abilities().map_or(Answer::None, |runtime| {
                    inquiry.latest(None, &host.name, runtime.pid)
                }),
                least.max(stake::on(job, host, unheard)),
            );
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

/// Returns the silence of the worse of the ways that the lanes of `host` take. It is exact from [`DOUBT_AFTER`] on.
fn unheard_for(host: &Host, tunnel: &mut Tunnel) -> Duration {
    let direct = host.lanes.unheard_for(DOUBT_AFTER);
    // A host that is silent on the direct way may need the tunnel to come back, and that may need the user.
    let uses_tunnel = host.lanes.use_loopback();
    let is_asked = host.tunnel.get().is_some() && (uses_tunnel || direct >= DOUBT_AFTER);
    let of_tunnel = is_asked.then(|| tunnel.unheard_for(None, &host.name));
    direct.max(of_tunnel.filter(|_| uses_tunnel).unwrap_or_default())
}

fn show_approval(job: &Job, host: &Host, tunnel: &mut Tunnel) {
    if let Some(line) = tunnel.take_approval(&host.name) {
        job.narrator.warn(&line);
    }
}

/// Waits for the next sample. If the silence of `host` `is_reported`, its end is one too: the job may be over a moment later.
fn await_next_sample(host: &Host, tunnel: &mut Tunnel, is_reported: bool) {
    let looks = if is_reported { 25 } else { 1 };
    for _ in 0..looks {
        std::thread::sleep(SAMPLE_EVERY / looks);
        if is_reported && unheard_for(host, tunnel) < DOUBT_AFTER {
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
fn await_return(job: &Job, host: &Host, tunnel: &mut Tunnel) -> bool {
    let mut was_away = host.is_silent.load(SeqCst);
    while job.hosts.is_latest(host) {
        // No process has pid 0, so each answer of the node is this one.
        match probes::find_runtime(None, &host.name, 0) {
            Answer::Gone if was_away => return true,
            answer => was_away |= answer != Answer::Gone,
        }
        if host.tunnel.get().is_some() {
            tunnel.unheard_for(None, &host.name);
            show_approval(job, host, tunnel);
        }
        std::thread::sleep(RETURN_EVERY);
    }
    false
}
