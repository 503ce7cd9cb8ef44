//! Finds the tools that a command line names. `probe.rs` checks that the program is one.

use crate::program_name::is_named;
use std::rc::Rc;

use node::tools::Tool;

use super::command_line::CommandLine;

/// Programs whose first operand may be a tool.
const INTERPRETERS: [&str; 9] = [
    "sh", "bash", "dash", "perl", "ruby", "python", "pypy", "node", "nodejs",
];

pub(super) struct Table(Vec<Rc<Tool>>);

/// A tool that a process runs. A script is one, and its interpreter another.
pub(super) struct Found {
    pub(super) tool: Rc<Tool>,
    pub(super) line: CommandLine,
    /// Index of the argument that names it.
    pub(super) at: usize,
}

impl Table {
    /// The built-in tools, and the user's `own`, which replace those of the same name.
    pub(super) fn with(own: &[Tool]) -> Table {
        let mut tools =
            node::tools::parse(include_str!("tools.toml")).expect("the tests read this table");
        for tool in &mut tools {
            tool.names
                .retain(|name| own.iter().all(|own| !own.names.contains(name)));
        }
        Table(own.iter().cloned().chain(tools).map(Rc::new).collect())
    }

    /// Returns the tools of a process with these arguments.
    pub(super) fn find(&self, words: &[String]) -> Vec<Found> {
        let is_named =
            |at: usize, name: &str| words.get(at).is_some_and(|path| is_named(path, name));
        let script = (1..words.len())
            .take_while(|at| !["-c", "-ec", "-lc"].contains(&words[*at].as_str()))
            .find(|at| !words[*at].starts_with('-'))
            .filter(|_| INTERPRETERS.iter().any(|name| is_named(0, name)));
        let found = |tool: &Rc<Tool>| {
            let mut places = [0].into_iter().chain(script.filter(|_| !tool.compiled));
            let at = places.find(|at| tool.names.iter().any(|name| is_named(*at, name)))?;
            Some(Found {
                line: CommandLine::of(tool, words, at + 1)?,
                tool: Rc::clone(tool),
                at,
            })
        };
        self.0.iter().filter_map(found).collect()
    }
}
