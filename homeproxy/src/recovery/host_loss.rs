//! The loss of a host. Its guests are [recovered](super::recover) if they are covered, and restored at home if they were in
//! transit to it. The others end as if killed, and one of them tells its user why.

pub(crate) mod state;

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::messages::control::ToHost;
use reasons::Reason;
use sys::ptrace;

use super::recover::Progress;
use crate::hosts::Host;
use crate::migration::to_home::take_slots;
use crate::process::deputy::Deputy;
use crate::recovery::host_loss::state::Loss;
use crate::tracer::Tracer;
use crate::user_message;

/// Longest time until the deputy of a covered guest is idle.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Intervals at which that is checked, and whether a stopped one has been continued.
const BUSY_INTERVAL: Duration = Duration::from_millis(1);
const STOPPED_INTERVAL: Duration = Duration::from_millis(100);

impl Tracer {
    pub(crate) fn host_lost(&mut self, host: &Arc<Host>, reason: &str) {
        let mut incomplete = self.job.delegations.lose(host);
        incomplete.extend(self.job.mapped.shared.host_lost(host));
        let what = Reason::NodeLost(host.name.clone(), reason.to_owned());
        tracing::info!("{what}");
        self.cancel_precopies_to(host, &what);
        self.replace(host);
        self.begin_loss(host, None, what, incomplete);
    }

    /// Whether process `pid` is a guest that would continue without its body.
    pub(crate) fn outlives_body(&self, pid: i32) -> bool {
        let is_covered = |deputy: Arc<Deputy>| deputy.recovery.exposure().is_none();
        self.job.setup.survive && self.job.deputies.deputy(pid).is_some_and(is_covered)
    }

    pub(crate) fn is_recovering(&self, pid: i32) -> bool {
        let deputy = self.job.deputies.deputy(pid);
        deputy.is_some_and(|deputy| deputy.recovery.is_frozen())
    }

    /// Recovers process `pid`, and those that share its memory, from a host that is still there.
    pub(crate) fn body_lost(&mut self, pid: i32, host: &Arc<Host>, reason: &str) {
        let group = self
            .job
            .deputies
            .deputy(pid)
            .and_then(|deputy| self.stopped_with(&deputy));
        let pids = group.map_or(vec![pid], |group| {
            group.iter().map(|deputy| deputy.pid).collect()
        });
        for pid in &pids {
            host.tell(&ToHost::Kill { pid: *pid });
        }
        let what = Reason::BodyLost(host.name.clone(), pid, reason.to_owned());
        self.begin_loss(host, Some(pids), what, Vec::new());
    }

    fn begin_loss(
        &mut self,
        host: &Arc<Host>,
        only: Option<Vec<i32>>,
        what: Reason,
        incomplete: Vec<String>,
    ) {
        let now = Instant::now();
        self.losses.push(Loss {
            host: Arc::clone(host),
            only,
            what,
            incomplete,
            killed: Vec::new(),
            is_told: false,
            has_rerun: false,
            next: now,
            deadline: now + QUIESCE_TIMEOUT,
        });
        self.continue_losses();
    }

    /// When the next step of a recovery is due.
    pub(crate) fn losses_until(&self) -> Option<Instant> {
        self.losses.iter().map(|loss| loss.next).min()
    }

    /// Takes the steps that are due.
    pub(crate) fn continue_losses(&mut self) {
        let now = Instant::now();
        for mut loss in Vec::from_iter(self.losses.extract_if(.., |loss| loss.next <= now)) {
            let mut pids = loss
                .only
                .clone()
                .unwrap_or_else(|| self.processes.pids().collect());
            // Begin with the command: it is the most likely to reach its user.
            pids.sort_unstable_by_key(|pid| (*pid != self.command, *pid));
            let killed_before = loss.killed.len();
            let wait = pids
                .into_iter()
                .filter_map(|pid| self.continue_guest(pid, &mut loss))
                .min();
            // Only now: the fate of a child depends on where its parent is.
            for pid in &loss.killed[killed_before..] {
                ptrace::kill_if_alive(*pid);
            }
            if let Some(interval) = wait {
                loss.next = now + interval;
                self.losses.push(loss);
            } else if loss.has_rerun && !loss.is_told {
                self.message(
                    self.command,
                    &format!("{}: its programs start again at home", loss.what),
                );
            }
        }
    }

    /// Returns the time until process `pid` needs another step, if it is a guest of the lost host and does.
    fn continue_guest(&mut self, pid: i32, loss: &mut Loss) -> Option<Duration> {
        (self.is_at(pid, &loss.host) && !loss.killed.contains(&pid)).then_some(())?;
        self.job.precopies.end(pid);
        let deputy = self.job.deputies.deputy(pid)?;
        if self.job.setup.survive && deputy.recovery.has_ended() {
            // Its deputy ends with its status, and needs no host for that.
            return None;
        }
        // Before the check: the first call of its body may be under way.
        deputy.recovery.freeze();
        if self.has_not_begun(pid) && self.covered_group(&deputy).is_err() {
            let threads = self.job.deputies.threads_of(&deputy);
            if take_slots(&threads).is_none() && Instant::now() < loss.deadline {
                return Some(BUSY_INTERVAL);
            }
            // Otherwise the tracer would wait for pages whose fate it has yet to decide.
            let captured = sys::thread::lock(&deputy.image).clone();
            if captured.is_some_and(|of| !self.has_gathered_pages(&of.image)) {
                return Some(BUSY_INTERVAL);
            }
            if let Err(error) = self.bring_back(pid, &loss.what) {
                tracing::debug!("take process {pid} back: {error}");
            }
            self.send_on(pid, &loss.what);
            return None;
        }
        let why = match self.recover(pid, &loss.what) {
            // A host that is still there would kill it again.
            Ok(Progress::Done) if loss.only.is_some() => return None,
            Ok(Progress::Done) => {
                loss.has_rerun = !self.job.setup.survive;
                self.send_on(pid, &loss.what);
                return None;
            }
            Ok(Progress::Stopped) => {
                loss.deadline = Instant::now() + QUIESCE_TIMEOUT;
                return Some(STOPPED_INTERVAL);
            }
            Ok(Progress::Busy) if Instant::now() < loss.deadline => return Some(BUSY_INTERVAL),
            Ok(Progress::Busy) => "its last call does not end".to_owned(),
            Err(why) => why,
        };
        self.end_with_host(pid, loss, &why);
        None
    }

    fn end_with_host(&mut self, pid: i32, loss: &mut Loss, why: &str) {
        tracing::debug!("process {pid} cannot be recovered: {why}");
        loss.killed.push(pid);
        if let Some(deputy) = self.job.deputies.deputy(pid) {
            // Those that share its memory end too.
            drop(deputy.recovery.take());
        }
        self.tell_command_over(pid);
        let ended = match self.job.setup.survive {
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
        let remedy = match self.job.setup.survive {
            true => "",
            false => ". With --survive a job outlives its hosts",
        };
        // A process that is about to end has no standard error any more.
        loss.is_told = loss.is_told
            || user_message::write(pid, &format!("{}: {ended}{missing}{remedy}", loss.what));
        self.job.mapped.release_of(pid);
    }
}
