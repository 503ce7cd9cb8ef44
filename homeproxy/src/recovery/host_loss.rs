//! The end of a body, and the loss of a host. Its guests are [recovered](super::recover) if they are covered, and restored at home if
//! they were in transit to it. The others end as if killed, and one of them tells its user why.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::messages::control::ToHost;
use reasons::Reason;
use sys::thread::{SMALL_STACK_BYTES, lock};

use super::covered;
use super::output_writer::OutputWriter;
use super::recover::{self, Progress};
use super::reruns::Reruns;
use super::services::Services;
use crate::hosts::Host;
use crate::inbox::Order;
use crate::job::Job;
use crate::process::deputy::{Deputy, take_mailboxes};
use crate::tracer::{Core, Event, Feature, Gone, HeldThread};
use crate::user_message;

/// Longest time until the deputy of a covered guest is idle.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Intervals at which that is checked, and whether a stopped one has been continued.
const BUSY_INTERVAL: Duration = Duration::from_millis(1);
const STOPPED_INTERVAL: Duration = Duration::from_millis(100);
/// Longest time that a process which a signal has ended waits for its held output.
const KILLED_WAIT: Duration = Duration::from_secs(1);

/// Decides what becomes of guests whose bodies are gone.
pub(crate) struct Losses {
    services: Services,
    all: Vec<Loss>,
    reruns: Reruns,
    /// Under `--jobs`: the guests that need room at home, and whether each has got it.
    admitted: BTreeMap<i32, bool>,
}

/// Lost bodies whose deputies are left.
struct Loss {
    host: Arc<Host>,
    /// The processes; `None`: all guests of the host.
    only: Option<Vec<i32>>,
    what: Reason,
    /// Files that may lack what guests have written last.
    incomplete: Vec<String>,
    /// Guests that end with the host.
    killed: Vec<i32>,
    /// Whether a program has started again, or waits for room to do so.
    has_rerun: bool,
    is_rerun_told: bool,
    is_told: bool,
    next: Instant,
    deadline: Instant,
}

impl Losses {
    pub(crate) fn new(job: &Job) -> Losses {
        Losses {
            services: Services::of(job),
            all: Vec::new(),
            reruns: Reruns::new(&job.inbox),
            admitted: BTreeMap::new(),
        }
    }

    /// Lets those guests continue that `choose` picks from the ones that need room at home.
    pub(crate) fn admit(&mut self, core: &mut Core, choose: impl FnOnce(Vec<i32>) -> Vec<i32>) {
        let waiting = Vec::from_iter(
            self.admitted
                .iter()
                .filter(|(_, is)| !**is)
                .map(|(pid, _)| *pid),
        );
        if waiting.is_empty() {
            return;
        }
        let chosen = choose(waiting);
        if !chosen.is_empty() {
            self.admitted.extend(chosen.iter().map(|pid| (*pid, true)));
            for loss in std::mem::take(&mut self.all) {
                self.advance(core, loss);
            }
        }
    }

    /// Answers [`Question::Call`](crate::tracer::Question::Call).
    pub(crate) fn check_call(&mut self, core: &mut Core, pid: i32, thread: HeldThread) {
        self.reruns.check_call(core, pid, thread);
    }

    /// Answers [`Question::BodyEnded`](crate::tracer::Question::BodyEnded).
    pub(crate) fn body_ended(
        &mut self,
        core: &mut Core,
        deputy: &Arc<Deputy>,
        end: Result<i32, Reason>,
    ) {
        let (pid, recovery) = (deputy.pid, deputy.recovery());
        let outlives_body = self.services.survives && recovery.exposure().is_none();
        match end {
            _ if recovery.is_frozen() => {}
            // By the host's OOM killer, say. One that has killed itself does so again at home.
            Ok(libc::SIGKILL) if outlives_body => {
                self.body_lost(core, deputy, "it was killed".to_owned())
            }
            Err(reason) if outlives_body && !core.has_image(pid) => {
                self.body_lost(core, deputy, reason.to_string())
            }
            Err(reason) => core.fail_guest(pid, &reason),
            Ok(status) => {
                let ends_later = recovery
                    .end()
                    .is_some_and(|writer| self.end_after_output(pid, status, writer));
                core.end_guest(pid, (!ends_later).then_some(status));
            }
        }
    }

