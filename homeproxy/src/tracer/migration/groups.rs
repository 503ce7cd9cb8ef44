//! Processes that share memory migrate together, unless they [split](super::splitting).
//!
//! *From home:* when one is stopped, all that share its memory are stopped, too. Then all are
//! captured before the first becomes a deputy. Their host resumes none before it has restored all;
//! if one cannot be restored, or has ended, all resume at home.
//!
//! *To home:* when one is stopped, its host reports which processes share its memory, and these are
//! recalled, too. Then all are captured and sent. None resumes before all images are here; if one
//! cannot be restored, all resume where they were.

use std::collections::BTreeSet;
use std::sync::Arc;

use image::process_state::shared_memory::{self, Group};
use image::{Image, ImageError, capture};
use protocol::messages::control::{BodyId, ToHost};
use reasons::Reason;
use sys::thread::RankedGuard;
use sys::window::Mailbox;

use super::stopping::ALL_STOPPED;
use super::to_host::stays;
use crate::hosts::Host;
use crate::inbox::Returned;
use crate::process::deputy::DeputyThread;
use crate::process::kin::twin;
use crate::tracer::phases::{Goal, Purpose, Recall, Stopping};
use crate::tracer::table::{Phase, Process};
use crate::tracer::{Question, Result, Tracer};

impl Tracer {
    /// Stops the processes that share memory with a stopped one; the group leaves as soon as all of it is stopped.
    /// Returns `false` if the process is alone.
    pub(in crate::tracer) fn stop_group(&mut self, pid: i32) -> bool {
        let Some(to) = self.processes.stopping(pid).and_then(Stopping::host) else {
            return false;
        };
        let to = Arc::clone(to);
        if let Some(group) = self.stopping_group_of(pid)
            && let Some(stopping) = self.processes.stopping_mut(pid)
        {
            stopping.with = group;
            return true;
        }
        let others: Vec<i32> = self
            .processes
            .pids()
            .filter(|other| *other != pid)
            .collect();
        let mut group = shared_memory::sharers(pid, &others, |_| false);
        // The near host is only for processes that run apart.
        if group.is_empty() && !to.is_near() {
            return false;
        }
        if let Some(parent) = twin(pid, &group).filter(|twin| !self.is_stopped(*twin)) {
            // The parent of a child of vfork(2) stops only when the child has given the memory back.
            self.cancel_stop(pid, &Reason::MemoryOf(parent));
            return true;
        }
        if let Some(stopping) = self.processes.stopping_mut(pid) {
            stopping.with.clone_from(&group);
        }
        let threads = group
            .iter()
            .chain([&pid])
            .map(|pid| self.processes.threads_of(*pid).len());
        if let Err(why) = self.job.deputies.check_room(threads.sum()) {
            self.cancel_stop(pid, &why);
            return true;
        }
        let is_apart = self.is_to_split(pid, &group);
        for other in &group {
            let along = match is_apart {
                true => self.host_when_apart(*other, pid, &group),
                false => Ok(Arc::clone(&to)),
            };
            if let Err(why) = along.and_then(|to| self.migrate_out_along(*other, &to)) {
                self.cancel_stop(pid, &Reason::Sharer(*other, why.cause()));
                return true;
            }
        }
        if group.iter().all(|other| self.is_stopped(*other)) {
            group.push(pid);
            group.sort_unstable();
            match is_apart {
                true => self.leave_home_apart(&group),
                false => self.leave_home_together(&group, &to),
            }
            // Others wait for those that shared their memory when they were stopped.
            for left in group {
                self.act_without(left);
            }
        }
        true
    }

    /// Returns the others of a group that process `pid` has been stopped for, if one of them has yet to stop. Only the last one
    /// searches for sharers again: that reads the mappings of every process.
    fn stopping_group_of(&self, pid: i32) -> Option<Vec<i32>> {
        let mut all = self
            .processes
            .busy()
            .filter_map(|(pid, process)| Some((pid, &process.phase().stopping()?.with)));
        let (first, with) = all.find(|(_, with)| with.contains(&pid))?;
        let is_late =
            |other: &i32| self.processes.stopping(*other).is_some() && !self.is_stopped(*other);
        with.iter().any(is_late).then(|| {
            with.iter()
                .copied()
                .filter(|other| *other != pid)
                .chain([first])
                .collect()
        })
    }

    /// Checks the processes again that are stopped because of `pid`, which has ended, left, or
    /// executed a program.
    pub(in crate::tracer) fn act_without(&mut self, pid: i32) {
        let waits = |phase: &Phase| phase.stopping().is_some_and(|s| s.with.contains(&pid));
        for other in self.processes.busy_in(waits) {
            self.act_if_stopped(other);
        }
    }

