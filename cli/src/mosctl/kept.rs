//! What Homenode keeps on ssh hosts. A shell script lists and removes it, so that looking leaves nothing there.

use std::io::IsTerminal;
use std::path::PathBuf;

use anyhow::Context;
use node::api::job::shown;
use serde::Serialize;

/// Most logins at once. An sshd drops connections while ten are logging in.
const LOGINS_MAX: usize = 8;
const START: &str = "\0homenode-kept\0";

/// One row of the script.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Kept {
    /// `programs`, `cache`, `lasting`, `saved`, or `output` of a detached job; `removed`: a lasting directory is gone.
    pub(super) kind: String,
    /// `None`: counting takes too long.
    pub(super) bytes: Option<u64>,
    #[serde(skip)]
    pub(super) count: u64,
    /// Its path on the host.
    pub(super) directory: PathBuf,
    /// The path of a lasting directory in jobs.
    pub(super) path: String,
}

/// An ssh host.
#[derive(Debug, Default, Serialize)]
pub(super) struct Host {
    pub(super) name: String,
    /// Why nothing is known of it.
    pub(super) failure: Option<String>,
    pub(super) cores: Option<u64>,
    pub(super) load: Option<f64>,
    /// The room on the disk of the user's home directory.
    pub(super) free_bytes: Option<u64>,
    pub(super) kept: Vec<Kept>,
}

/// What is removed before the listing: whole kinds, and the lasting directories with these names.
#[derive(Clone, Copy, Default)]
pub(super) struct Unwanted<'a>(pub(super) &'a [&'a str], pub(super) &'a [String]);

/// Asks a host, or this machine.
pub(super) fn of(host: Option<&str>, Unwanted(kinds, names): Unwanted<'_>) -> anyhow::Result<Host> {
    let (kinds, names, script) = (kinds.join(" "), names.join(" "), include_str!("kept.sh"));
    let output = daemon::ssh::run_script(
        host,
        &format!("goes='{kinds}' unwanted='{names}'\n{script}"),
    )?;
    let output = String::from_utf8_lossy(&output);
    let fields = Vec::from_iter(
        output
            .split_once(START)
            .unwrap_or_default()
            .1
            .split('\0')
            .map(shown),
    );
    let row = |[kind, kib, count, directory, path]: &[String; 5]| Kept {
        kind: kind.clone(),
        bytes: kib.parse().ok().and_then(|kib: u64| kib.checked_mul(1024)),
        count: count.parse().unwrap_or(0),
        directory: directory.into(),
        path: path.clone(),
    };
    let mut kept = Vec::from_iter(fields.as_chunks().0.iter().map(row));
    let machine = kept
        .pop_if(|last| last.kind == "machine")
        .context("its shell does not answer")?;
    kept.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(Host {
        name: host.unwrap_or("-").to_owned(),
        failure: None,
        cores: Some(machine.count),
        load: machine.path.parse().ok(),
        free_bytes: machine.bytes,
        kept,
    })
}

/// Asks all `hosts`; on a terminal one at a time, since ssh may ask for passwords.
pub(super) fn of_hosts(hosts: &[String], unwanted: Unwanted<'_>) -> Vec<Host> {
    let ask = |name: &String| {
        of(Some(name), unwanted).unwrap_or_else(|error| Host {
            name: name.clone(),
            failure: Some(format!("{error:#}")),
            ..Host::default()
        })
    };
    let at_once = if std::io::stdin().is_terminal() {
        1
    } else {
        LOGINS_MAX
    };
    let ask_some = |some| node::at_once::map("ssh", sys::thread::SMALL_STACK_BYTES, some, ask);
    hosts.chunks(at_once).flat_map(ask_some).flatten().collect()
}

/// Fails with a line for each of the `hosts` that has failed.
pub(super) fn check(hosts: &[Host]) -> anyhow::Result<()> {
    let line = |host: &Host| Some(format!("{}: {}", host.name, host.failure.as_ref()?));
    let lines = Vec::from_iter(hosts.iter().filter_map(line));
    anyhow::ensure!(lines.is_empty(), lines.join("\nmosctl: "));
    Ok(())
}
