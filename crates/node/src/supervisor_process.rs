//! The runtime of a job on this machine, for a private node or for another node's job: how it is started, and
//! which guests it has.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};

use anyhow::Context;
use protocol::messages::supervisor_setup::RuntimeSetup;
use sys::proc_text::status_field;

/// Longest log line that stays in one piece, in bytes.
pub const LINE_BYTES_MAX: u64 = 64 * 1024;

/// The signal at which the runtime of a container saves the changes that home lacks, and ends.
pub const HOME_IS_GONE: i32 = nix::libc::SIGPWR;

/// Starts the runtime among the `programs` with this setup. Returns its standard error as well, if
/// it is captured.
///
/// # Errors
/// The runtime cannot be started. A runtime that cannot follow its setup says so itself, and ends.
pub fn start(programs: &Path, told: &RuntimeSetup) -> anyhow::Result<(Child, Option<ChildStderr>)> {
    let program = programs.join("homenode-runtime");
    let mut child = Command::new(&program)
        .args(told.hosting.iter().flat_map(|of| [&of.node, &of.home]))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("start {}", program.display()))?;
    if let Some(input) = child.stdin.take() {
        // Fails if the runtime has ended already, which is noticed next.
        let _ = crate::api::json_line::write(input, told);
    }
    let log = child.stderr.take();
    Ok((child, log))
}

/// The argument with which a runtime only tries whether it can run guests.
pub const CHECK: &str = "--check";

/// Has the runtime among the `programs` try that. Only it can: a security policy may treat each program in its own way.
///
/// # Errors
/// Why it cannot, and what to do.
pub fn check(programs: &Path) -> Result<(), String> {
    let program = programs.join("homenode-runtime");
    let ended = Command::new(&program)
        .arg(CHECK)
        .stdin(Stdio::null())
        .output();
    let ended = ended.map_err(|error| format!("start {}: {error}", program.display()))?;
    match String::from_utf8_lossy(&ended.stderr).trim() {
        _ if ended.status.success() => Ok(()),
        "" => Err(format!(
            "{} has ended ({})",
            program.display(),
            ended.status
        )),
        why => Err(why.to_owned()),
    }
}

/// A runtime that a daemon has started.
pub struct Runtime {
    /// Its pid.
    pub pid: u32,
    /// A descriptor of it.
    pub pidfd: OwnedFd,
    /// Name of its job's home node.
    pub home: String,
}

/// Finds our user's runtimes that a daemon of the node with this key has started: their arguments say so.
pub fn of_node(node: &str) -> Vec<Runtime> {
    let own = sys::process::ids().uid;
    let home_of = |pid: i32| {
        let words = sys::proc_text::read(format!("/proc/{pid}/cmdline")).ok()?;
        let [program, key, home, ""] = Vec::from_iter(words.split('\0'))[..] else {
            return None;
        };
        let is_ours = || {
            fs::metadata(format!("/proc/{pid}")).is_ok_and(|meta| {
                meta.uid() == own || own == 0 && meta.uid() == sys::confinement::NOBODY
            })
        };
        (key == node && program.ends_with("/homenode-runtime") && is_ours())
            .then(|| home.to_owned())
    };
    let runtime = |pid: i32| {
        // Reading the arguments of any process could wait for its memory.
        fs::read(format!("/proc/{pid}/comm"))
            .ok()
            .filter(|name| name == b"homenode-runtim\n")?;
        Some(Runtime {
            pid: pid.cast_unsigned(),
            pidfd: sys::pidfd::open(pid).ok()?,
            home: home_of(pid)?,
        })
    };
    sys::proc_text::processes().filter_map(runtime).collect()
}

/// Whether process `pid` is a runtime that has not ended.
pub fn is_runtime(pid: u32) -> bool {
    let status = sys::proc_text::status(pid.cast_signed());
    status_field(&status, "Name:") == Some("homenode-runtim")
        && status_field(&status, "State:").is_some_and(|state| !state.starts_with('Z'))
}

/// Hands over what is logged line by line, until its end.
pub fn each_line(log: impl Read, mut take: impl FnMut(&[u8])) {
    let mut log = BufReader::new(log);
    let mut line = Vec::new();
    loop {
        line.clear();
        let read = Read::take(&mut log, LINE_BYTES_MAX).read_until(b'\n', &mut line);
        if !matches!(read, Ok(1..)) {
            return;
        }
        take(&line);
    }
}

/// A runtime's guests: children of its init, which is its child.
pub fn guests(runtime: u32) -> Vec<u32> {
    let mut guests = Vec::new();
    let mut parents = children(runtime);
    // Children of the init at most; a bound, should the tree change while it is read.
    for _ in 0..4 {
        parents = parents.iter().flat_map(|pid| children(*pid)).collect();
        guests.extend(&parents);
        if parents.is_empty() {
            break;
        }
    }
    guests
}

/// Returns the pid at home of the guest with this `status`, which is its pid in the innermost namespace.
pub fn home_pid(status: &str) -> Option<i32> {
    sys::proc_text::numbers_field(status, "NSpid:").pop()
}

/// Whether pages of a guest are still coming to this runtime: it watches those that are missing.
pub fn is_filling(runtime: u32) -> bool {
    sys::proc_text::links(runtime.cast_signed())
        .any(|(_, target)| target.as_os_str() == "anon_inode:[userfaultfd]")
}

/// Returns the children of all threads of process `pid`.
pub fn children(pid: u32) -> Vec<u32> {
    let read = |tid| sys::proc_text::read(format!("/proc/{pid}/task/{tid}/children"));
    let threads = sys::process::threads(pid.cast_signed()).into_iter();
    let lists = String::from_iter(threads.flat_map(read));
    lists.split_whitespace().flat_map(str::parse).collect()
}