    /// Stops a process, so that it leaves with another one whose memory it shares.
    fn migrate_out_along(&mut self, pid: i32, to: &Arc<Host>) -> Result<(), Reason> {
        match self.processes.stopping(pid).map(|stopping| &stopping.goal) {
            Some(Goal::Leave(other, _) | Goal::Precopy(other)) if Arc::ptr_eq(other, to) => Ok(()),
            Some(Goal::Leave(..) | Goal::Precopy(_)) => {
                // The process that is stopped first decides.
                self.stayed(pid, Reason::TakenAlong(to.name.clone()));
                self.cancel_precopy_out(pid);
                self.stop_all(pid, Goal::Leave(Arc::clone(to), None));
                Ok(())
            }
            Some(_) => Err(Reason::SharerBusy),
            None if self.processes.postcopy_in(pid).is_some() => Err(Reason::SharerJustCame),
            None => {
                self.may_migrate_out(pid, to)?;
                self.cancel_precopy_out(pid);
                self.stop_all(pid, Goal::Leave(Arc::clone(to), None));
                Ok(())
            }
        }
    }

    /// Ends the phase in which the processes of a group are being stopped.
    pub(in crate::tracer) fn take_stopped(&mut self, group: &[i32]) -> Vec<(i32, Stopping)> {
        let stop = |pid: &i32| {
            let stopping = self
                .processes
                .end_stopping(*pid, Phase::Stopped, ALL_STOPPED);
            Some((*pid, stopping?))
        };
        group.iter().filter_map(stop).collect()
    }

    /// Captures the stopped processes of a group.
    ///
    /// # Errors
    /// The first one that cannot leave, and why.
    pub(in crate::tracer) fn capture_group(
        &mut self,
        group: &[i32],
        departing: &[(i32, Stopping)],
    ) -> Result<Vec<Image>, (i32, ImageError)> {
        let mut memory = Group::default();
        let capture = |(pid, stopping): &(i32, Stopping)| {
            capture::may_leave(*pid, self.job.accounts.counts(*pid))
                .map_err(|error| error.leaves_whole(*pid))
                .and_then(|()| self.capture(*pid, stopping, Some((group, &mut memory))))
                .map_err(|error| (*pid, error))
        };
        departing.iter().map(capture).collect()
    }

    /// Resumes stopped processes at home, because process `of` cannot leave.
    pub(in crate::tracer) fn keep_group(
        &mut self,
        departing: &[(i32, Stopping)],
        (of, error): (i32, ImageError),
    ) {
        let why = Reason::Sharer(of, error.reason().cause());
        let mut error = Some(error);
        for (pid, stopping) in departing {
            let own = error.take_if(|_| *pid == of);
            let own = own.unwrap_or_else(|| stays(*pid, why.clone()));
            self.stay_at_home(*pid, stopping, own);
        }
    }

    /// Migrates stopped processes: all of them or none.
    fn leave_home_together(&mut self, group: &[i32], to: &Arc<Host>) {
        group.iter().for_each(|pid| self.cancel_precopy_out(*pid));
        let departing = self.take_stopped(group);
        let checked = to.check().map_err(|why| (group[0], stays(group[0], why)));
        let mut images = match checked.and_then(|()| self.capture_group(group, &departing)) {
            Ok(images) => images,
            Err(failed) => return self.keep_group(&departing, failed),
        };
        let departure = self.job.next_placement();
        for image in &mut images {
            image.group = group.to_vec();
            (image.departure, image.placement) = (departure, self.job.next_placement());
        }
        let mut lost = false;
        for (image, (pid, departing)) in images.into_iter().zip(departing) {
            let sent = match lost {
                false => self
                    .become_deputy(image, departing.since, to, 0)
                    .map(|()| self.send_to(pid, to)),
                true => Err(stays(pid, Reason::GroupChanged)),
            };
            if let Err(error) = sent {
                lost = true;
                to.tell(&ToHost::Withdraw { departure });
                self.stay_at_home(pid, &departing, error);
            }
        }
    }

    /// Notifies a host that a process does not come with this image, nor do those that share its
    /// memory, unless all run there already.
    pub(in crate::tracer) fn withdraw(to: &Host, image: &Image) {
        if !image.group.is_empty() {
            let departure = image.departure;
            to.tell(&ToHost::Withdraw { departure });
        }
    }

