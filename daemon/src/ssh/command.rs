//! The command line of ssh. The user's configuration applies, except for what is meant for interactive logins, as with scp.

use std::env::var_os;
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, ensure};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node::api::job::shown;

/// Names a command to use instead of ssh. A shell reads it.
pub(super) const VARIABLE: &str = "HOMENODE_SSH";
/// Has this program play its part in [`assist`]. Its value are the options for jump hosts.
const ASSISTS: &str = "HOMENODE_SSH_ASSISTS";

/// Options of every connection. As a master it would cut the user's other sessions when the job ends.
const ALWAYS: [&str; 7] = [
    "-oControlMaster=no",
    "-oClearAllForwardings=yes",
    "-oForwardAgent=no",
    "-oForwardX11=no",
    "-oPermitLocalCommand=no",
    "-oRemoteCommand=none",
    "-oTunnel=no",
];
/// Those of a script, for which nothing else limits the wait.
const PATIENCE: [&str; 2] = ["-oConnectTimeout=15", "-oServerAliveInterval=10"];
/// Lines of `ssh -G`, and the option that mends each. An older ssh would refuse these options, and prints no such line.
const MENDED: [(&str, &str); 6] = [
    ("sessiontype none", "-oSessionType=default"),
    ("sessiontype subsystem", "-oSessionType=default"),
    ("stdinnull yes", "-oStdinNull=no"),
    (
        "forkafterauthentication yes",
        "-oForkAfterAuthentication=no",
    ),
    // The messages of ssh tell whether another attempt makes sense.
    ("loglevel silent", "-oLogLevel=error"),
    ("loglevel fatal", "-oLogLevel=error"),
];
/// Where distributions have ssh look for its askpass program.
const ASKPASS: [&str; 4] = [
    "/usr/bin/ssh-askpass",
    "/usr/lib/ssh/ssh-askpass",
    "/usr/libexec/ssh/ssh-askpass",
    "/usr/libexec/openssh/ssh-askpass",
];

/// The circumstances of one connection.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    /// Whether the user can be asked. If not, ssh must not try passwords: it would send empty ones, and get the account locked.
    pub(super) may_prompt: bool,
    /// Whether it may ask on the terminal, which is the job's once that runs.
    pub(super) has_terminal: bool,
    /// Whether it may use a connection that the user has made (`ControlPath`).
    pub(super) may_share: bool,
}

fn variable(name: &str) -> Option<OsString> {
    var_os(name).filter(|value| !value.is_empty())
}

/// Whether ssh can ask for a password without a terminal: ssh(1), `SSH_ASKPASS`.
pub(super) fn has_askpass() -> bool {
    let is_used = match variable("SSH_ASKPASS_REQUIRE") {
        Some(when) if when == "force" => true,
        Some(when) if when == "never" => false,
        _ => variable("DISPLAY")
            .or(variable("WAYLAND_DISPLAY"))
            .is_some(),
    };
    is_used
        && match variable("SSH_ASKPASS") {
            Some(name) => sys::exec::find(&name).is_some_and(|path| sys::exec::is_permitted(&path)),
            None => ASKPASS
                .iter()
                .any(|path| sys::exec::is_permitted(path.as_ref())),
        }
}

fn program() -> Command {
    let Some(mut line) = variable(VARIABLE) else {
        return Command::new("ssh");
    };
    line.push(" \"$@\"");
    let mut shell = Command::new("/bin/sh");
    shell.arg("-c").arg(line).arg(VARIABLE);
    shell
}

/// Whether the command takes the options of OpenSSH. As for git, its name tells.
fn is_openssh() -> bool {
    variable(VARIABLE).is_none_or(|line| {
        let line = line.to_string_lossy();
        let first = line.split_whitespace().next().unwrap_or_default();
        Path::new(first.trim_matches(['"', '\''])).ends_with("ssh")
    })
}

/// Returns the options that override the configuration for `host`.
pub(super) fn overrides(host: &str) -> Vec<&'static str> {
    if !is_openssh() {
        return Vec::new();
    }
    let mut query = program();
    let shown = query.args(["-G", host]).stdin(Stdio::null()).output();
    let shown = shown.map(|shown| shown.stdout.to_ascii_lowercase());
    let shown = String::from_utf8_lossy(shown.as_deref().unwrap_or_default()).into_owned();
    let needed = MENDED
        .iter()
        .filter(|(line, _)| shown.lines().any(|own| own == *line));
    ALWAYS
        .into_iter()
        .chain(needed.map(|(_, option)| *option))
        .collect()
}

