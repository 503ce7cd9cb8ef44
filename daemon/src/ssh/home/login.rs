//! The logins of one [link](super::link): the first, which may ask the user, and those after a lost connection.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use protocol::contact::SILENT_AFTER;
use sys::thread::lock;
use tokio::io::AsyncBufReadExt;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::last_login::{LastLogin, UsualLogin};
use super::{Host, Hosts, LOGIN_EVERY, LOOK_EVERY, Status};
use crate::Daemon;
use crate::ssh::bundle::Bundle;
use crate::ssh::command::{Attempt, has_askpass, overrides};
use crate::ssh::connect::Ssh;
use crate::ssh::dialling::TcpState;
use crate::ssh::prompts::terminal;
use crate::ssh::tunnel::{Pipes, Tunnel};

/// Longest time for a host to answer at first, and the same once another one has. Time at a prompt does not count.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
const ALSO_WITHIN: Duration = Duration::from_secs(8);
/// The same while the login waits for the user's approval. Its connection may have broken meanwhile.
const APPROVED_WITHIN: Duration = Duration::from_mins(5);
/// Hosts are connected in turn. One that is idle for so long loses its turn.
const TURN: Duration = Duration::from_secs(2);
/// Time in which a machine that is up accepts a TCP connection, on any continent.
const ACCEPTS_WITHIN: Duration = Duration::from_millis(300);
/// Time after which an attempt that has reached nobody makes room for the next one: TCP's own attempts back off.
const REDIAL_AFTER: Duration = Duration::from_secs(2);
/// Shortest pause between two attempts, and the pause after a refusal.
const RETRY_AFTER: Duration = Duration::from_millis(500);
const REFUSED_PAUSE: Duration = Duration::from_mins(5);
/// No login is faster. Until then the programs are not read, which leaves the cores to a job that has nothing to do.
const LOGIN_TIME_MIN: Duration = Duration::from_millis(50);
/// Times that a first connection is tried again which an sshd has dropped.
const DROPS_MAX: u32 = 4;

pub(super) struct Login<'a> {
    daemon: &'a Daemon,
    hosts: &'a Hosts,
    host: &'a Host,
    /// Options for each ssh.
    overrides: Vec<&'static str>,
    /// Tells this host from home's others.
    number: u16,
    /// Whether the job may be waiting for this login. Later ones disturb nobody.
    is_first: bool,
    outcome: Cell<Outcome>,
}

/// How the last login has gone.
#[derive(Clone, Copy, Default)]
struct Outcome {
    /// See [`LastLogin::needs_user`].
    needs_user: bool,
    is_refused: bool,
    was_down: bool,
    time: Duration,
}

