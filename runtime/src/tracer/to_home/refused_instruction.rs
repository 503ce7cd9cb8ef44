//! Instructions that this node's processor does not know: home decides whether the process continues on
//! another node, beginning with that instruction, or gets its signal.

use std::collections::HashSet;
use std::sync::Arc;

use protocol::messages::control::ToHome;
use sys::refused_instruction::{self, Code};

use super::requests::Waiter;
use crate::guest::Thread;
use crate::tracer::body::Body;
use crate::tracer::{Result, Tracer};

/// Most instructions of a process that are remembered. Home is asked again for those that were forgotten.
const REMEMBERED_MAX: usize = 1024;

/// The instructions of a process that no node's processor executes.
#[derive(Default)]
pub(crate) struct RefusedInstructions(HashSet<Code>);

impl RefusedInstructions {
    pub(super) fn add(&mut self, instruction: Code) {
        if self.0.len() >= REMEMBERED_MAX {
            self.0.clear();
        }
        self.0.insert(instruction);
    }
}

impl Tracer {
    /// A thread is about to receive SIGILL. If another processor may execute its instruction, the
    /// thread stays stopped until home has decided: the result is true.
    pub(crate) fn divert_instruction(&mut self, thread: &Arc<Thread>) -> Result<bool> {
        let process = &thread.process;
        let Some(instruction) = refused_instruction::of(thread.outer.raw())? else {
            return Ok(false);
        };
        let is_known = |body: &Body| body.refused.0.contains(&instruction);
        if self.bodies.get(&process.pid).is_some_and(is_known) || self.obstacle(process).is_some() {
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
