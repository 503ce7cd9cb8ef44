//! Decides what a program is told, when it has been executed.

use node::api::job_setup::{JOBS_MAX, JOBS_VARIABLE};
use node::tools::{Kind, Special};
use sys::invocation::Invocation;

use super::scope::{Numbers, Scope, Treatment};
use super::table::Found;
use super::user_files::UserFiles;
use super::wish::Wish;
use super::{Parallelism, counters, make, probe};
use crate::process::new_program::NewProgram;

/// A program that has not started.
pub(super) struct Plan {
    /// Without what was set for the tools above it.
    pub(super) call: Invocation,
    pub(super) tools: Vec<(Found, Treatment)>,
    pub(super) numbers: Numbers,
    /// The number that it must not exceed when hosts join.
    pub(super) most: u32,
    /// Otherwise a mosexec within the job has given it another number.
    pub(super) is_in_budget: bool,
    /// The [pipes](super::questions) through which it asks for its number, if logins may still raise that.
    pub(super) questions: Option<[String; 2]>,
}

impl Plan {
    /// Whether it gets a number of workers that never wait for a token.
    pub(super) fn cannot_shrink(&self) -> bool {
        self.tools.iter().any(|(found, treatment)| {
            matches!(found.tool.kind, Kind::Runner | Kind::Counter)
                && *treatment != Treatment::Native
        })
    }

    /// Whether it gets its number only by a module of ours, which can ask when the program counts.
    pub(super) fn can_ask(&self) -> bool {
        self.tools
            .iter()
            .all(|(found, _)| match found.tool.special {
                Some(Special::Python) => counters::python_can_ask(&self.call, &found.line),
                special => special == Some(Special::Node),
            })
    }

    pub(super) fn drives(&self) -> bool {
        self.tools.iter().any(|(found, _)| found.tool.drives())
    }
}

impl Parallelism {
    /// Returns `None` if the program of process `pid` starts as it is. Updates its `scope`.
    pub(super) fn plan(
        &mut self,
        pid: i32,
        new: &NewProgram,
        scope: &mut Scope,
        files: &UserFiles,
    ) -> Option<Plan> {
        let changes = std::mem::take(&mut scope.changes);
        let mut call = Invocation {
            arguments: new.arguments.clone(),
            environment: Vec::new(),
        };
        let words = call.words();
        let mut found = self.table.find(&words);
        found.retain(|found| self.features.proves(pid, found, &words));
        (!found.is_empty() || !changes.is_empty()).then_some(())?;
        call.read_environment(pid).ok()?;
        for change in changes.iter() {
            match &change.before {
                _ if call.get(&change.name) != Some(&change.after) => {}
                Some(before) => call.set(&change.name, before),
                None => call.remove(&change.name),
            }
        }
        let inner = call
            .text(JOBS_VARIABLE)
            .parse()
            .ok()
            .filter(|own| Some(*own) != self.number && (1..=JOBS_MAX).contains(own));
        let given = inner.or(self.number);
        let mut numbers = Numbers {
            processes: self.numbers(given, self.expected).processes,
            ..self.numbers(given, 0)
        };
        let most = given.unwrap_or_else(|| probe::workers_max(pid));
        for number in [
            &mut numbers.cores,
            &mut numbers.commands,
            &mut numbers.processes,
        ] {
            *number = most.min(*number);
        }
        let directory = std::fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default();
        if !found.is_empty() && probe::affinity(pid).len() < self.affinity.len() {
            scope.limit = Some(1);
        }
        let mut tools = Vec::new();
        for found in found {
            self.search_for_jobserver(pid, &found);
            let implied = self.leave_jobserver(&found, &mut call, scope);
            let wish = match Wish::of(&found, &call, &directory, &|path| files.read(path)) {
                None | Some(Wish::Other | Wish::InOrder) if implied.is_some() => implied,
                None if let Some(text) = &found.tool.needs
                    && !self.features.search_with_library(pid, text) =>
                {
                    Some(Wish::Other)
                }
                wish => wish,
            };
            let treatment = scope.enter(&found.tool, wish, numbers);
            tools.push((found, treatment));
        }
        Some(Plan {
            call,
            tools,
            numbers,
            most,
            is_in_budget: inner.is_none(),
            questions: None,
        })
    }

    /// Takes the job's jobserver out of the variables of a tool that reads them: it may be unable to use that as it is named there.
    /// Returns what its absence says.
    fn leave_jobserver(
        &self,
        found: &Found,
        call: &mut Invocation,
        scope: &mut Scope,
    ) -> Option<Wish> {
        let special = found.tool.special.filter(|it| {
            matches!(
                it,
                Special::Make | Special::Ninja | Special::Cargo | Special::Rustc
            )
        })?;
        let was_there = make::remove_jobserver(call, |name| self.tokens.is_ours(name));
        if special == Special::Make && !was_there {
            scope.cargo = None;
        }
        let was_cleared = std::mem::take(&mut scope.has_flags) && !was_there;
        match special {
            Special::Make
                if was_cleared || call.arguments.iter().any(|word| word == b"MAKEFLAGS=") =>
            {
                Some(Wish::Number(1))
            }
            Special::Rustc
                if [make::CARGO_FLAGS, make::FLAGS]
                    .iter()
                    .any(|name| make::jobserver(call, name).is_some()) =>
            {
                Some(Wish::Other)
            }
            _ => None,
        }
    }
}
