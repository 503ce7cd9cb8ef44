//! Processes that migrate home.
//!
//! 1. A thread makes a call that works only at home, or home wants the process: home is asked, and
//!    defers the process's signals from then on.
//! 2. Home recalls the process: all threads are told to stop. Calls that wait at home are
//!    interrupted; a result that still arrives is given to its thread first.
//! 3. When all threads are stopped, the process is captured and its image is sent.
//! 4. Home has restored the process: the body ends without a report, after its remaining pages have
//!    been sent. Or home refuses: the threads resume here.
//!
//! The body stays stopped until home has answered, and home starts the process only when it has the
//! whole image. So the process runs in at most one place.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use image::interrupted_calls;
use image::interrupted_calls::wait_start;
use protocol::messages::control::{
    Apart, Before, GROUP_CHANGED, GROUP_STOPPED, NO_BODY, SNAPSHOT, STOPPED, ToHome,
};
use sys::ptrace;
use sys::thread::lock;

use super::departure::Leaving;
use super::inbox::Decision;
use super::orphans::ORPHANS_LOOK;
use super::signal_delivery::begun_call;
use super::stopped_call::{refuse, repeat};
use super::suspension::SUSPENDED_LOOK;
use super::{Result, Tracer, is_executed_here};
use crate::guest::{Process, Thread};
use crate::migration::page_stage::Stage;
use crate::migration::postcopy;

/// Longest time until all threads of a process have stopped. The parent of a vfork stops only when
/// its child has executed a program.
const STILL_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a leading thread that has not stopped is checked: it may have ended, which is
/// reported only after the end of the others.
const LEADER_LOOK: Duration = Duration::from_millis(20);
/// Reason for a process to stay where it is.
const LOST_LEADER: &str = "its main thread has ended";

impl Tracer {
    /// A worker's thread makes a call that works only at home.
    pub(super) fn asked_to_return(&mut self, pid: i32, reason: String, decided: Sender<Decision>) {
        let answer = match self.process(pid) {
            Some(process) => self.obstacle(&process),
            None => Some("it is ending".to_owned()),
        };
        if let Some(obstacle) = answer {
            // Ignore the error: the worker is gone.
            let _ = decided.send(Decision::Remains(obstacle));
            return;
        }
        let is_new = !self.leaving.contains_key(&pid);
        let leaving = self.leaving.entry(pid).or_default();
        leaving.asks = true;
        if leaving.recalled {
            let _ = decided.send(Decision::Leaves);
        } else {
            leaving.asked.push(decided);
        }
        if is_new {
            self.supervisor
                .home
                .tell(&ToHome::AskReturn { pid, reason });
        }
    }

    /// Returns what prevents a process from migrating home, as far as it is known beforehand.
    pub(super) fn obstacle(&self, process: &Arc<Process>) -> Option<String> {
        let mut known = lock(&process.remains);
        if !known.is_empty() {
            let reason = known.clone();
            if reason == GROUP_STOPPED {
                known.clear();
            }
            return Some(reason);
        }
        drop(known);
        if process.began_here && self.supervisor.keeps.is_some() {
            return self.supervisor.keeps.clone();
        }
        // A child of vfork is no obstacle to its parent, which stops only when the memory has been
        // given back.
        let shared = |other: &&Arc<Process>| {
            other.pid != process.pid
                && !other.borrows_memory
                && Arc::ptr_eq(&other.memory_shared, &process.memory_shared)
        };
        let other = self.leaders.values().find(shared)?;
        Some(format!("it has the memory of process {}", other.pid))
    }

