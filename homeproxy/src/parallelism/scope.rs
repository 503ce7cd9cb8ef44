//! What a process inherits from the tools above it, and what follows from that for a tool that it runs. Pure.

use std::rc::Rc;

use cluster::slots::Budget;
use node::tools::{Kind, Special, Tool};

use super::wish::Wish;
use crate::accounting::idle_time::Cause;

/// A variable that was set for a tool.
pub(super) struct Change {
    pub(super) name: String,
    pub(super) before: Option<Vec<u8>>,
    pub(super) after: Vec<u8>,
}

#[derive(Clone, Default)]
pub(super) struct Scope {
    /// The user's number for a tool above.
    pub(super) limit: Option<u32>,
    /// The cores that a counter above was shown. The workers of a pool have to agree with their parent.
    pub(super) shown: Option<u32>,
    /// A make above has put the job's jobserver into `MAKEFLAGS`.
    pub(super) has_flags: bool,
    /// The processes above that a tool has started, and this one if it is such; the nearest last.
    pub(super) commands: Rc<[i32]>,
    /// The nearest cargo above that has a jobserver of ours.
    pub(super) cargo: Option<i32>,
    /// Why a tool above runs few processes.
    pub(super) restraint: Option<Rc<Cause>>,
    /// What is taken back at the next execve.
    pub(super) changes: Rc<[Change]>,
}

/// The numbers of a job.
#[derive(Clone, Copy)]
pub(super) struct Numbers {
    /// The cores that programs count without `-j`.
    pub(super) home: u32,
    /// Those of all nodes.
    pub(super) cores: u32,
    /// Commands of a runner, and the most processes of a build: their hosts get spare work.
    pub(super) commands: u32,
    pub(super) processes: u32,
}

impl Numbers {
    /// Returns how many commands `tool` runs at once if nobody gives it a number.
    pub(super) fn floor(self, tool: &Tool) -> u32 {
        match (tool.special, self.home) {
            _ if tool.serial => 1,
            (Some(Special::Ninja), cores @ ..=2) => cores + 1,
            (Some(Special::Ninja), cores) => cores + 2,
            (_, cores) => cores,
        }
    }
}

/// What is done with a tool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Treatment {
    /// Nothing.
    Native,
    /// It is told this number.
    Told(u32),
    /// It gets the number of cores in place of the word `all`.
    All,
}

impl Scope {
    /// Returns the scope of process `pid`, which a tool in this scope has started.
    pub(super) fn of_command(&self, pid: i32) -> Scope {
        Scope {
            commands: self.commands.iter().copied().chain([pid]).collect(),
            ..self.clone()
        }
    }

    /// Whether the process runs only because of `-j`. So does the first command of a make that `-j` has added.
    pub(super) fn is_added(&self, budget: &Budget) -> bool {
        self.commands
            .iter()
            .any(|command| budget.is_above_floor(*command))
    }

    /// Decides for a `tool` that this process runs, and notes what applies below it.
    pub(super) fn enter(&mut self, tool: &Tool, wish: Option<Wish>, numbers: Numbers) -> Treatment {
        let number = match (tool.special, tool.kind) {
            (Some(Special::Mosexec), _) => {
                (self.limit, self.shown, self.has_flags) = (None, None, false);
                return Treatment::Native;
            }
            (Some(Special::Taskset), _) => {
                self.limit = Some(1);
                return Treatment::Told(self.shown.unwrap_or(numbers.cores));
            }
            (_, Kind::Counter) => *self.shown.get_or_insert(numbers.cores),
            (_, Kind::Runner) => numbers.commands,
            _ => numbers.processes,
        };
        match (wish, self.limit) {
            (Some(_), _) if !tool.drives() => Treatment::Native,
            (Some(Wish::All), None) => Treatment::All,
            (Some(Wish::Number(own)), _) if tool.takes_number() => {
                self.limit = Some(own);
                self.restraint = tool
                    .names
                    .first()
                    .filter(|_| own < numbers.cores)
                    .map(|name| Cause::Number(name.clone()).into());
                Treatment::Native
            }
            (Some(Wish::InOrder), None) => {
                self.restraint = Some(Cause::Goals.into());
                Treatment::Native
            }
            (None, None) if tool.takes_number() => Treatment::Told(number.max(numbers.floor(tool))),
            (None, Some(limit)) if tool.takes_number() && !tool.serial && limit > numbers.home => {
                Treatment::Told(number.min(limit).max(numbers.floor(tool)))
            }
            _ => Treatment::Native,
        }
    }
}