impl<'a> Login<'a> {
    pub(super) fn new(
        daemon: &'a Daemon,
        hosts: &'a Hosts,
        host: &'a Host,
        number: u16,
    ) -> Login<'a> {
        let is_first = !matches!(*lock(&host.status), Status::Down(_));
        Login {
            daemon,
            hosts,
            host,
            overrides: overrides(&host.name),
            number,
            is_first,
            outcome: Cell::default(),
        }
    }

    /// Whether the host has failed because it was off or out of reach. One whose daemon somebody has ended is left alone.
    pub(super) fn was_down(&self) -> bool {
        self.outcome.get().was_down
    }

    /// Keeps the outcome for the next job: the `cores` that the host offers, or why it cannot be used.
    pub(super) fn remember(&self, cores: Result<u32, String>) {
        // What a queue has answered tells nothing about the host.
        if self.hosts.via.is_some() && !self.was_down() {
            return;
        }
        let (
            Outcome {
                needs_user,
                is_refused,
                time,
                ..
            },
            name,
        ) = (self.outcome.get(), &self.host.name);
        let (usual, refusals) = match (&cores, self.hosts.last_logins.get(name)) {
            (Ok(cores), _) => (
                Some(UsualLogin {
                    cores: *cores,
                    time,
                }),
                Vec::new(),
            ),
            (Err(_), Some(last)) => (last.usual, last.refusals),
            (Err(_), None) => (None, Vec::new()),
        };
        let mut login = LastLogin {
            cores,
            needs_user,
            usual,
            refusals,
        };
        if is_refused {
            login.add_refusal(crate::unix_seconds());
        }
        self.hosts.last_logins.set(name, &login);
    }

    async fn bootstrap(&self, ssh: &Ssh, pipes: &mut Pipes, part: &str) -> anyhow::Result<bool> {
        let read = || Bundle::read(&self.daemon.programs).map_err(|error| format!("{error:#}"));
        let bundle = self
            .hosts
            .bundle
            .get_or_init(read)
            .as_ref()
            .map_err(|why| anyhow!("{why}"))?;
        ssh.bootstrap(pipes, bundle, (self.daemon.me, self.number), part)
            .await
    }

    async fn start_daemon(&self, ssh: &Ssh, pipes: &mut Pipes) -> anyhow::Result<bool> {
        let Some(via) = &self.hosts.via else {
            let part = if self.hosts.is_in_sandbox {
                "sandbox"
            } else {
                "host"
            };
            return self.bootstrap(ssh, pipes, part).await;
        };
        ssh.queue(pipes, self.daemon.me, via).await?;
        self.hosts.messages.get_or_init(|| ssh.messages());
        self.bootstrap(ssh, pipes, "step").await
    }

    /// Makes the first connection.
    pub(super) async fn connect(&self) -> anyhow::Result<(Ssh, Pipes)> {
        let has_terminal = self.is_first && self.host.is_awaited && terminal().is_some();
        let attempt = Attempt {
            may_prompt: has_terminal || self.is_first && has_askpass(),
            has_terminal,
            may_share: true,
        };
        let mut pauses = (0..DROPS_MAX).map(|count| RETRY_AFTER / 2 * (1 << count));
        loop {
            let (mut ssh, mut pipes) = Ssh::start(&self.host.name, &self.overrides, attempt)?;
            let logged_in = self.log_in(&ssh, &mut pipes).await;
            // A host that has refused without asking would do so again. Only the first refusal may be for want of a prompt.
            let was_refused = self
                .host
                .last
                .as_ref()
                .is_some_and(|last| !last.refusals.is_empty() && !last.needs_user);
            let needs_user =
                ssh.end_prompts() || ssh.needs_user() && !attempt.may_prompt && !was_refused;
            self.outcome.set(Outcome {
                needs_user,
                is_refused: logged_in.is_err() && ssh.needs_user(),
                was_down: logged_in.is_err()
                    && !ssh.is_queued()
                    && (ssh.finds_host_down() || ssh.idle_for() >= ALSO_WITHIN),
                time: ssh.login_time.get().unwrap_or_default(),
            });
            match (logged_in, pauses.next()) {
                (Err(_), Some(pause))
                    if ssh.is_dropped() && !ssh.is_queued() && !needs_user && !ssh.needs_user() =>
                {
                    sleep(pause).await
                }
                (Err(_), _) if needs_user && self.hosts.has_terminal && !has_terminal => {
                    bail!(
                        "ssh has to ask for a password or about its key, and will for the next job"
                    )
                }
                (logged_in, _) => return logged_in.map(|()| (ssh, pipes)),
            }
        }
    }

    async fn log_in(&self, ssh: &Ssh, pipes: &mut Pipes) -> anyhow::Result<()> {
        let give_up = async {
            loop {
                sleep(LOOK_EVERY).await;
                if ssh.is_queued() {
                    continue;
                }
                let idle = ssh.idle_for();
                *lock(&self.host.uploaded) = ssh.uploaded();
                if self.host.last_failure().is_some() {
                    self.host
                        .is_promising
                        .store(self.is_promising(ssh), Relaxed);
                }
                if idle >= TURN && self.is_first {
                    ssh.show_messages();
                    self.hosts.set(self.host, Status::Slow);
                }
                let has_another = self
                    .hosts
                    .statuses()
                    .any(|status| matches!(status, Status::Up(_)));
                let approval = ssh.approval();
                let longest = match () {
                    () if approval.is_some() && self.is_first && terminal().is_some() => {
                        APPROVED_WITHIN
                    }
                    () if has_another || !self.is_first => ALSO_WITHIN,
                    () => ANSWER_WITHIN,
                };
                if idle >= longest {
                    return (idle.as_secs(), approval);
                }
            }
        };
        let start = async {
            match timeout(LOGIN_TIME_MIN, pipes.input.fill_buf()).await {
                Ok(Ok([])) => ssh.fail().await,
                _ => self.start_daemon(ssh, pipes).await,
            }
        };
        tokio::select! {
            started = start => ensure!(started?, "its daemon has ended"),
            (seconds, approval) = give_up => match approval {
                Some(_) => bail!("its login was not approved within {seconds} s: run `ssh {} true`, and approve that", self.host.name),
                None => bail!("no answer within {seconds} s: check that `ssh {} true` works", self.host.name),
            },
        }
        Ok(())
    }

    /// Whether a login goes as those went that have succeeded. A jump host accepts the connection even if the host is off.
    fn is_promising(&self, ssh: &Ssh) -> bool {
        let usual = self
            .host
            .last
            .as_ref()
            .and_then(|last| last.usual)
            .map_or(RETRY_AFTER, |usual| usual.time);
        let late = ssh.began.elapsed().saturating_sub(ACCEPTS_WITHIN);
        late.is_zero()
            || ssh.login_time.get().is_some()
            || late / 2 < usual && ssh.has_socket(TcpState::Established)
    }

    /// Tries connections of its own for a `tunnel`, since a shared one may be the one that is silent. If it is refused, that one is left.
    pub(super) async fn reconnect(&self, tunnel: &Tunnel) -> anyhow::Result<(Ssh, Pipes)> {
        let cut_short = Notify::new();
        tokio::select! {
            resumed = self.redial(tunnel, Dialling::Short(&cut_short)) => resumed,
            resumed = self.redial(tunnel, Dialling::Patient(&cut_short)) => resumed,
        }
    }

    async fn redial(
        &self,
        tunnel: &Tunnel,
        dialling: Dialling<'_>,
    ) -> anyhow::Result<(Ssh, Pipes)> {
        let mut attempt = Attempt {
            may_prompt: false,
            has_terminal: false,
            may_share: false,
        };
        let (mut pause, mut was_down) = (RETRY_AFTER, false);
        loop {
            if let Dialling::Patient(cut_short) = dialling {
                cut_short.notified().await;
            }
            let (ssh, mut pipes) = Ssh::start(&self.host.name, &self.overrides, attempt)?;
            let resumed = tokio::select! {
                resumed = self.bootstrap(&ssh, &mut pipes, "resume") => resumed.ok(),
                () = self.await_stall(&ssh, dialling) => None,
            };
            match resumed {
                Some(true) => return Ok((ssh, pipes)),
                Some(false) => {
                    was_down |= tunnel.silent_for() >= SILENT_AFTER;
                    self.outcome.update(|outcome| Outcome {
                        was_down,
                        ..outcome
                    });
                    bail!("its daemon has ended")
                }
                None if ssh.needs_user() && !attempt.may_share => attempt.may_share = true,
                None if ssh.needs_user() => {
                    sleep(REFUSED_PAUSE).await;
                    tunnel.silence(SILENT_AFTER).await;
                }
                None => {
                    was_down = true;
                    pause = if ssh.has_reached_nobody() {
                        RETRY_AFTER
                    } else {
                        LOGIN_EVERY.min(pause * 5 / 2)
                    };
                    sleep(pause.saturating_sub(ssh.began.elapsed())).await;
                }
            }
        }
    }

    /// Returns when a new attempt promises more than this one.
    async fn await_stall(&self, ssh: &Ssh, dialling: Dialling<'_>) {
        let usual = ANSWER_WITHIN.min(ALSO_WITHIN + 2 * self.outcome.get().time);
        let (mut dialled, mut approval) = (Duration::ZERO, Approval(self.host, false));
        loop {
            sleep(REDIAL_AFTER).await;
            let longest = if approval.show(ssh.approval()) {
                APPROVED_WITHIN
            } else {
                usual
            };
            let idle = ssh.idle_for();
            match dialling {
                _ if !ssh.has_reached_nobody() => {}
                Dialling::Short(cut_short) => return cut_short.notify_waiters(),
                Dialling::Patient(_) => dialled = idle,
            }
            if idle >= dialled + longest {
                return;
            }
        }
    }
}

/// How long an attempt may dial.
#[derive(Clone, Copy)]
enum Dialling<'a> {
    /// For [`REDIAL_AFTER`]. It tells when it is cut short.
    Short(&'a Notify),
    /// Until ssh has tried all addresses of the host. It begins when a short attempt has been cut short.
    Patient(&'a Notify),
}

/// Shows the job that an attempt waits for approval, until the attempt ends.
struct Approval<'a>(&'a Host, bool);

impl Approval<'_> {
    /// Returns whether there is a `request`.
    fn show(&mut self, request: Option<String>) -> bool {
        if std::mem::replace(&mut self.1, request.is_some()) || self.1 {
            *lock(&self.0.approval) = request;
        }
        self.1
    }
}

impl Drop for Approval<'_> {
    fn drop(&mut self) {
        self.show(None);
    }
}