    /// Has a thread end a deputy when `writer` has written its last output. Returns `false` if there is no thread.
    fn end_after_output(&self, pid: i32, wait_status: i32, writer: Arc<OutputWriter>) -> bool {
        let (deputies, inbox) = (
            Arc::clone(&self.services.deputies),
            Arc::clone(&self.services.inbox),
        );
        let leader = deputies.thread(pid);
        let wait = move || {
            let is_there = || leader.as_ref().is_some_and(|of| !deputies.is_gone(of));
            while !writer.wait(KILLED_WAIT) && libc::WIFEXITED(wait_status) && is_there() {}
            if is_there() {
                inbox.order(Order::End { pid, wait_status });
            }
        };
        sys::thread::spawn("last-output", SMALL_STACK_BYTES, wait).is_ok()
    }

    /// Recovers a guest, and those that share its memory, from a host that is still there.
    fn body_lost(&mut self, core: &mut Core, deputy: &Arc<Deputy>, why: String) {
        let group = covered::stopped_with(&self.services, deputy)
            .unwrap_or_else(|| vec![Arc::clone(deputy)]);
        let pids = Vec::from_iter(group.iter().map(|deputy| deputy.pid));
        for pid in &pids {
            deputy.host.tell(&ToHost::Kill { pid: *pid });
        }
        let what = Reason::BodyLost(deputy.host.name.clone(), deputy.pid, why);
        self.begin(core, &deputy.host, Some(pids), what, Vec::new());
    }

    fn begin(
        &mut self,
        core: &mut Core,
        host: &Arc<Host>,
        only: Option<Vec<i32>>,
        what: Reason,
        incomplete: Vec<String>,
    ) {
        let now = Instant::now();
        let loss = Loss {
            host: Arc::clone(host),
            only,
            what,
            incomplete,
            killed: Vec::new(),
            is_told: false,
            is_rerun_told: false,
            has_rerun: false,
            next: now,
            deadline: now + QUIESCE_TIMEOUT,
        };
        self.advance(core, loss);
    }

    /// Takes the next step for each guest of a loss, and keeps that if one needs another.
    fn advance(&mut self, core: &mut Core, mut loss: Loss) {
        let mut pids = loss
            .only
            .clone()
            .unwrap_or_else(|| core.guests_of(&loss.host));
        // Begin with the command: it is the most likely to reach its user.
        pids.sort_unstable_by_key(|pid| (*pid != core.command(), *pid));
        let killed_before = loss.killed.len();
        let wait = pids
            .into_iter()
            .filter_map(|pid| self.advance_guest(core, pid, &mut loss))
            .min();
        if let pids @ [_, ..] = &loss.killed[killed_before..] {
            let (pids, node) = (pids.to_vec(), loss.host.name.clone());
            recover::tell_daemon(
                &self.services,
                node::api::daemon::Request::Died { pids, node },
            );
        }
        // Only now: the fate of a child depends on where its parent is.
        for pid in &loss.killed[killed_before..] {
            core.kill_guest(*pid);
        }
        if loss.has_rerun && !loss.is_told && !loss.is_rerun_told && wait != Some(BUSY_INTERVAL) {
            let text = format!("{}: its programs start again at home", loss.what);
            user_message::write(core.command(), &text);
            loss.is_rerun_told = true;
        }
        if let Some(interval) = wait {
            loss.next = Instant::now() + interval;
            self.all.push(loss);
        }
    }