/// Returns the command that runs a shell on `host`.
pub(super) fn shell_on(host: &str, overrides: &[&str], attempt: Attempt) -> Command {
    let mut command = program();
    if is_openssh() {
        let batch = (!attempt.may_prompt).then_some("-oBatchMode=yes");
        let alone = (!attempt.may_share).then_some("-oControlPath=none");
        let of_hops = Vec::from_iter([ALWAYS[0]].into_iter().chain(batch).chain(alone));
        command.args(overrides).args(batch).args(alone);
        if let Ok(own) = std::env::current_exe() {
            command.env(ASSISTS, of_hops.join(" "));
            if !attempt.may_prompt {
                command
                    .env("SSH_ASKPASS", &own)
                    .env("SSH_ASKPASS_REQUIRE", "force");
            }
            // A shell reads that name.
            if variable(VARIABLE).is_none() && own.to_str().is_some_and(is_plain) {
                command.arg0(own);
            }
        }
    }
    command.args(["-T", host, "sh"]);
    command
}

/// Has the shell of a `host`, or of this machine, run a `script`. Returns its output.
///
/// # Errors
/// The last words of ssh or of the script.
pub fn run_script(host: Option<&str>, script: &str) -> anyhow::Result<Vec<u8>> {
    let has_terminal = super::prompts::terminal().is_some();
    let attempt = Attempt {
        may_prompt: has_terminal || has_askpass(),
        has_terminal,
        may_share: true,
    };
    let over_ssh = |host| shell_on(host, &[&overrides(host), &PATIENCE[..]].concat(), attempt);
    let mut command = host.map_or_else(|| Command::new("/bin/sh"), over_ssh);
    let input = File::from(memfd_create("script", MFdFlags::MFD_CLOEXEC)?);
    input.write_all_at(format!("{{\n{script}}}\n").as_bytes(), 0)?;
    let ended = (command.stdin(input).output())
        .with_context(|| format!("ssh cannot be started: install it, or set {VARIABLE}"))?;
    let said = String::from_utf8_lossy(&ended.stderr);
    let last = said.lines().rfind(|line| !line.trim().is_empty());
    ensure!(
        ended.status.success(),
        shown(last.unwrap_or("its shell has failed").trim())
    );
    Ok(ended.stdout)
}

fn is_plain(path: &str) -> bool {
    path.chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-+".contains(c))
}

/// Plays the part for which ssh has started this program, if it has. Options on the command line do not reach the ssh that
/// connects to a jump host, so these two stand in:
///
/// * For `ProxyJump` ssh runs the program of its own name, which is this one. It becomes ssh with those options.
/// * The ssh of a `ProxyCommand` runs it as its askpass program. It ends that ssh before a password is sent.
pub fn assist() -> Option<ExitCode> {
    let options = std::env::var(ASSISTS).ok()?;
    let mut words = std::env::args_os();
    let (own, words) = (words.next()?, Vec::from_iter(words));
    match &words[..] {
        // `HOMENODE_SSH` or a `ProxyCommand` may run the host's daemon on this machine.
        [first, ..] if first == "--ssh-job" => return None,
        // It is only to show that a security key waits for a touch.
        [_] if var_os("SSH_ASKPASS_PROMPT").is_some_and(|kind| kind == "none") => {}
        [prompt] => {
            match prompt.to_string_lossy().contains("yes/no") {
                true => sys::say!("Host key verification failed for a jump host"),
                false => sys::say!("Permission denied (a jump host asks for a password)"),
            }
            // Fails if it has ended.
            let _ = kill(Pid::from_raw(parent_id().cast_signed()), Signal::SIGKILL);
        }
        _ => {
            let mut ssh = Command::new("ssh");
            let error = ssh.arg0(own).args(options.split(' ')).args(words).exec();
            sys::say!("ssh cannot be started for a jump host: {error}");
        }
    }
    Some(ExitCode::FAILURE)
}

#[test]
fn a_script_may_be_longer_than_a_pipe() {
    let script = format!("{}echo end\n", ":\n".repeat(100_000));
    assert_eq!(run_script(None, &script).unwrap(), b"end\n");
}
