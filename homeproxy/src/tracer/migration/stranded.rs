//! A *stranded* process has data in registers that home's processor lacks, and so can run only on some hosts.
//!
//! A restart makes such a process at home without those registers. It leaves before its first instruction, with an image that
//! has them again.

use std::sync::Arc;
use std::sync::mpsc::Sender;

use image::Image;
use image::process_state::extended_registers;
use reasons::Reason;
use sys::ptrace;

use crate::hosts::Host;
use crate::hosts::processor::registers_at_home;
use crate::tracer::Tracer;
use crate::tracer::phases::Goal;
use crate::user_message;

impl Tracer {
    /// Has the host of process `pid` check whether it is stranded, if it can be. `done` is dropped when that is known.
    pub(in crate::tracer) fn examine(&mut self, pid: i32, done: Sender<()>) {
        if self
            .deputy(pid)
            .is_some_and(|deputy| deputy.host.has_further_registers())
            && self.can_be_recalled(pid)
            && self
                .processes
                .get(pid)
                .is_some_and(|process| !process.is_busy())
            && self.begin_snapshot(pid, 0)
            && let Some(recall) = self.processes.recall_mut(pid)
        {
            recall.examiner = Some(done);
        }
    }

    /// Sends the stopped process of a checkpoint to `host`, if its `saved` image is that of a stranded one.
    pub(in crate::tracer) fn send_stranded(&mut self, saved: &Image, host: &Arc<Host>) {
        if extended_registers::check_threads(&saved.threads, registers_at_home()).is_err()
            && let Some(process) = self.processes.get_mut(saved.pid)
        {
            let threads = saved.threads.iter();
            process.owed_registers = threads.map(|of| (of.tid, of.xstate.clone())).collect();
            self.stop_all(saved.pid, Goal::Leave(Arc::clone(host), None));
        }
    }

    /// Whether process `pid` lacks registers, so that it must not run here.
    pub(super) fn is_owed_registers(&self, pid: i32) -> bool {
        self.processes
            .get(pid)
            .is_some_and(|process| !process.owed_registers.is_empty())
    }

    /// Puts them into the `image` with which it leaves.
    pub(super) fn add_owed_registers(&self, image: &mut Image) {
        let process = self.processes.get(image.pid);
        for thread in &mut image.threads {
            if let Some(saved) = process.and_then(|of| of.owed_registers.get(&thread.tid)) {
                thread.xstate.clone_from(saved);
            }
        }
    }

    /// Ends the restart if process `pid`, which cannot leave, lacks registers. A part of the job must not replace the checkpoint.
    pub(super) fn end_if_owed_registers(&self, pid: i32, why: &Reason) {
        if self.is_owed_registers(pid) && !matches!(why, Reason::TakenAlong(_)) {
            let text = format!(
                "the checkpoint cannot be restarted now: process {pid} needs the registers of a host, and cannot go there: {why}. \
                 The file is unchanged"
            );
            user_message::write(self.command, &text);
            self.processes.pids().for_each(ptrace::kill_if_alive);
        }
    }
}
