//! Edits the arguments and the environment of a tool that starts.

use std::collections::HashSet;

use node::api::job::HOME_NODE;
use node::tools::{Kind, NUMBER, Special};
use sys::invocation::Invocation;

use super::plan::Plan;
use super::scope::{Change, Treatment};
use super::table::Found;
use super::tokens::{Purpose, Style};
use super::{Parallelism, Process, Role, counters, make};

/// Text in each program that can use a jobserver, and in the versions of make that can use a named pipe.
const KNOWS_JOBSERVER: &str = "jobserver-auth";
const MAKE_KNOWS_NAMED_PIPE: &str = "jobserver-style";

impl Parallelism {
    /// Makes the searches that [`tell`](Self::tell) needs for a tool, while its program can still wait for them.
    pub(super) fn search_for_jobserver(&mut self, pid: i32, found: &Found) {
        let texts: &[&str] = match found.tool.special {
            Some(Special::Make) => &[MAKE_KNOWS_NAMED_PIPE, KNOWS_JOBSERVER],
            Some(Special::Ninja) => &[KNOWS_JOBSERVER],
            _ => &[],
        };
        for text in texts {
            self.features.search(pid, text);
        }
    }

    /// Returns the invocation with which `process` starts on `host`, or at home.
    pub(super) fn tell(
        &mut self,
        pid: i32,
        process: &mut Process,
        plan: &Plan,
        host: Option<u32>,
    ) -> Invocation {
        let node = host.unwrap_or(HOME_NODE);
        let mut call = plan.call.clone();
        for (found, treatment) in &plan.tools {
            let Found { tool, line, .. } = found;
            if tool.kind == Kind::Counter && self.has_tasks && host.is_some() {
                continue;
            }
            let floor = plan.numbers.floor(tool);
            if tool.drives() {
                let may_wait = tool.kind == Kind::Build
                    && plan.is_in_budget
                    && matches!(treatment, Treatment::Told(_));
                process.role = Some(if may_wait {
                    Role::Limited(floor)
                } else {
                    Role::Counted
                });
            }
            let number = match (*treatment, line.values(&tool.options).last()) {
                (Treatment::Told(number), _) => number,
                (Treatment::All, Some(value)) if tool.kind == Kind::Runner => {
                    let word = &mut call.arguments[value.index];
                    let cores = plan.numbers.cores.max(floor).to_string();
                    word.splice(word.len() - value.text.len().., cores.bytes());
                    continue;
                }
                _ => continue,
            };
            let outer = make::jobserver(&call, make::FLAGS);
            let may_join = plan.is_in_budget && process.scope.limit.is_none() && outer.is_none();
            let style = tool
                .special
                .filter(|_| may_join)
                .and_then(|special| self.style(pid, special, host.is_none()));
            let purpose = match tool.special {
                Some(Special::Cargo) => Some(pid),
                // A build script hands cargo's jobserver to its make.
                _ => process
                    .scope
                    .cargo
                    .filter(|pid| self.cargos.contains_key(pid)),
            }
            .map_or(Purpose::Processes, Purpose::Cargo);
            let jobserver = style.and_then(|style| self.tokens.connect(pid, purpose, style));
            match (tool.special, jobserver.as_deref()) {
                (Some(Special::Make), jobserver) => {
                    make::add_jobs(&mut call, make::FLAGS, number, jobserver);
                    process.scope.has_flags = jobserver.is_some();
                    match (jobserver, purpose) {
                        (None, _) => {}
                        (_, Purpose::Processes) => process.role = Some(Role::Client),
                        _ => process.role = Some(Role::Counted),
                    }
                    // Its recipes get the variable, as under `make -j`.
                    return call;
                }
                // The user's own jobserver decides, as it does natively.
                (Some(Special::Ninja), _)
                    if outer.as_ref().is_some_and(|name| name.starts_with("fifo:"))
                        && self.features.search(pid, KNOWS_JOBSERVER) =>
                {
                    process.role = Some(Role::Counted)
                }
                (Some(Special::Cargo), jobserver) => {
                    // Build scripts get it as NUM_JOBS.
                    let jobs = number.min(plan.numbers.cores).max(floor);
                    call.set("CARGO_BUILD_JOBS", jobs.to_string());
                    if jobserver.is_some() {
                        make::add_jobs(&mut call, make::CARGO_FLAGS, number, jobserver);
                        self.cargos.insert(pid, (floor, plan.most));
                        process.scope.cargo = Some(pid);
                    } else if outer.is_some() {
                        process.role = Some(Role::Counted);
                    }
                }
                // It starts a thread for each token that it gets.
                (Some(Special::Rustc), _) => {
                    let purpose = Purpose::ThreadsOn(node);
                    if let Some(name) = self.tokens.connect(pid, purpose, Style::NamedPipe) {
                        let cores = self.cores.get(&node).copied();
                        let threads = cores.unwrap_or(plan.numbers.home).clamp(1, number);
                        self.tokens.resize(purpose, threads as usize - 1);
                        make::add_jobs(&mut call, make::CARGO_FLAGS, threads, Some(&name));
                        process.role = Some(Role::Compiler(node));
                    }
                }
                (Some(Special::Getconf), _) => _ = counters::getconf(pid, &mut call, number),
                (Some(Special::Grep), _) => _ = self.counters.grep(pid, &mut call, line, number),
                (Some(Special::Python), _) => {
                    match &plan.questions {
                        Some(pipes) => counters::let_ask(&mut call, number, plan.most, pipes),
                        None => counters::tell_python(&mut call, number),
                    }
                    self.counters.add_python_module(pid, &mut call, line);
                }
                (Some(Special::Node), _) => {
                    if let Some(pipes) = &plan.questions {
                        counters::let_ask(&mut call, number, plan.most, pipes);
                    }
                    self.counters.node(pid, &mut call, number);
                }
                (Some(Special::Taskset), _) => {
                    _ = counters::taskset(&mut call, line, number, &self.affinity)
                }
                _ => tell_by_table(&mut call, found, number),
            }
        }
        let old = HashSet::<_>::from_iter(plan.call.variables());
        let changed = call.variables().filter(|variable| !old.contains(variable));
        process.scope.changes = changed
            .map(|(name, value)| Change {
                name: name.to_owned(),
                before: plan.call.get(name).map(Vec::from),
                after: value.to_vec(),
            })
            .collect();
        call
    }

    /// Returns how a tool can reach a jobserver for processes, if at all.
    fn style(&mut self, pid: i32, special: Special, is_at_home: bool) -> Option<Style> {
        match special {
            Special::Cargo => Some(Style::NamedPipe),
            Special::Make
                if self.tokens.has_neutral_paths()
                    && self.features.search(pid, MAKE_KNOWS_NAMED_PIPE) =>
            {
                Some(Style::NamedPipe)
            }
            Special::Make if is_at_home && self.features.search(pid, KNOWS_JOBSERVER) => {
                Some(Style::Descriptors)
            }
            _ => None,
        }
    }
}

fn tell_by_table(call: &mut Invocation, Found { tool, line, .. }: &Found, number: u32) {
    let filled = |text: &String| text.replace(NUMBER, &number.to_string()).into_bytes();
    call.arguments
        .splice(line.room..line.room, tool.arguments.iter().map(filled));
    for (name, value) in &tool.environment {
        call.set(name, filled(value));
    }
}