    /// Returns the time until process `pid` needs another step, if it is a guest of the lost host and does.
    fn advance_guest(&mut self, core: &mut Core, pid: i32, loss: &mut Loss) -> Option<Duration> {
        let is_lost =
            |deputy: &&Arc<Deputy>| deputy.is_at(&loss.host) && !loss.killed.contains(&pid);
        let (services, deputy) = (
            &self.services,
            Arc::clone(core.deputy(pid).filter(is_lost)?),
        );
        if services.survives && deputy.recovery().has_ended() {
            // Its deputy ends with its status, and needs no host for that.
            return None;
        }
        // Before the check: the first call of its body may be under way.
        deputy.recovery().freeze();
        if core.has_image(pid)
            && deputy.is_in_transit()
            && covered::group(services, &deputy).is_err()
        {
            if take_mailboxes(&services.deputies.threads_of(&deputy)).is_none()
                && Instant::now() < loss.deadline
            {
                return Some(BUSY_INTERVAL);
            }
            // Otherwise the tracer would wait for pages whose fate it has yet to decide.
            let captured = lock(&deputy.image).clone();
            if captured.is_some_and(|of| !core.gather_pages(&of.image)) {
                return Some(BUSY_INTERVAL);
            }
            core.bring_back(pid, &loss.what);
            return None;
        }
        let is_admitted = !services.waits_for_room || self.admitted.get(&pid) == Some(&true);
        let why = match recover::advance(
            services,
            core,
            &mut self.reruns,
            &deputy,
            &loss.what,
            is_admitted,
        ) {
            Ok(Progress::NeedsRoom) => {
                loss.has_rerun = !services.survives;
                loss.deadline = Instant::now() + QUIESCE_TIMEOUT;
                let asked_before = self.admitted.insert(pid, false);
                return Some(asked_before.map_or(BUSY_INTERVAL, |_| STOPPED_INTERVAL));
            }
            Ok(Progress::Done) => {
                self.admitted.remove(&pid);
                loss.has_rerun = !services.survives;
                return None;
            }
            Ok(Progress::Examining) => {
                loss.deadline = Instant::now() + QUIESCE_TIMEOUT;
                return Some(BUSY_INTERVAL);
            }
            Ok(Progress::Stopped) => {
                loss.deadline = Instant::now() + QUIESCE_TIMEOUT;
                return Some(STOPPED_INTERVAL);
            }
            Ok(Progress::Busy) if Instant::now() < loss.deadline => return Some(BUSY_INTERVAL),
            Ok(Progress::Busy) => "its last call does not end".to_owned(),
            Err(why) => why,
        };
        self.end_with_host(core, &deputy, loss, &why);
        None
    }

    fn end_with_host(&self, core: &Core, deputy: &Deputy, loss: &mut Loss, why: &str) {
        let pid = deputy.pid;
        tracing::debug!("process {pid} cannot be recovered: {why}");
        loss.killed.push(pid);
        // Those that share its memory end too.
        drop(deputy.recovery().take());
        let ended = match self.services.survives {
            true => format!("process {pid} has ended, since it was exposed ({why})"),
            false => format!("process {pid} and all other processes of this job there have ended"),
        };
        let missing = match loss.incomplete.as_slice() {
            [] => String::new(),
            files => format!(
                ". What they have written last may be missing in {}",
                files.join(", ")
            ),
        };
        let remedy = match self.services.survives || core.why_stranded(pid).is_some() {
            true => "",
            false => ". With --survive a job outlives its hosts",
        };
        // A process that is about to end has no standard error any more.
        loss.is_told = loss.is_told
            || user_message::write(pid, &format!("{}: {ended}{missing}{remedy}", loss.what));
    }
}

impl Feature for Losses {
    fn hear(&mut self, core: &mut Core, event: &Event) {
        if let Event::HostLost {
            host,
            reason,
            incomplete,
        } = event
        {
            self.begin(core, host, None, reason.clone(), incomplete.clone());
        }
    }

    fn forget(&mut self, gone: Gone) {
        if let Gone::Process { pid, .. } = gone {
            self.reruns.forget(pid);
            self.admitted.remove(&pid);
        }
    }

    fn poll(&mut self, core: &mut Core) -> Option<Instant> {
        self.reruns.poll(core);
        let now = Instant::now();
        for loss in Vec::from_iter(self.all.extract_if(.., |loss| loss.next <= now)) {
            self.advance(core, loss);
        }
        self.all.iter().map(|loss| loss.next).min()
    }
}
