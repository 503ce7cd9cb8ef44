//! `mosexec --whole`. `guests.rs` has the guest programs under it, and `ssh/whole.rs` real logins.

mod beside;
mod confined;
mod conflicts;
mod crashes;
mod detached;
mod detached_lives;
mod everyday;
mod file_systems;
mod files;
mod gpu;
mod hosts;
mod inheritance;
mod lingering;
mod lock_names;
mod locks;
mod looks;
mod mounts;
mod network;
mod pid_files;
mod results;
mod scale;
mod secrets;
mod silence;
mod task_histories;
mod tasks;
mod terminal;
mod there;
mod tools;
mod versions;
mod watchers;

use std::process::{Command, Stdio};

use homenode_tests::{CleanEnvironment, PATH, mosexec};
use testbed::cluster::Said;

/// `$W` runs a whole job on this machine. `await TEST` waits until the test succeeds. `halt PID` returns when all threads of a
/// process have stopped, which can be long after `kill`. `cover ARGUMENT...` mounts something over `/var/tmp`, and
/// keeps Homenode's programs in reach if they lie there.
const PRELUDE: &str = r#"W='mosexec --whole --embedded 2'
await() { until eval "$1"; do sleep 0.02; done; }
halt() { kill -STOP $1; await "! ps -Lo state= -p $1 | grep -qv T"; }
cover() {
    { mount "$@" /var/tmp; [[ $PATH != /var/tmp/* ]] || mount --mkdir -cB /proc/self/fd/9 "${PATH%%:*}"; } 9< "${PATH%%:*}"
}
export -f cover
trap 'mosctl containers --end' EXIT
"#;

const NOTHING_LEFT: &str = "await '! pgrep \"^homen|mosexec\" > /dev/null'";

/// Runs a script of bash in a new directory, which is its home.
fn run(script: &str) -> Said {
    let above = std::env::var_os(file_systems::HOMES).map_or_else(std::env::temp_dir, Into::into);
    let directory = tempfile::tempdir_in(above).expect("a directory");
    let mut command = Command::new("setsid");
    command
        .args(["-w", "bash", "-c", &format!("{PRELUDE}{script}")])
        .clean_env()
        .current_dir(&directory);
    command.env(
        "PATH",
        format!("{}:{PATH}", mosexec().with_file_name("").display()),
    );
    command
        .env("HOME", directory.path())
        .env("XDG_CONFIG_HOME", directory.path())
        .env("HOMENODE_CACHE", directory.path().join(".cache"));
    Said::at_end_of(
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("bash"),
    )
}

/// Returns the output of a script that succeeds and complains of nothing.
fn output(script: &str) -> String {
    let said = run(script);
    assert_eq!(said.stderr, "", "{said:?}");
    said.ok()
}

/// Checks that a script prints the same with `$W` as without, and returns that.
fn as_natively(script: &str) -> String {
    let native = output(&format!("W=env; {script}"));
    assert_eq!(output(script), native);
    native
}