    /// A thread is stopped at a call of the clone family that works only at home. It stays there
    /// until home has decided.
    pub(super) fn park(&mut self, outer: i32, thread: &Thread, what: &str) -> Result<()> {
        let process = &thread.process;
        if let Some(why) = self.obstacle(process) {
            self.supervisor.say_remains(process, what, &why);
            return refuse(outer);
        }
        let pid = process.pid;
        let is_new = !self.leaving.contains_key(&pid);
        let leaving = self.leaving.entry(pid).or_default();
        leaving.asks = true;
        leaving.parked.push(outer);
        if is_new {
            let reason = format!("it called {what}");
            self.supervisor
                .home
                .tell(&ToHome::AskReturn { pid, reason });
        }
        Ok(())
    }

    /// A thread is stopped before a vfork: it makes the call at home, or here if its process cannot
    /// migrate.
    pub(super) fn vfork_at_home(&mut self, outer: i32) -> Result<()> {
        let Some(thread) = self.supervisor.threads.get(outer) else {
            return Ok(());
        };
        let process = &thread.process;
        if process.is_leaving() || self.obstacle(process).is_some() {
            return repeat(outer, ptrace::registers(outer)?);
        }
        let pid = process.pid;
        let is_new = !self.leaving.contains_key(&pid);
        self.leaving.entry(pid).or_default().vforking.push(outer);
        if is_new {
            let reason = "its program can trace, and called vfork".to_owned();
            self.supervisor
                .home
                .tell(&ToHome::AskReturn { pid, reason });
        }
        Ok(())
    }

    /// Home defers the signals of a process and recalls it: stops its threads.
    pub(super) fn recall(&mut self, pid: i32, apart: Apart) {
        if self.has_sent(pid) {
            // Home has refused the last image, and this message has overtaken the answer.
            self.recall_later.insert(pid, apart);
            return;
        }
        if !matches!(apart.before, Before::Are(_)) {
            self.end_preceding(pid);
        }
        let refusal = match self.process(pid) {
            Some(_) if self.frozen.contains_key(&pid) => Some(STOPPED.to_owned()),
            Some(process) if sys::process::has_lost_leader(process.outer) => {
                Some(LOST_LEADER.to_owned())
            }
            Some(process) => self.obstacle(&process),
            // The old body has ended and was reported, or the new one is about to be made.
            None => Some(NO_BODY.to_owned()),
        };
        if let Some(reason) = refusal {
            return self.give_up(pid, &reason);
        }
        if !self.process(pid).is_some_and(|p| p.pages.are(Stage::Here)) {
            self.recall_later.insert(pid, apart);
            return;
        }
        let leaving = self.leaving.entry(pid).or_default();
        leaving.recalled = true;
        leaving.since = Some(Instant::now());
        leaving.apart = apart;
        let mut parked = std::mem::take(&mut leaving.parked);
        parked.append(&mut leaving.vforking);
        let crashed: Vec<i32> = leaving.crashed.keys().copied().collect();
        let refused = std::mem::take(&mut leaving.refused);
        let asked = std::mem::take(&mut leaving.asked);
        let threads = self.supervisor.threads.of(pid);
        let wait =
            |thread: &Arc<Thread>| Some((thread.outer, wait_start::of_blocked(thread.outer)?));
        leaving.waits = threads.iter().filter_map(wait).collect();
        for thread in &threads {
            self.remind(thread.outer);
        }
        // Set this after the threads have been told to stop: workers rely on that.
        if let Some(process) = self.process(pid) {
            process.leaving.store(true, Ordering::SeqCst);
            process.changed();
        }
        for decided in asked {
            let _ = decided.send(Decision::Leaves);
        }
        for outer in parked {
            let again = ptrace::registers(outer).and_then(|regs| repeat(outer, regs));
            if let Err(error) = again {
                tracing::debug!("thread {outer} at its clone: {error}");
            }
        }
        for outer in crashed.into_iter().chain(refused.into_keys()) {
            // ESRCH: it has been killed.
            let _ = ptrace::resume(outer, 0);
        }
        for thread in threads {
            let request = lock(&thread.state).request;
            if let Some(request) = request {
                let tid = thread.tid;
                self.supervisor
                    .home
                    .tell(&ToHome::Interrupt { tid, request });
            }
        }
    }

