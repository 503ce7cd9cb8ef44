//! Every row of the table, and every command, is executed by a guest program on a host.

use std::collections::BTreeSet;

use homenode_tests::{Running, Way, guest, guest_names};
use syscalls::row::Route;
use syscalls::{X86_64, command};

/// The guests that make what those named `rows_*` leave out.
const OTHERS: &str = "ahead_position another_user clocks_deadlines clocks_interrupted clone_shared cpu_timers daemon descriptors \
    event_fds errors_descriptor errors_length errors_path errors_pointer exec_scripts files_at files_names files_seeks files_stat \
    idle_waits ipc memory_policy own_filter pipe_basic protection_keys timer_overrun vfork_exec";

/// Returns the names of the calls in the trace of a guest program, and those among their arguments.
fn executed_by(name: &str) -> BTreeSet<String> {
    let outcome =
        Running::start(&guest(name).env("HOMENODE_LOG", "debug"), Way::Elsewhere).finish();
    let trace = String::from_utf8_lossy(&outcome.stderr);
    let calls = trace.lines().filter_map(|line| {
        line.strip_prefix("[pid ")?
            .split_once("] ")?
            .1
            .split_once('(')
    });
    let names = calls.flat_map(|(name, arguments)| {
        arguments
            .split([',', ' ', ')'])
            .take(5)
            .filter(|word| !word.contains(char::is_lowercase))
            .chain([name])
    });
    names.map(str::to_owned).collect()
}

#[test]
fn every_row_is_executed_on_a_host() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: it needs root");
    }
    let rows = X86_64.iter().map(|row| (row.name, row.route));
    let commands = command::commands().map(|command| (command.name, command.route));
    // Commands without a name of their own are few.
    let all = rows
        .chain(commands)
        .filter(|(name, route)| *route != Route::Here && !name.contains(' '));
    let mut left = BTreeSet::from_iter(all.map(|(name, _)| name));
    let is_meant =
        |name: &String| name.starts_with("rows_") || OTHERS.split(' ').any(|other| other == name);
    for name in guest_names().into_iter().filter(is_meant) {
        let executed = executed_by(&name);
        left.retain(|name| !executed.contains(*name));
    }
    assert!(
        left.is_empty(),
        "no guest program executes {left:?} on a host"
    );
}
