//! The command becomes the processes of a checkpoint when it has executed the first one's program.

use image::checkpoint::restart::{Resources, restart};
use image::checkpoint::schema::Checkpoint;
use image::{ImageError, capture, deputy};

use super::{Checkpoints, Restarted};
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
        core.replace_program(program, |born| match self.remake(pid, restarted, born) {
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
        let signals = restart(pid, deputy, &mut restarted.checkpoint, &resources, born)?;
        Ok((restarted.checkpoint, signals))
    }
}