    /// Restores processes at home, and sends those on that are meant for another host: processes that share
    /// memory, and one whose memory has been copied ahead, run here for a moment.
    pub(in crate::tracer) fn migrate_by_home(
        &mut self,
        all: Vec<Returned>,
        threads: &[Vec<Arc<DeputyThread>>],
        mailboxes: Vec<Vec<RankedGuard<'_, Mailbox>>>,
    ) {
        let goes_on = |pid: i32| Some((pid, self.processes.recall(pid)?.purpose.to.clone()?));
        let pids = all.iter().map(|returned| returned.pid);
        let pids: Vec<_> = pids.filter_map(goes_on).collect();
        self.restore_all(all, threads, mailboxes);
        for (pid, to) in pids {
            let process = self.processes.get(pid);
            let is_here =
                |process: &Process| !process.is_away() && self.processes.stopping(pid).is_none();
            if process.is_some_and(is_here)
                && let Err(why) = self.migrate_out(pid, &to)
            {
                self.stayed(pid, why);
            }
        }
    }

    /// The host of recalled `body` reports that process `pid` shares its memory.
    pub(in crate::tracer) fn follow_recall(&mut self, pid: i32, body: BodyId) {
        let (Some(recall), Some(with)) = (self.processes.recall(body.pid), self.deputy(body.pid))
        else {
            return;
        };
        if self.tracees.get(&pid).is_some_and(|leader| leader.stopped) {
            let (recall, refusal) = (Some(recall.number), Reason::GroupStopped);
            with.host.tell(&ToHost::Remain {
                body,
                recall,
                refusal,
            });
            return self.stay_on_host(body.pid, &Reason::GroupStopped);
        }
        let with = Arc::clone(with);
        self.ask(Question::Sharer { pid, with });
    }

    /// Recalls process `pid` together with the recalled process `with`, whose memory it shares.
    pub(in crate::tracer) fn recall_along(&mut self, pid: i32, with: i32) {
        match self.processes.recall(with) {
            Some(recall) if recall.snapshot.is_some() => _ = self.begin_snapshot(pid, u64::MAX),
            Some(recall) => {
                let to = recall.purpose.to.clone();
                let to = self.split_on_host(with).or(to);
                self.recall_to(pid, Purpose::new(Reason::SharerLeaves(with), to));
            }
            None => {}
        }
    }

    /// Returns the whole group of a process as soon as all of its images are here. An image is
    /// untrusted input: only recalled processes belong to a group.
    pub(in crate::tracer) fn gather(&mut self, returned: Returned) -> Vec<Returned> {
        let group = returned.image.group.clone();
        if group.is_empty() {
            return vec![returned];
        }
        let host = Arc::clone(&returned.deputy.host);
        let comes = |pid: &i32| {
            let leader = self.tracees.get(pid).and_then(|t| t.thread.as_ref());
            let is_there = leader.is_some_and(|leader| leader.deputy.is_at(&host));
            is_there && self.processes.recall(*pid).is_some_and(Recall::is_asked)
        };
        let is_whole = group.iter().all(comes);
        if let Some(recall) = self.processes.recall_mut(returned.pid) {
            recall.returned = Some(Box::new(returned));
        }
        if !is_whole {
            self.refuse_group(&group);
            return Vec::new();
        }
        let has_returned = |pid: &i32| {
            let recall = self.processes.recall(*pid);
            let returned = recall.and_then(|recall| recall.returned.as_ref());
            returned.is_some_and(|returned| returned.image.group == group)
        };
        match group.iter().all(has_returned) {
            true => self.take_returned(&group),
            false => Vec::new(),
        }
    }

    /// Takes the images of a group that are here.
    fn take_returned(&mut self, group: &[i32]) -> Vec<Returned> {
        let take = |pid: &i32| {
            let returned = &mut self.processes.recall_mut(*pid)?.returned;
            returned.take_if(|returned| returned.image.group == group)
        };
        group.iter().filter_map(take).map(|boxed| *boxed).collect()
    }

    /// Refuses the images that wait for process `pid`, which has ended.
    pub(in crate::tracer) fn refuse_groups_of(&mut self, pid: i32) {
        let group = |(_, process): (i32, &Process)| {
            let group = &process.phase().recall()?.returned.as_ref()?.image.group;
            group.binary_search(&pid).is_ok().then(|| group.clone())
        };
        let groups: BTreeSet<Vec<i32>> = self.processes.busy().filter_map(group).collect();
        for group in groups {
            self.refuse_group(&group);
        }
    }

    fn refuse_group(&mut self, group: &[i32]) {
        let here = self.take_returned(group);
        self.refuse_all(here, &Reason::GroupChanged);
    }
}
