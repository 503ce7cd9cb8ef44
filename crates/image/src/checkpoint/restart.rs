//! Restart: a process that has just executed the first program of a checkpoint becomes its job.
//!
//! 1. That process, a deputy already, gets all open files of the job (`descriptors`).
//! 2. It forks the others, which inherit those files and its window (`tree`).
//! 3. Each makes its threads, and is restored as a process that migrates home (`process`).
//!
//! No process runs before all are restored.

mod descriptors;
mod process;
mod tree;

use std::fs::File;
use std::sync::Arc;

use sys::limits::{self, Limit};

use crate::ImageError;
use crate::checkpoint::restart::process::Restoration;
use crate::checkpoint::restart::tree::Nursery;
use crate::checkpoint::schema::{Checkpoint, Process};
use crate::deputy::{Deputised, raise_limits};
use crate::inject::batches::Maker;
use crate::interrupted_calls::{self, FOREVER, Rest};
use crate::process_state::vdso::Vdso;
use crate::schema::Image;

/// What has been opened for the processes of a checkpoint.
pub struct Resources<'a> {
    /// Content of the checkpoint's file.
    pub file: &'a [u8],
    /// Files for [`Checkpoint::open`]. `None`: the first process has it already, or opens its terminal.
    pub open: &'a [Option<Arc<File>>],
    /// For each process, the files and the shared memory of its image.
    pub mapped: &'a [Vec<Arc<File>>],
    /// Whether the saved ids are free, and may be chosen: CAP_CHECKPOINT_RESTORE in a new pid namespace.
    /// Otherwise the checkpoint has only one process.
    pub keeps_ids: bool,
}

/// Turns deputy `pid` into the processes of `checkpoint`, whose images then have the ids in force.
/// Afterwards all threads are stopped, and under the filter that [counts](sys::seccomp::counting) CPU time.
/// Returns the signals to send to each process.
///
/// # Errors
/// The deputy can only be ended, and so can the processes that are in `born`.
pub fn restart(
    pid: i32,
    mut deputy: Deputised,
    checkpoint: &mut Checkpoint,
    resources: &Resources<'_>,
    born: &mut Vec<i32>,
) -> Result<Vec<Vec<i32>>, ImageError> {
    let step = |doing| ImageError::step(doing, pid);
    Maker::new(pid, deputy.address, &mut deputy.mailbox).await_batch("drop the memory")?;
    let raised = raise_limits(pid)?;
    let mut signals = vec![Vec::new(); checkpoint.processes.len()];
    signals[0] = std::mem::take(&mut deputy.signals);
    let mut nursery = Nursery::of(pid, deputy)?;
    let parked = nursery.run(pid, |first| {
        descriptors::park(first, checkpoint, resources.open)
    })?;
    nursery.raise_tree(pid, checkpoint, born)?;
    let own = Vdso::own().map_err(step("read the vDSO"))?;
    let is_other = !checkpoint.vdso.is_empty() && checkpoint.vdso != own.code;
    let first_program = checkpoint.processes[0].program.clone();
    let restoration = Restoration {
        resources,
        open: &checkpoint.open,
        signal_driven: &checkpoint.signal_driven,
        credentials: &checkpoint.credentials,
        parked: &parked,
        vdsos: is_other.then_some((&checkpoint.vdso[..], &own)),
        first_program: &first_program,
    };
    for (index, process) in checkpoint.processes.iter_mut().enumerate() {
        let pid = if index == 0 { pid } else { process.kin.pid };
        let mapped = &resources.mapped[index];
        signals[index].extend(restoration.restore(pid, process, mapped, &mut nursery)?);
    }
    signals[0].extend(nursery.signals);
    drop(raised);
    let (taken_ns, now_ns) = (checkpoint.monotonic_ns as u64, interrupted_calls::now_ns());
    for process in &mut checkpoint.processes {
        set_limits(process)?;
        postpone(&mut process.image, taken_ns, now_ns);
    }
    Ok(signals)
}

fn set_limits(process: &Process) -> Result<(), ImageError> {
    let pid = process.image.pid;
    for limit in &process.limits {
        // If the saved limit is higher than this user may set here, keep the present one.
        let hard =
            limits::get(pid, limit.resource).map_or(limit.hard, |now| now.hard.min(limit.hard));
        let wanted = Limit {
            soft: limit.soft.min(hard),
            hard,
        };
        limits::set(pid, limit.resource, wanted)
            .map_err(ImageError::step("set the limits", pid))?;
    }
    Ok(())
}

/// Moves the ends of waits, so that as much is left of them as when the checkpoint was taken.
fn postpone(image: &mut Image, taken_ns: u64, now_ns: u64) {
    for thread in &mut image.threads {
        if let Some(wait) = &mut thread.unfinished
            && let Rest::Until(until) = &mut wait.rest
            && *until != FOREVER
        {
            *until = now_ns
                .saturating_add(until.saturating_sub(taken_ns))
                .min(FOREVER - 1);
        }
    }
}
