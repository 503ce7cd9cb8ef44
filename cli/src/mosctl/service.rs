//! Starting and ending this node's daemon.

use std::fs::OpenOptions;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use daemon::config::Config;
use daemon::state::State;
use node::api::daemon::{Client, Request, Status};

use super::args::Cli;
use super::client;
use super::print_line;

/// Longest time that a daemon may take to start, or to end.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which it is looked after.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Places of the system's unit.
const UNITS: [&str; 3] = [
    "/etc/systemd/system/homenode.service",
    "/usr/lib/systemd/system/homenode.service",
    "/lib/systemd/system/homenode.service",
];

/// Starts the daemon of a node that is a member, unless it runs.
pub(crate) fn start(cli: &Cli, config: &Config) -> anyhow::Result<()> {
    if let Ok(running) = Client::at(&config.socket)
        .map_err(Into::into)
        .and_then(Client::status)
    {
        print_line(format!("The daemon of node {} runs already.", running.name))?;
        return Ok(());
    }
    if config.peers.is_empty() {
        // Says what to do if there is no state.
        State::at(&config.state).load()?;
    }
    launch(cli, config, &[])?;
    let name = Client::at(&config.socket)?.status()?.name;
    print_line(format!("The daemon of node {name} runs."))?;
    Ok(())
}

/// Ends the daemon, and waits until it has ended.
pub(crate) fn stop(cli: &Cli, config: &Config) -> anyhow::Result<()> {
    let pid = client(cli, config)?.status()?.pid;
    client(cli, config)?.ask(&Request::Stop)?;
    let deadline = Instant::now() + TIMEOUT;
    while Path::new(&format!("/proc/{pid}/exe")).exists() && Instant::now() < deadline {
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// Starts the daemon with these options, and waits until it answers. systemd runs it where it has the
/// unit for it: then it also starts with the machine.
pub(crate) fn launch(cli: &Cli, config: &Config, options: &[&str]) -> anyhow::Result<()> {
    let is_of_system = cli.config.is_none()
        && options.is_empty()
        && nix::unistd::geteuid().is_root()
        && Path::new("/run/systemd/system").exists()
        && UNITS.iter().any(|unit| Path::new(unit).exists());
    let mut child = None;
    let log = config.state.join("mosd.log");
    if is_of_system {
        let started = Command::new("systemctl")
            .args(["start", "homenode.service"])
            .status();
        let started = started.context("start homenode.service with systemctl")?;
        ensure!(
            started.success(),
            "systemd does not start mosd: journalctl -u homenode says why"
        );
    } else {
        child = Some(detached(cli, config, &log, options)?);
    }
    let deadline = Instant::now() + TIMEOUT;
    let answers = || -> anyhow::Result<Status> { Client::at(&config.socket)?.status() };
    while answers().is_err() {
        if let Some(child) = &mut child
            && let Some(status) = child.try_wait().context("supervise mosd")?
        {
            bail!("mosd has ended ({status}): {}", last_line(&log));
        }
        ensure!(
            Instant::now() < deadline,
            "mosd does not answer; see {} or journalctl -u homenode",
            log.display()
        );
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

fn detached(cli: &Cli, config: &Config, log: &Path, options: &[&str]) -> anyhow::Result<Child> {
    let own = std::env::current_exe().context("find our own program")?;
    let program = own.with_file_name("mosd");
    let errors = OpenOptions::new()
        .create(true)
        .append(true)
        .open(log)
        .with_context(|| format!("make the log {}", log.display()))?;
    let mut command = Command::new(&program);
    if let Some(file) = &cli.config {
        let file = std::path::absolute(file).context("find the configuration")?;
        command.arg("--config").arg(file);
    }
    let mut paths = [&config.state, &config.socket]
        .into_iter()
        .chain(&config.secret);
    // Relative paths are meant from here. Else the daemon keeps no file system from being unmounted.
    if paths.all(|path| path.is_absolute()) {
        command.current_dir("/");
    }
    command
        .args(options)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(errors)
        .process_group(0)
        .spawn()
        .with_context(|| format!("start {}", program.display()))
}

fn last_line(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    text.lines().last().unwrap_or("it said nothing").to_owned()
}
