//! Instructions that this node's processor does not know: home decides whether the process continues on
//! another node, beginning with that instruction, or gets its signal.

use std::sync::Arc;

use protocol::messages::control::ToHome;
use sys::refused_instruction::{self, Code};
use sys::thread::lock;

use super::requests::Waiter;
use crate::guest::{Process, Thread};
use crate::tracer::{Result, Tracer};

/// Most instructions of a process that are remembered. Home is asked again for those that were forgotten.
const REMEMBERED_MAX: usize = 1024;

impl Tracer {
    /// A thread is about to receive SIGILL. If another processor may execute its instruction, the
    /// thread stays stopped until home has decided: the result is true.
    pub(crate) fn divert_instruction(&mut self, thread: &Arc<Thread>) -> Result<bool> {
        let process = &thread.process;
        let Some(instruction) = refused_instruction::of(thread.outer.raw())? else {
            return Ok(false);
        };
        if lock(&process.refused).contains(&instruction) || self.obstacle(process).is_some() {
            return Ok(false);
        }
        let body = process.body;
        self.request(
            process,
            ToHome::Refused { body, instruction },
            Waiter::Instruction(thread.outer, instruction),
        );
        Ok(true)
    }
}

/// Records an instruction of `process` that no node executes.
pub(crate) fn remember(process: &Process, instruction: Code) {
    let mut refused = lock(&process.refused);
    if refused.len() >= REMEMBERED_MAX {
        refused.clear();
    }
    refused.insert(instruction);
}
