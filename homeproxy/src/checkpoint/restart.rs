//! The command becomes the processes of a checkpoint when it has executed the first one's program.

use image::checkpoint::restart::{Resources, restart};
use image::checkpoint::schema::Checkpoint;
use image::process_state::extended_registers;
use image::{ImageError, capture, deputy};

use super::descriptors::seals;
use super::{Checkpoints, Restarted};
use crate::hosts::processor::registers_at_home;
use crate::tracer::{Core, Program};
use crate::user_message;

impl Checkpoints {
    /// Returns the checkpoint that the job's first program is to become.
    pub(crate) fn take_restart(&mut self) -> Option<Restarted> {
        self.restart.take()
    }

    /// Turns the command's `program` into the processes of a checkpoint, and returns those.
    pub(crate) fn restart(
        &self,
        core: &mut Core,
        program: Program,
        restarted: Restarted,
    ) -> Vec<i32> {
        let (pid, mut pids) = (program.pid(), Vec::new());
        // The process is about to get other descriptors.
        let stderr = user_message::standard_error(pid);
        let host = restarted.host.clone();
        core.replace_program(program, host.as_ref(), |born| {
            match self.remake(pid, restarted, born) {
                Ok((checkpoint, signals)) => {
                    pids.extend(checkpoint.processes.iter().map(|of| of.image.pid));
                    Some((checkpoint, signals))
                }
                Err(error) => {
                    let text = format!("the checkpoint cannot be restarted: {error}");
                    // Fails if nobody reads it.
                    let _ = stderr.and_then(|to| user_message::write_to(&to, &text));
                    None
                }
            }
        });
        pids
    }

    /// Returns the checkpoint, and the signals for each of its processes. The files of `restarted` are closed
    /// then: a pipe must not have an end in the home proxy.
    fn remake(
        &self,
        pid: i32,
        mut restarted: Restarted,
        born: &mut Vec<i32>,
    ) -> Result<(Checkpoint, Vec<Vec<i32>>), ImageError> {
        let image = capture::after_exec_at_home(pid, &self.sources.digests)?;

        let deputy = deputy::deputise(pid, &image, None)?;
        let resources = Resources {
            file: &restarted.file,
            open: &restarted.open,
            mapped: &restarted.mapped,
            keeps_ids: self.sources.keeps_ids,
        };
        let checkpoint = &mut restarted.checkpoint;
        let fit = |own: &mut Vec<u8>| {
            std::mem::replace(own, extended_registers::loadable(own, registers_at_home()))
        };
        let saved = Vec::from_iter(registers(checkpoint).map(fit));
        let signals = restart(pid, deputy, checkpoint, &resources, born)?;
        registers(checkpoint)
            .zip(saved)
            .for_each(|(own, saved)| *own = saved);
        for (file, saved) in &restarted.sealed {
            seals::add(file, *saved)
                .map_err(|error| ImageError::Refused(format!("seal a memfd: {error}")))?;
        }
        Ok((restarted.checkpoint, signals))
    }
}

/// Returns the extended registers of all threads.
fn registers(checkpoint: &mut Checkpoint) -> impl Iterator<Item = &mut Vec<u8>> {
    let threads = checkpoint
        .processes
        .iter_mut()
        .flat_map(|of| &mut of.image.threads);
    threads.map(|thread| &mut thread.xstate)
}
