//! A guest whose host is lost continues at home from its [snapshot](crate::recovery).

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use image::ImageError;
use node::api::daemon::{Client, Request};
use reasons::Reason;
use sys::ptrace;
use sys::thread::{RankedGuard, SMALL_STACK_BYTES};
use sys::window::Slot;

use crate::migration::to_home::{returning, take_slots};
use crate::process::deputy::{Deputy, DeputyThread};
use crate::process::inbox::Returned;
use crate::process::tracee::Signals;
use crate::recovery::snapshot::Snapshot;
use crate::tracer::Tracer;
use crate::tracer::detach::parent_of;

const TELL_TIMEOUT: Duration = Duration::from_secs(1);

/// How far a recovery has come.
pub(crate) enum Progress {
    Done,
    /// A deputy is still in a call, or has a thread too many.
    Busy,
    /// A deputy can do nothing until it is continued, its earlier writes are made, or its shared pages are at home.
    Stopped,
}

type Threads = Vec<Arc<DeputyThread>>;

impl Tracer {
    /// Takes the next step of the recovery of process `pid`, and of those that share its memory. `loss` tells of their host.
    ///
    /// # Errors
    /// Why it cannot continue, for the user.
    pub(crate) fn recover(&mut self, pid: i32, loss: &Reason) -> Result<Progress, String> {
        let deputy = self.job.deputies.deputy(pid).ok_or("it has ended")?;
        deputy.recovery.freeze();
        let group = self.covered_group(&deputy)?;
        let mut tids = group
            .iter()
            .flat_map(|of| self.processes.threads_of(of.pid));
        if tids.any(|tid| self.tracees.get(&tid).is_some_and(|tracee| tracee.stopped)) {
            return Ok(Progress::Stopped);
        }
        if group.iter().any(|deputy| deputy.recovery.is_writing()) {
            return Ok(Progress::Stopped);
        }
        let threads = Vec::from_iter(group.iter().map(|deputy| self.quiesce(deputy)));
        let Some(threads) = threads.into_iter().collect::<Option<Vec<Threads>>>() else {
            return Ok(Progress::Busy);
        };
        let Some(slots) = threads.iter().map(|own| take_slots(own)).collect() else {
            return Ok(Progress::Busy);
        };
        // The last calls may have exposed one.
        self.covered_group(&deputy)?;
        if !self.roll_back_pages(&group)? {
            return Ok(Progress::Stopped);
        }
        let restored = self.restore_snapshots(&group, &threads, slots, loss);
        restored
            .map(|()| Progress::Done)
            .map_err(|error| error.reason().to_string())
    }

    /// Returns the processes that continue together with `deputy`.
    pub(crate) fn covered_group(&self, deputy: &Arc<Deputy>) -> Result<Vec<Arc<Deputy>>, String> {
        let (pid, host) = (deputy.pid, &deputy.host);
        if let Some(why) = deputy.recovery.exposure() {
            return Err(why);
        }
        if !self.job.setup.survive && self.is_at(parent_of(pid), host) {
            return Err("its parent was lost with the same node".to_owned());
        }
        if !self.job.setup.survive && host.has_buffered_for(pid) {
            return Err("the content of one of its pipes is lost".to_owned());
        }
        let group = self.stopped_with(deputy);
        let group = group.filter(|all| all.iter().all(|of| of.recovery.exposure().is_none()));
        group.ok_or_else(|| "a process that shares its memory cannot continue".to_owned())
    }

    /// Defers the signals of `deputy`, interrupts its calls, and ends the threads that its snapshot lacks. Once that is done, returns the others
    /// in the order of the snapshot.
    fn quiesce(&mut self, deputy: &Arc<Deputy>) -> Option<Threads> {
        deputy.recovery.freeze();
        let tids =
            |snapshot: &Snapshot| Vec::from_iter(snapshot.image().threads.iter().map(|of| of.tid));
        let tids = deputy.recovery.with_snapshot(tids)?;
        let mut is_quiet = !deputy.replay.is_under_way();
        for thread in self.job.deputies.threads_of(deputy) {
            let (tid, request) = (thread.tid, thread.request.load(SeqCst));
            let is_idle =
                !thread.place.window.is_busy(thread.slot_index) && thread.slot.try_lock().is_some();
            is_quiet &= self.holds_signals(tid) && is_idle && tids.contains(&tid);
            // ESRCH: it has ended.
            let _ = match is_idle {
                true if !tids.contains(&tid) => self.end_thread(tid),
                false if request != 0 => self.interrupt(tid, request),
                _ => Ok(()),
            };
        }
        let threads = tids.iter().map(|tid| self.job.deputies.thread(*tid));
        threads.collect::<Option<Threads>>().filter(|_| is_quiet)
    }