    /// A process has ended. Returns whether home waits for it.
    pub(super) fn forget_recall(&mut self, pid: i32) -> bool {
        let later = self.recall_later.remove(&pid).is_some();
        let leaving = self.leaving.remove(&pid);
        later || leaving.is_some_and(|leaving| leaving.recalled && !leaving.sent)
    }

    /// Milliseconds until the next check for threads that do not stop; -1: there is nothing to
    /// check.
    pub(super) fn patience_ms(&self) -> i32 {
        let waits = |(_, leaving): &(&i32, &Leaving)| leaving.recalled && !leaving.sent;
        let waiting = self.leaving.iter().filter(waits);
        let next = waiting.map(|(pid, leaving)| match self.lacks_leader(*pid, leaving) {
            true => LEADER_LOOK,
            false => STILL_TIMEOUT / 4,
        });
        let next = next.chain((!self.early.is_empty()).then_some(ORPHANS_LOOK));
        let next = next.chain((!self.suspended.is_empty()).then_some(SUSPENDED_LOOK));
        next.min().map_or(-1, |next| next.as_millis() as i32)
    }

    /// Whether the leading thread of a process that is being stopped has not stopped yet.
    fn lacks_leader(&self, pid: i32, leaving: &Leaving) -> bool {
        let process = self.process(pid);
        process.is_some_and(|process| !leaving.held.contains_key(&process.outer))
    }

    /// Gives up migrating processes with a thread that does not stop.
    pub(super) fn give_up_leaving(&mut self) {
        let has_lost_leader = |(pid, leaving): &(&i32, &Leaving)| {
            let since = leaving.since.filter(|_| !leaving.sent);
            since.is_some_and(|since| since.elapsed() >= LEADER_LOOK)
                && self.lacks_leader(**pid, leaving)
                && self
                    .process(**pid)
                    .is_some_and(|process| sys::process::has_lost_leader(process.outer))
        };
        let lost = self.leaving.iter().filter(has_lost_leader);
        let lost: Vec<i32> = lost.map(|(pid, _)| *pid).collect();
        for pid in lost {
            self.give_up(pid, LOST_LEADER);
        }
        let late = |leaving: &Leaving| {
            let since = leaving.since.filter(|_| !leaving.sent);
            since.is_some_and(|since| since.elapsed() > STILL_TIMEOUT)
        };
        let late: Vec<i32> = self
            .leaving
            .iter()
            .filter(|(_, leaving)| late(leaving))
            .map(|(pid, _)| *pid)
            .collect();
        for pid in late {
            self.will_ask_again(pid);
            self.give_up(pid, "one of its threads does not stop");
        }
    }

    /// A call of process `pid` that works only at home will be repeated, so that it can try again.
    fn will_ask_again(&mut self, pid: i32) {
        if let Some(leaving) = self.leaving.get_mut(&pid) {
            leaving.asks = false;
        }
    }

    /// Process `pid` is about to stop for a signal: neither it nor those that wait for it migrate.
    pub(super) fn leave_not_with(&mut self, pid: i32) {
        let waits = |leaving: &Leaving| leaving.recalled && !leaving.sent;
        let is_kept = |of: &i32, leaving: &Leaving| *of == pid || leaving.called.contains(&pid);
        let all = self.leaving.iter();
        let all = all.filter(|(of, leaving)| waits(leaving) && is_kept(of, leaving));
        let kept: Vec<i32> = all.map(|(of, _)| *of).collect();
        for of in kept {
            self.will_ask_again(of);
            self.give_up(of, GROUP_STOPPED);
        }
    }

    pub(super) fn give_up(&mut self, pid: i32, reason: &str) {
        self.give_up_group(&[pid], reason);
    }

