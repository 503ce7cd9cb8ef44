//! Keeps NumPy from warning of the variable by which `--processor` hides features from it.
//!
//! That variable has the names of all releases, and each release warns of those that it lacks. No list suits all, so the module that
//! `--jobs` gives to Python filters this one warning.

use std::path::Path;

use node::tools::Special;
use sys::invocation::Invocation;

use super::counters::Counters;
use super::table::Table;

pub(crate) struct QuietNumpy {
    table: Table,
    counters: Counters,
}

impl QuietNumpy {
    pub(crate) fn new(cache: Option<&Path>) -> QuietNumpy {
        QuietNumpy {
            table: Table::with(&[]),
            counters: Counters::new(cache),
        }
    }

    /// Returns the invocation for the new program of process `pid`, if it is Python. `told`: what `--jobs` has made of that.
    pub(crate) fn starts(&self, pid: i32, told: Option<&Invocation>) -> Option<Invocation> {
        let mut original = Invocation::arguments_of(pid).ok()?;
        let mut tools = self.table.find(&original.words()).into_iter();
        let python = tools.find(|found| found.tool.special == Some(Special::Python))?;
        original.read_environment(pid).ok()?;
        original.get("NPY_DISABLE_CPU_FEATURES")?;
        let mut call = told.unwrap_or(&original).clone();
        let has_module = call.get("PYTHONPATH") != original.get("PYTHONPATH");
        if !has_module {
            self.counters
                .add_python_module(pid, &mut call, &python.line)?;
        }
        call.set(
            "HOMENODE_QUIET_NUMPY",
            if has_module { "too" } else { "only" },
        );
        Some(call)
    }
}
