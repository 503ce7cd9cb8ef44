//! One ssh connection, from the start of ssh until the host's daemon answers.

use std::cell::Cell;
use std::io::Write;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use node::api::job::shown;
use node::supervisor_process::each_line;
use sys::thread::lock;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};

use super::bundle::{self, Bundle};
use super::command::{self, Attempt, VARIABLE};
use super::dialling::{self, TcpState};
use super::farewell::Farewell;
use super::prompts::{Prompts, is_prompting, terminal};
use super::tunnel::Pipes;
use crate::membership::identity::PublicKey;

/// What ssh says when it is refused, and when it is dropped.
const REFUSALS: [&str; 2] = ["Permission denied (", "Too many authentication failures"];
const DROPS: [&str; 4] = [
    "_exchange_identification",
    "Connection reset by",
    "Connection closed by",
    "MaxStartups",
];
/// Words beside a web address by which a login asks to be approved there, as those of Tailscale, Teleport and Cloudflare do.
const APPROVALS: [&str; 3] = ["authenticat", "browser", "approv"];
/// Most bytes that start-up files may print before each line of ours.
const BANNER_BYTES_MAX: u64 = 1 << 20;
/// Most lines of ssh's standard error that are kept, the latest.
const LINES_MAX: usize = 20;
/// Longest wait for the last of them, and for the end of ssh.
const END_TIMEOUT: Duration = Duration::from_millis(300);

/// A running ssh, which ends when this is dropped.
pub(super) struct Ssh {
    child: Child,
    host: String,
    may_prompt: bool,
    said: Arc<Mutex<Said>>,
    /// When it has last made progress, or waited for the user.
    active: Mutex<Instant>,
    has_prompted: Cell<bool>,
    pub(super) began: Instant,
    /// The time that the host's shell has taken to answer, once it has.
    pub(super) login_time: Cell<Option<Duration>>,
    /// Whether the command of `--via` has been started.
    has_queued: Cell<bool>,
    /// Bytes of the programs that have arrived there.
    uploaded: Cell<Option<usize>>,
    prompts: Option<Prompts>,
    farewell: Option<Farewell>,
}

#[derive(Default)]
struct Said {
    lines: Vec<String>,
    /// How many of the latest ones the user has not seen.
    unseen: usize,
    has_ended: bool,
}

