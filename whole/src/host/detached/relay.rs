//! The runtime that a login starts for a deputy of a detached job. It copies frames between home and the job's own
//! runtime, which may be on another machine, and ends with either connection.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use nix::sys::signal::SigSet;
use protocol::messages::supervisor_setup::{Detached, JobAddress};
use protocol::{Kind, Lane, LaneError, Receiver, Secret, Sender};

use super::door::{self, Hello};
use super::job::DetachedJob;
use crate::shared::detached::STILL_SAVING;
use crate::shared::{interfaces, threads, wire};

/// How long each address of the job's machine is tried.
const CONNECTED_WITHIN: Duration = Duration::from_secs(3);
/// The pause before a runtime that is ending is tried again, and for how long. Home waits 30 s for its lanes.
const PAUSE: Duration = Duration::from_millis(100);
const ENDS_WITHIN: Duration = Duration::from_secs(20);
/// How long the last frames of the job's runtime may take when another direction has ended.
const LAST_FRAMES_WITHIN: Duration = Duration::from_secs(2);

/// The control lane to the job's runtime, and the lane of its log.
pub(in crate::host) struct Relay([(Sender, Receiver); 2]);

/// Whether systemd-logind kills all processes of a login at its end: logind.conf(5).
fn ends_at_logout() -> bool {
    let mut ask = Command::new("busctl");
    ask.args([
        "--timeout=2",
        "get-property",
        "org.freedesktop.login1",
        "/org/freedesktop/login1",
    ])
    .args(["org.freedesktop.login1.Manager", "KillUserProcesses"])
    .env_remove("LD_LIBRARY_PATH")
    .stdin(Stdio::null());
    ask.output()
        .is_ok_and(|said| said.stdout.trim_ascii() == b"b true")
}

/// Connects to an `address`. `None`: nobody listens there.
fn connect(job: &Detached, address: &JobAddress) -> anyhow::Result<Option<TcpStream>> {
    let (machine, own) = (&address.machine, door::machine()?);
    let all = match *machine == own {
        true => vec![SocketAddr::from((Ipv4Addr::LOCALHOST, address.port))],
        false if job.is_queued => {
            // Bridges for containers have the same address on all machines.
            let own = Vec::from_iter(interfaces::addresses());
            let ips = address.ips.iter().filter(|ip| !own.contains(ip));
            ips.map(|ip| SocketAddr::new(*ip, address.port)).collect()
        }
        false => bail!("this login leads to {own}: make the host's name lead to {machine}"),
    };
    let mut failure = Err(anyhow!("it has no address"));
    for address in all {
        match TcpStream::connect_timeout(&address, CONNECTED_WITHIN) {
            Ok(stream) => return Ok(Some(stream)),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => failure = Ok(None),
            Err(error) => failure = failure.or(Err(error.into())),
        }
    }
    failure
}

impl Relay {
    /// Connects to the runtime of a `job`, whose output is `kept`. `None`: that runtime has ended.
    pub(in crate::host) fn reach(
        job: &Detached,
        address: &JobAddress,
        kept: &DetachedJob,
    ) -> anyhow::Result<Option<Relay>> {
        let hello = Hello {
            ends_at_logout: !kept.has_begun() && ends_at_logout(),
            ..Hello::own()
        };
        let secret = Secret::from_hex(&job.secret).context("the job's secret")?;
        let open = |purpose| -> anyhow::Result<Option<(Sender, Receiver)>> {
            let Some(stream) = connect(job, address)? else {
                return Ok(None);
            };
            ensure!(
                address.version == wire::VERSION,
                "another release of Homenode has started it: attach with that release, or when the job has ended"
            );
            let (mut sender, mut receiver) = match Lane::over(stream, &secret) {
                // Another program has got its port.
                Err(LaneError::Refused(_)) => return Ok(None),
                lane => lane?.split()?,
            };
            sender.never_pack();
            wire::encode(&hello, sender.begin());
            sender.send(Kind::Whole, purpose)?;
            receiver.watch()?;
            if purpose == wire::CONTROL_LANE {
                receiver.recv()?;
            }
            Ok(Some((sender, receiver)))
        };
        let visit = || -> anyhow::Result<Option<Relay>> {
            let Some(mut control) = open(wire::CONTROL_LANE)? else {
                return Ok(None);
            };
            let Some(log) = open(wire::LOG_LANE)? else {
                return Ok(None);
            };
            control.1.recv()?;
            Ok(Some(Relay([control, log])))
        };
        let is_ending = |error: &anyhow::Error| {
            (error.downcast_ref()).is_some_and(|error| !matches!(error, LaneError::Silent))
        };
        let since = Instant::now();
        loop {
            match visit() {
                Err(error) if is_ending(&error) && since.elapsed() < ENDS_WITHIN => {
                    std::thread::sleep(PAUSE)
                }
                // The machine of a job that is over need not answer.
                Err(_) if kept.has_recorded_end() => return Ok(None),
                Err(error) if is_ending(&error) && kept.has_ended() => bail!(STILL_SAVING),
                reached => {
                    return reached
                        .with_context(|| format!("reach the job on {}", address.machine));
                }
            }
        }
    }

    /// Copies frames until a lane ends, or one of the blocked `signals` comes. `open` opens a lane to home.
    pub(in crate::host) fn run(
        self,
        signals: SigSet,
        open: impl Fn(u64) -> anyhow::Result<(Sender, Receiver)>,
    ) -> anyhow::Result<()> {
        let Relay([(mut to_job, from_job), (_to_log, from_log)]) = self;
        let (to_home, mut from_home) = open(wire::CONTROL_LANE)?;
        from_home.watch().context("watch home")?;
        // Home has taken the first lane when it speaks, and only then expects the second.
        copy(&mut from_home, &mut to_job).context("hear from home")?;
        let (log, _from_home) = open(wire::LOG_LANE)?;
        let (end, ended) = mpsc::channel();
        for (is_last, mut from, mut to) in [
            (true, from_job, to_home),
            (false, from_log, log),
            (false, from_home, to_job),
        ] {
            let end = end.clone();
            threads::spawn("relay", move || {
                while copy(&mut from, &mut to).is_ok() {}
                // Sending fails only while this process ends.
                let _ = end.send(is_last);
            })?;
        }
        threads::spawn("closing", move || {
            _ = signals.wait().map(|_| end.send(true))
        })?;
        let mut is_last = ended.recv()?;
        while !is_last {
            is_last = ended.recv_timeout(LAST_FRAMES_WITHIN).unwrap_or(true);
        }
        Ok(())
    }
}

fn copy(from: &mut Receiver, to: &mut Sender) -> Result<(), LaneError> {
    let frame = from.recv()?;
    to.begin().extend_from_slice(frame.payload);
    to.send_packed(frame.kind, 0)
}