    /// Returns whether thread `tid` blocks all signals, and has it do so if not: they keep their details only while pending.
    fn holds_signals(&mut self, tid: i32) -> bool {
        let Some(tracee) = self.tracees.get_mut(&tid) else {
            return false;
        };
        let holds = tracee.own_mask.is_some() && tracee.signals == Signals::Leave;
        if !holds {
            tracee.signals = Signals::Hold;
            ptrace::interrupt_if_alive(tid);
        }
        holds
    }

    fn restore_snapshots(
        &mut self,
        group: &[Arc<Deputy>],
        threads: &[Threads],
        mut slots: Vec<Vec<RankedGuard<'_, Slot>>>,
        loss: &Reason,
    ) -> Result<(), ImageError> {
        let (answer, answers) = mpsc::channel();
        let (mut all, mut news) = (Vec::new(), Vec::new());
        let pids = Vec::from_iter(group.iter().map(|deputy| deputy.pid));
        let first = pids.first().copied().unwrap_or(0);
        let rolled_back = self.job.mapped.shared.roll_back(&pids);
        rolled_back.map_err(ImageError::step(
            "take back its writes to shared memory",
            first,
        ))?;
        for ((deputy, threads), slots) in group.iter().zip(threads).zip(&mut slots) {
            let pid = deputy.pid;
            let step = |doing| ImageError::step(doing, pid);
            let taken = deputy.recovery.take();
            let (snapshot, mut journal) = taken.ok_or(ImageError::Refused("no snapshot".into()))?;
            let (mut image, pages) = snapshot.for_restore().map_err(step("read its snapshot"))?;
            let lost = deputy.recovery.with_pace(|pace| pace.age(Instant::now()));
            news.push((deputy, matches!(snapshot, Snapshot::Execve(_)), lost));
            self.recall_without_host(pid, loss, loss.clone())
                .map_err(step("stop it"))?;
            self.processes.keep_amx(pid, &mut image.settings);
            self.reruns
                .begin(pid, journal.printed.take().unwrap_or_default());
            let patches = journal.undo(&mut image, &mut returning(threads, slots))?;
            all.push(Returned {
                recall: 0,
                pid,
                deputy: Arc::clone(deputy),
                image,
                pages,
                snapshot: Some(snapshot),
                patches,
                since: Instant::now(),
                answer: answer.clone(),
            });
        }
        self.restore_all(all, threads, slots)
            .map_err(ImageError::step("restore it", first))?;
        if let Some(reason) = answers.try_iter().find_map(Result::err) {
            return Err(ImageError::Stays { pid: first, reason });
        }
        for (deputy, starts_again, lost) in news {
            self.announce(deputy, starts_again, lost, loss);
        }
        Ok(())
    }

    /// Tells the user and the node's daemon of a recovery, which has `lost` that much work.
    fn announce(&self, deputy: &Deputy, starts_again: bool, lost: Duration, loss: &Reason) {
        let pid = deputy.pid;
        self.job.narrator.say_of(pid, || match starts_again {
            true => format!("starts again at home: {loss}"),
            false => format!(
                "continues at home from its snapshot of {:.1} s ago: {loss}",
                lost.as_secs_f64()
            ),
        });
        if self.job.setup.cluster.is_some() {
            let (node, lost_ms) = (deputy.host.name.clone(), lost.as_millis() as u64);
            let request = Request::Recovered { pid, node, lost_ms };
            let tell = move || Client::connect()?.within(TELL_TIMEOUT)?.tell(&request);
            // The recovery does not depend on the daemon.
            let _ = sys::thread::spawn("tell-recovery", SMALL_STACK_BYTES, tell);
        }
    }
}