impl Drop for Ssh {
    fn drop(&mut self) {
        self.end_prompts();
        self.farewell = None;
        // Its group has the ssh of a jump host, and that of the user's own command. Both signals fail if it has ended.
        let (since, pid) = (Instant::now(), Pid::from_raw(self.child.id().cast_signed()));
        let _ = killpg(pid, Signal::SIGTERM);
        while matches!(self.child.try_wait(), Ok(None)) && since.elapsed() < END_TIMEOUT {
            std::thread::sleep(Duration::from_millis(1));
        }
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

impl Ssh {
    /// Starts ssh with a shell on `host`.
    pub(super) fn start(
        host: &str,
        overrides: &[&str],
        attempt: Attempt,
    ) -> anyhow::Result<(Ssh, Pipes)> {
        let mut command = command::shell_on(host, overrides, attempt);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let prompts = terminal()
            .filter(|_| attempt.has_terminal)
            .map(|own| Prompts::like(&own));
        let prompts = prompts
            .transpose()
            .context("make a pseudo-terminal for ssh")?;
        sys::process::in_own_session(&mut command, prompts.as_ref().map(Prompts::slave));
        let mut child = command.spawn().map_err(|error| {
            anyhow!("ssh cannot be started ({error}): install it, or set {VARIABLE}")
        })?;
        let ends = child
            .stdout
            .take()
            .zip(child.stdin.take())
            .zip(child.stderr.take());
        let mut ssh = Ssh {
            child,
            host: host.to_owned(),
            may_prompt: attempt.may_prompt,
            said: Arc::default(),
            active: Mutex::new(Instant::now()),
            has_prompted: false.into(),
            began: Instant::now(),
            login_time: Cell::default(),
            has_queued: false.into(),
            uploaded: Cell::default(),
            prompts,
            farewell: None,
        };
        if let Some(prompts) = &mut ssh.prompts {
            prompts.begin(ssh.child.id())?;
        }
        let (((input, output), errors), said) =
            (ends.context("ssh has no pipes")?, Arc::clone(&ssh.said));
        sys::thread::spawn("ssh-errors", sys::thread::SMALL_STACK_BYTES, move || {
            each_line(errors, |line| {
                let mut said = lock(&said);
                said.lines.push(shown(String::from_utf8_lossy(line).trim()));
                let surplus = said.lines.len().saturating_sub(LINES_MAX);
                said.lines.drain(..surplus);
                said.unseen = said.lines.len().min(said.unseen + 1);
            });
            lock(&said).has_ended = true;
        })?;
        Ok((ssh, Pipes::new(input.into(), output.into())?))
    }

    /// Leaves the terminal to the job. Returns whether the user has been asked something.
    pub(super) fn end_prompts(&mut self) -> bool {
        self.prompts.as_mut().is_some_and(Prompts::end) || self.has_prompted.get()
    }

    /// From now on the host is told if this daemon is killed. If no process can be made for that, it waits for home as after a sleep.
    pub(super) fn prepare_farewell(&mut self, pipes: &Pipes) {
        self.farewell = Farewell::prepare(&pipes.output).ok();
    }

    /// Returns how many bytes of the programs the host has received, if it has asked for them.
    pub(super) fn uploaded(&self) -> Option<usize> {
        self.uploaded.get()
    }

    /// Has the shell start another behind the command `via`, for the home with this `key`.
    pub(super) async fn queue(
        &self,
        pipes: &mut Pipes,
        key: PublicKey,
        via: &str,
    ) -> anyhow::Result<bool> {
        let via = via.replace('\'', r"'\''");
        let script = format!("{{\nkey={key} via='{via}'\n{}}}\n", include_str!("via.sh"));
        // If ssh has ended, the next line shows it.
        let _ = pipes.output.write_all(script.as_bytes()).await;
        self.has_queued
            .set(next_line(&mut pipes.input, key).await.is_some());
        if self.has_queued.get() {
            Ok(true)
        } else {
            self.fail().await
        }
    }

    /// Whether that command has not started its shell yet.
    pub(super) fn is_queued(&self) -> bool {
        self.has_queued.get() && self.login_time.get().is_none()
    }

    /// Has the shell start `part` of the daemon for the home with this `key`, as its host `number`. Returns `false` if there is none to resume.
    pub(super) async fn bootstrap(
        &self,
        pipes: &mut Pipes,
        bundle: &Bundle,
        (key, number): (PublicKey, u16),
        part: &str,
    ) -> anyhow::Result<bool> {
        let names = Vec::from_iter(bundle.files.iter().map(|(name, _)| name.as_str()));
        let (digest, names) = (&bundle.digest, names.join(" "));
        let script = format!(
            "{{\nkey={key} number={number} part={part} digest={digest} names='{names}'\n{}}}\n",
            include_str!("start.sh")
        );
        // If ssh has ended, the next line shows it.
        let _ = pipes.output.write_all(script.as_bytes()).await;
        let mut next = next_line(&mut pipes.input, key).await;
        for _ in 0..=bundle.files.len() + 1 {
            let Some(line) = next.take() else {
                break;
            };
            let elsewhere = "make it a link to a directory elsewhere, or set XDG_CACHE_HOME there";
            match line.split_once(' ').unwrap_or((&line, "")) {
                ("hello", _) => {
                    self.login_time.set(Some(self.began.elapsed()));
                    *lock(&self.active) = Instant::now();
                    next = next_line(&mut pipes.input, key).await;
                }
                ("ready", _) => return Ok(true),
                ("gone", _) => return Ok(false),
                (form @ ("plain" | "gzip"), name) => {
                    let (_, content) = (bundle.files.iter().find(|(own, _)| own == name))
                        .context("it asks for an unknown file")?;
                    let parcel = bundle::parcel(content, form == "gzip")?;
                    // If ssh has ended, the next line shows it.
                    let (sent, heard) = (
                        pipes.output.write_all(&parcel),
                        self.follow_upload(&mut pipes.input, key, (parcel.len(), content.len())),
                    );
                    next = tokio::join!(sent, heard).1;
                }
                ("machine", machine) => {
                    bail!("it is {machine}, and guests need Linux x86_64: use another machine")
                }
                ("full", cache) => bail!(
                    "{cache} cannot be written there ({}): make room, or {elsewhere}",
                    self.cause().await
                ),
                ("noexec", cache) => bail!(
                    "programs in {cache} do not run there ({}), as on a noexec mount: {elsewhere}",
                    self.cause().await
                ),
                _ => break,
            }
        }
        self.fail().await
    }

    /// Returns the error of an ssh that has ended before the host's daemon has answered.
    pub(super) async fn fail(&self) -> anyhow::Result<bool> {
        let (cause, host) = (self.cause().await, &self.host);
        match () {
            () if self.is_queued() => {
                bail!("{cause}: check that the command of --via runs `true` there")
            }
            () if self.is_denied() && !self.may_prompt => bail!(
                "{cause}; without a terminal ssh cannot ask for a password: install a key with `ssh-copy-id {host}`"
            ),
            () if cause.contains("Host key verification") => {
                bail!("{cause}: run `ssh {host} true` once, and check its key")
            }
            () => bail!("{cause}: check that `ssh {host} true` works"),
        }
    }

    /// Returns the next line that does not only say how many `bytes` of a parcel have arrived, which stand for so many
    /// of a `file`. That is the progress of an upload: the buffers of ssh take minutes of a slow link.
    async fn follow_upload(
        &self,
        input: &mut (impl AsyncBufRead + Unpin),
        key: PublicKey,
        (bytes, file): (usize, usize),
    ) -> Option<String> {
        let (before, mut arrived) = (self.uploaded.get().unwrap_or(0), 0);
        *lock(&self.active) = Instant::now();
        loop {
            self.uploaded.set(Some(before + arrived * file / bytes));
            let line = next_line(input, key).await?;
            let Some(count) = line.strip_prefix("have") else {
                *lock(&self.active) = Instant::now();
                self.uploaded.set(Some(before + file));
                return Some(line);
            };
            if let Some(count) = count
                .trim()
                .parse()
                .ok()
                .filter(|now| (arrived + 1..=bytes).contains(now))
            {
                (arrived, *lock(&self.active)) = (count, Instant::now());
            }
        }
    }

    /// Whether the host has refused the user. Another attempt would fail, too, and might get the user locked out.
    pub(super) fn is_denied(&self) -> bool {
        self.has_said(&REFUSALS)
    }

    /// Whether the host has answered, but takes a password or a look at its key.
    pub(super) fn needs_user(&self) -> bool {
        self.is_denied() || self.has_said(&["Host key verification"])
    }

    /// Whether it has reached no machine, so that another attempt troubles nobody.
    pub(super) fn has_reached_nobody(&self) -> bool {
        let causes = [
            "Network is unreachable",
            "No route to host",
            "Connection timed out",
            "Could not resolve hostname",
        ];
        // The latter comes from a jump host.
        self.has_said(&causes) && !self.has_said(&["open failed"])
            || self.has_socket(TcpState::SynSent)
    }

    /// Whether it has failed because the host, its sshd or the way there is down.
    pub(super) fn finds_host_down(&self) -> bool {
        self.has_reached_nobody() || self.has_said(&["Connection refused", "connect failed"])
    }

    pub(super) fn has_socket(&self, state: TcpState) -> bool {
        dialling::has_socket(self.child.id(), state)
    }

    fn has_said(&self, any: &[&str]) -> bool {
        lock(&self.said)
            .lines
            .iter()
            .any(|line| any.iter().any(|words| line.contains(words)))
    }

    /// Whether an sshd has closed the connection before its greeting, as it does when many log in at once (`MaxStartups`).
    pub(super) fn is_dropped(&self) -> bool {
        let said = lock(&self.said);
        let has = |words: &str| said.lines.iter().any(|line| line.contains(words));
        // The ssh behind a jump host says the same whatever has kept it from the host.
        let first = said.lines.iter().find(|line| !line.starts_with("Warning:"));
        !has("open failed")
            && first.is_some_and(|line| DROPS.iter().any(|words| line.contains(words)))
    }

    /// Returns the last line of an ssh that is ending, but for those that only say so.
    async fn cause(&self) -> String {
        let since = Instant::now();
        while !lock(&self.said).has_ended && since.elapsed() < END_TIMEOUT {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let said = lock(&self.said);
        let mut lines = said.lines.iter().rev().filter(|line| !line.is_empty());
        let is_empty = |line: &&String| {
            [
                "Connection closed by",
                "kex_exchange_identification",
                "stdio forwarding failed",
            ]
            .iter()
            .any(|start| line.starts_with(start))
        };
        let last = lines
            .clone()
            .find(|line| !is_empty(line))
            .or_else(|| lines.next());
        last.map_or("ssh has ended without a message", |line| {
            line.trim_end_matches('.')
        })
        .to_owned()
    }

    /// Returns the line with the web address at which the user is to approve this login, while it waits for that.
    pub(super) fn approval(&self) -> Option<String> {
        let said = lock(&self.said);
        let asks = |line: &String| {
            APPROVALS
                .iter()
                .any(|word| line.to_lowercase().contains(word))
        };
        let has_address = |line: &&String| line.contains("https://") || line.contains("http://");
        let address = said.lines.iter().rfind(has_address)?;
        let waits = self.login_time.get().is_none() && !said.has_ended;
        (waits && said.lines.iter().any(asks))
            .then(|| address.trim_start_matches(['#', ' ']).to_owned())
    }

    /// Returns for how long it has neither made progress nor waited for the user.
    pub(super) fn idle_for(&self) -> Duration {
        let mut active = lock(&self.active);
        if is_prompting(self.child.id(), 0) {
            *active = Instant::now();
            self.has_prompted.set(true);
        }
        active.elapsed()
    }

    /// Shows what it has said on the terminal: it may be waiting for a touch of a key, or a visit of a web page.
    pub(super) fn show_messages(&self) {
        if let Some(mut terminal) = terminal() {
            // The terminal may be gone.
            self.messages()
                .take()
                .iter()
                .for_each(|line| _ = writeln!(terminal, "{line}"));
        }
    }

    pub(super) fn messages(&self) -> Messages {
        Messages(Arc::clone(&self.said))
    }
}

/// What an ssh writes to standard error.
pub(super) struct Messages(Arc<Mutex<Said>>);

impl Messages {
    /// Returns the lines that the user has not seen.
    pub(super) fn take(&self) -> Vec<String> {
        let mut said = lock(&self.0);
        let first = said.lines.len() - std::mem::take(&mut said.unseen);
        said.lines[first..].to_vec()
    }
}

/// Returns the next line that begins with `key`, without that. Others come from start-up files of the user's shell.
async fn next_line(input: &mut (impl AsyncBufRead + Unpin), key: PublicKey) -> Option<String> {
    let (mut input, mark) = (input.take(BANNER_BYTES_MAX), format!("{key} "));
    loop {
        let mut line = Vec::new();
        input
            .read_until(b'\n', &mut line)
            .await
            .ok()
            .filter(|bytes| *bytes > 0)?;
        // A login that waits in a queue sends these for as long as it does.
        input.set_limit(input.limit() + u64::from(line == b"\n"));
        if let Some(rest) = line.strip_prefix(mark.as_bytes()) {
            return Some(shown(String::from_utf8_lossy(rest).trim_end()));
        }
    }
}