    /// Resumes these processes here, and others that were stopped only to migrate with one of them.
    pub(super) fn give_up_group(&mut self, group: &[i32], reason: &str) {
        let mut group = group.to_vec();
        while let Some(pid) = group.pop() {
            if reason == GROUP_CHANGED
                && let Some(leaving) = self.leaving.get_mut(&pid)
            {
                leaving.asks = false;
            }
            let reason_told = reason.to_owned();
            self.supervisor.home.tell(&ToHome::Remains {
                pid,
                reason: reason_told,
            });
            self.end_preceding(pid);
            self.remain(pid, reason);
            let waits =
                |(_, leaving): &(&i32, &Leaving)| leaving.called.contains(&pid) && !leaving.sent;
            group.extend(self.leaving.iter().filter(waits).map(|(pid, _)| *pid));
        }
    }

    /// Home has decided about a process that was sent.
    pub(super) fn returned(&mut self, outer: i32, result: std::result::Result<(), String>) {
        // The process may have returned from home with another program by now.
        let Some(process) = self.leaders.get(&outer).cloned() else {
            return;
        };
        let pid = process.pid;
        match result {
            Ok(()) => {
                let leaving = self.leaving.remove(&pid);
                process.silent.store(true, Ordering::SeqCst);
                match leaving.and_then(|leaving| leaving.follows) {
                    // The body stays stopped until its remaining pages have been sent.
                    Some((number, later)) => {
                        postcopy::follow(&self.supervisor, &process, number, later)
                    }
                    // ESRCH: it has been killed.
                    None => drop(ptrace::kill(process.outer, libc::SIGKILL)),
                }
            }
            Err(reason) => {
                if [GROUP_CHANGED, SNAPSHOT].contains(&reason.as_str()) {
                    self.will_ask_again(pid);
                }
                self.end_preceding(pid);
                self.remain(pid, &reason);
            }
        }
    }

    /// Whether home decides about a process: until then no signals are sent into its body.
    pub(super) fn has_sent(&self, pid: i32) -> bool {
        self.leaving.get(&pid).is_some_and(|leaving| leaving.sent)
    }

    /// Resumes a process here.
    pub(super) fn remain(&mut self, pid: i32, reason: &str) {
        let Some(leaving) = self.leaving.remove(&pid) else {
            return;
        };
        if let Some(process) = self.process(pid) {
            if leaving.asks {
                *lock(&process.remains) = reason.to_owned();
            }
            process.captured.store(false, Ordering::SeqCst);
            process.is_owed_signal.store(false, Ordering::SeqCst);
            process.leaving.store(false, Ordering::SeqCst);
        }
        for decided in leaving.asked {
            let _ = decided.send(Decision::Remains(reason.to_owned()));
        }
        if leaving.sent
            && let Some(process) = self.process(pid)
        {
            self.deliver_waiting(&process);
        }
        // They make the call again, and are refused if the reason lasts.
        for outer in leaving.parked.into_iter().chain(leaving.vforking) {
            let again = ptrace::registers(outer).and_then(|regs| repeat(outer, regs));
            if let Err(error) = again {
                tracing::debug!("thread {outer} at its clone: {error}");
            }
        }
        for (outer, info) in leaving.crashed {
            if let Err(error) = self.crash_here(outer, info, leaving.recalled) {
                tracing::debug!("end thread {outer}: {error}");
            }
        }
        self.execute_here(pid, leaving.refused, reason);
        for (outer, wait) in leaving.held {
            if let Some(thread) = self.supervisor.threads.get(outer) {
                lock(&thread.state).begun = begun_call(outer);
                // Home receives the rest of a call, as from a thread that has just arrived.
                lock(&thread.state).arrived = wait.filter(|call| {
                    !is_executed_here(call.nr) && interrupted_calls::is_next(outer, call)
                });
            }
            // ESRCH: it has ended.
            let _ = self.shortenings.resume(outer, wait);
        }
        if leaving.sent
            && let Some(apart) = self.recall_later.remove(&pid)
        {
            self.recall(pid, apart);
        }
    }
}
