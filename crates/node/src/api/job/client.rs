//! Finding jobs, and asking them.
//!
//! The socket has an abstract name with the home proxy's pid, so that it leaves nothing behind; the
//! tracer of any process of the job leads to it, and the kernel's list of sockets to all jobs there
//! are. Each side asks the kernel for the other's user: whoever may kill the job's processes may
//! see and move them. A job with a pid namespace of its own is reached by a [`relay`].

use std::fs;
use std::io::Read;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::socket::{UnixAddr, UnixCredentials, getsockopt, sockopt::PeerCredentials};
use nix::unistd::geteuid;
use sys::proc_text::{self, status_field};
use sys::thread::STACK_BYTES;

use super::{
    Description, JOBS_MAX, LINE_BYTES_MAX, Listing, MOVE_TIMEOUT, Migrated, PROCESSES_MAX, Reply,
    Request, STAYS_MAX, Sharers, shown,
};
use crate::api::{door, json_line, relay};
use crate::at_once;

/// Longest wait for a job to say whether a process belongs to it.
const FIND_TIMEOUT: Duration = Duration::from_secs(10);
/// Jobs that are asked at once.
const AT_ONCE: usize = 16;

/// Beginning of a job's abstract socket name; its home proxy's pid follows.
const NAME: &str = "homenode-job-";

/// Beginning of that name for a job with a pid namespace of its own; the inode of that follows.
const NAME_IN_NAMESPACE: &str = "homenode-restarted-";

/// Opens the socket of the job of home proxy `proxy`.
///
/// # Errors
/// The address is taken.
pub fn listen(proxy: i32) -> std::io::Result<UnixListener> {
    let address = SocketAddr::from_abstract_name(socket_name(proxy))?;
    UnixListener::bind_addr(&address)
}

/// Opens the socket of the job that has this process's pid namespace for itself. Its pids are not unique on the machine.
///
/// # Errors
/// The address is taken.
pub fn listen_in_namespace() -> std::io::Result<UnixListener> {
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(name_in_namespace("self")?)?)
}

/// Returns the abstract name of the socket of this home `proxy`.
pub fn socket_name(proxy: i32) -> String {
    format!("{NAME}{proxy}")
}

fn name_in_namespace(process: &str) -> std::io::Result<String> {
    let namespace = fs::metadata(format!("/proc/{process}/ns/pid"))?;
    Ok(format!("{NAME_IN_NAMESPACE}{}", namespace.ino()))
}

/// Home proxies of all jobs on this machine, whosever they are; no more than [`JOBS_MAX`].
///
/// # Errors
/// The kernel's list of sockets cannot be read.
pub fn all() -> anyhow::Result<Vec<i32>> {
    let names =
        sys::proc_text::abstract_listeners(NAME).context("look for jobs in /proc/net/unix")?;
    let mut all = Vec::from_iter(
        names
            .iter()
            .flat_map(|name| name.parse())
            .filter(|pid| *pid > 0),
    );
    all.sort_unstable();
    all.dedup();
    all.truncate(JOBS_MAX);
    let own = Client::of_namespace("self").map(|job| job.peer.pid());
    all.extend(own.ok().filter(|proxy| !all.contains(proxy)));
    Ok(all)
}

/// A connection to a job.
#[derive(Debug)]
pub struct Client {
    stream: UnixStream,
    peer: UnixCredentials,
    /// Time at which the client gives up.
    until: Option<Instant>,
}

impl Client {
    /// Finds the container of whole jobs that lists process `pid`, or for which that stands at home. Only the
    /// container's word shows that, so a caller must not act on the process of this machine that has that id.
    pub fn of_whole(pid: i32) -> Option<Client> {
        let has_it = |job: Client| {
            let Listing {
                stand_ins,
                processes,
                ..
            } = job.within(FIND_TIMEOUT).list()?;
            Ok(stand_ins.is_some_and(|all| {
                all.contains(&pid) || processes.iter().any(|process| process.pid == pid)
            }))
        };
        let (deputy, _) = ask_all(has_it)
            .ok()?
            .into_iter()
            .find(|(_, has)| matches!(has, Ok(true)))?;
        Client::of_job(deputy).ok()?
    }

    /// As [`of_process`](Self::of_process), or else [`of_whole`](Self::of_whole).
    ///
    /// # Errors
    /// Those of the former.
    pub fn of_any(pid: i32) -> anyhow::Result<Client> {
        Client::of_process(pid).or_else(|error| Client::of_whole(pid).ok_or(error))
    }

    /// Finds the job that process `pid` belongs to.
    ///
    /// # Errors
    /// It belongs to none, or to one that is not ours; with what to do.
    pub fn of_process(pid: i32) -> anyhow::Result<Client> {
        let status = proc_text::read(format!("/proc/{pid}/status"))
            .with_context(|| format!("there is no process {pid}"))?;
        let tracer = status_field(&status, "TracerPid:").and_then(|tracer| tracer.parse().ok());
        let none = || format!("process {pid} was not started by mosexec");
        // A tool that is a guest itself does not see who traces the other guests of its job.
        let listing = || {
            let has_it = |job: Client| {
                Ok(job
                    .within(FIND_TIMEOUT)
                    .list()?
                    .processes
                    .iter()
                    .any(|process| process.pid == pid))
            };
            let jobs = sys::process::is_guest().then(|| ask_all(has_it))?.ok()?;
            jobs.into_iter()
                .find_map(|(proxy, has)| has.ok()?.then_some(proxy))
        };
        let tracer = tracer.filter(|tracer| *tracer != 0).or_else(listing);
        let Some(tracer) = tracer else {
            return relay::of_mosexec(pid).with_context(none);
        };
        let found =
            Client::of_job(tracer).or_else(|error| relay::above(tracer).map(Some).ok_or(error));
        let found = found.with_context(none)?;
        found.with_context(|| {
            format!(
                "another process answers in the name of {tracer}, the home proxy of process {pid}"
            )
        })
    }

    /// Connects to the job of home proxy `proxy`; `None` if another process answers in its name.
    ///
    /// # Errors
    /// The job has ended.
    pub fn of_job(proxy: i32) -> anyhow::Result<Option<Client>> {
        let is_it = |client: &Client| client.peer.pid() == proxy;
        let named = Client::at(&socket_name(proxy));
        if !named.as_ref().is_ok_and(is_it)
            && let Some(own) = Client::of_namespace("self").ok().filter(is_it)
        {
            return Ok(Some(own));
        }
        let client = named.with_context(|| format!("ask the job of home proxy {proxy}"))?;
        Ok(Some(client).filter(is_it))
    }

    /// Connects to the job that has the pid namespace of `process`, a name in /proc, for itself.
    pub(in crate::api) fn of_namespace(process: &str) -> anyhow::Result<Client> {
        let name = name_in_namespace(process)?;
        let client = Client::at(&name)?;
        let peer_name = name_in_namespace(&client.peer.pid().to_string());
        ensure!(
            peer_name.is_ok_and(|of_peer| of_peer == name),
            "another process answers in the name of the job"
        );
        Ok(client)
    }

    fn at(name: &str) -> anyhow::Result<Client> {
        let address = UnixAddr::new_abstract(name.as_bytes())?;
        let stream = door::or_door(crate::api::daemon::connect_to(&address), name)?;
        let peer = getsockopt(&stream, PeerCredentials).context("see who answers")?;
        let until = None;
        Ok(Client {
            stream,
            peer,
            until,
        })
    }

    /// As [`of_job`](Self::of_job); `None` also if this user may not see the job.
    ///
    /// # Errors
    /// The job has ended.
    pub fn of_own_job(proxy: i32) -> anyhow::Result<Option<Client>> {
        let own = geteuid();
        let client = Client::of_job(proxy)?;
        Ok(client.filter(|client| own.is_root() || client.uid() == own.as_raw()))
    }

    /// User of the job.
    pub fn uid(&self) -> u32 {
        self.peer.uid()
    }

    /// Limits the time for the whole answer.
    pub fn within(self, limit: Duration) -> Client {
        let until = Some(Instant::now() + limit);
        Client { until, ..self }
    }

    pub(in crate::api) fn ask(self, request: &Request) -> anyhow::Result<Reply> {
        json_line::write(&self.stream, request).context("ask the job")?;
        let stream = Patient {
            stream: &self.stream,
            until: self.until,
        };
        let answer = json_line::read(stream, LINE_BYTES_MAX).context("read the job's reply")?;
        ensure!(!answer.is_empty(), "the job has ended");
        let answer: Result<Reply, String> =
            serde_json::from_str(&answer).context("the job's answer is not understood")?;
        answer.map_err(|why| anyhow::Error::msg(shown(&why)))
    }

    /// Tells how the task has ended that this process stands for.
    ///
    /// # Errors
    /// The job has ended, or has too many tools at this moment.
    pub fn end_task(self, end: &crate::api::task::End) -> anyhow::Result<()> {
        self.ask(&Request::Task(
            std::process::id().cast_signed(),
            end.clone(),
        ))
        .map(drop)
    }

    /// Moves process `pid`, or with `job` all of its job, and waits for what comes of it.
    ///
    /// # Errors
    /// The job refuses, or has ended meanwhile.
    pub fn migrate(self, pid: i32, job: bool, to: &str) -> anyhow::Result<Migrated> {
        self.order(pid, job, to, None, Sharers::Together)
    }

    /// Moves process `pid` to node `to` without the processes that share its memory.
    ///
    /// # Errors
    /// As [`migrate`](Self::migrate).
    pub fn migrate_alone(self, pid: i32, to: &str) -> anyhow::Result<Migrated> {
        self.order(pid, false, to, None, Sharers::Apart)
    }

    fn order(
        self,
        pid: i32,
        job: bool,
        to: &str,
        why: Option<String>,
        sharers: Sharers,
    ) -> anyhow::Result<Migrated> {
        let to = to.to_owned();
        match self.ask(&Request::Migrate {
            pid,
            job,
            to,
            why,
            sharers,
        })? {
            Reply::Migrated(mut migrated) => {
                for (_, why) in &mut migrated.stayed {
                    *why = shown(why);
                }
                Ok(migrated)
            }
            _ => anyhow::bail!("unexpected reply from the job"),
        }
    }

    /// Writes a checkpoint of process `pid` to `file`, a whole path. `kill`: the saved processes do not resume,
    /// and are killed right after the answer.
    ///
    /// # Errors
    /// The job refuses, or has ended meanwhile.
    pub fn checkpoint(self, pid: i32, file: &str, kill: bool) -> anyhow::Result<()> {
        let file = file.to_owned();
        match self.ask(&Request::Checkpoint { pid, file, kill })? {
            Reply::Saved => Ok(()),
            _ => anyhow::bail!("unexpected reply from the job"),
        }
    }

    /// Has a job of the node with the key `home` close its lanes to these nodes.
    ///
    /// # Errors
    /// The job refuses, or has ended meanwhile.
    pub fn revoke(self, home: &str, nodes: &[String]) -> anyhow::Result<()> {
        let (home, nodes) = (home.to_owned(), nodes.to_vec());
        self.ask(&Request::Revoke { home, nodes }).map(drop)
    }

    /// Asks for the job's processes.
    ///
    /// # Errors
    /// The job refuses, or has ended meanwhile.
    pub fn list(self) -> anyhow::Result<Listing> {
        match self.ask(&Request::List)? {
            Reply::Listed(mut listing) => {
                listing.processes.truncate(PROCESSES_MAX);
                Ok(listing)
            }
            _ => anyhow::bail!("unexpected reply from the job"),
        }
    }

    /// Asks for the `last` events and calls on all nodes of the job, and what its threads wait for.
    ///
    /// # Errors
    /// The job refuses, or has ended meanwhile.
    pub fn dump(self, last: usize) -> anyhow::Result<Vec<String>> {
        match self.ask(&Request::Dump { last })? {
            Reply::Dumped(lines) => Ok(lines.iter().map(|line| shown(line)).collect()),
            _ => anyhow::bail!("unexpected reply from the job"),
        }
    }

    /// Makes a [`Request::Signal`].
    ///
    /// # Errors
    /// The job refuses, or has ended meanwhile.
    pub fn signal(self, pid: i32, began: u64, signal: i32) -> anyhow::Result<()> {
        self.ask(&Request::Signal { pid, began, signal }).map(drop)
    }

    /// Asks what process `pid` has done so far.
    ///
    /// # Errors
    /// The process is none of the job's, or the job has ended meanwhile.
    pub fn describe(self, pid: i32) -> anyhow::Result<Description> {
        match self.ask(&Request::Describe { pid })? {
            Reply::Described(mut description) => {
                description.stays.truncate(STAYS_MAX);
                Ok(description)
            }
            _ => anyhow::bail!("unexpected reply from the job"),
        }
    }

    /// Has the job find out whether process `pid` could return home. Its next list says so.
    ///
    /// # Errors
    /// The job refuses, or has ended.
    pub fn examine(self, pid: i32) -> anyhow::Result<()> {
        self.ask(&Request::Examine { pid }).map(drop)
    }
}

/// Moves process `pid` of the job of home proxy `proxy`, for a reason that the job may tell its user.
///
/// # Errors
/// The job refuses, or has ended.
pub fn migrate_because(proxy: i32, pid: i32, to: &str, why: &str) -> anyhow::Result<Migrated> {
    let client = Client::of_job(proxy)?.context("its job has ended")?;
    let (client, why) = (client.within(MOVE_TIMEOUT), Some(why.to_owned()));
    client.order(pid, false, to, why, Sharers::Trial)
}

/// Asks all jobs on this node that belong to this user, for root all users', and returns each
/// answer with the home proxy's pid. Several jobs are asked at once; those that have ended are left
/// out.
///
/// # Errors
/// The jobs cannot be found.
pub fn ask_all<T: Send>(
    ask: impl Fn(Client) -> anyhow::Result<T> + Sync,
) -> anyhow::Result<Vec<(i32, anyhow::Result<T>)>> {
    let one = |proxy: i32| {
        let answer = Client::of_own_job(proxy).ok().flatten().map(&ask)?;
        let has_ended = answer.is_err() && !matches!(Client::of_job(proxy), Ok(Some(_)));
        (!has_ended).then_some((proxy, answer))
    };
    let mut answers = Vec::new();
    for some in all()?.chunks(AT_ONCE) {
        let asked = at_once::map("ask-job", STACK_BYTES, some, |proxy| one(*proxy));
        for (proxy, answer) in some.iter().zip(asked) {
            let not_asked = |_| Some((*proxy, Err(anyhow::anyhow!("it was not asked"))));
            answers.extend(answer.unwrap_or_else(not_asked));
        }
    }
    Ok(answers)
}

/// Moves all processes of the jobs of [`ask_all`]. What has not moved is in the answer.
///
/// # Errors
/// The jobs cannot be found.
pub fn migrate_all(to: &str) -> anyhow::Result<Migrated> {
    let mut all = Migrated::default();
    // A job knows itself which processes it has.
    let any = 0;
    for (proxy, answer) in ask_all(|job| job.within(MOVE_TIMEOUT).migrate(any, true, to))? {
        match answer {
            Ok(one) => {
                all.moved.extend(one.moved);
                all.stayed.extend(one.stayed);
            }
            Err(error) => all
                .stayed
                .push((proxy, format!("{error:#} (the home proxy of its job)"))),
        }
    }
    Ok(all)
}

/// Reads until a moment, if there is one.
struct Patient<'a> {
    stream: &'a UnixStream,
    until: Option<Instant>,
}

impl Read for Patient<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> std::io::Result<usize> {
        if let Some(until) = self.until {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(std::io::ErrorKind::TimedOut.into());
            }
            self.stream.set_read_timeout(Some(left))?;
        }
        self.stream.read(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    /// A job that sends a byte now and then.
    #[test]
    fn a_client_that_sends_byte_by_byte_times_out() {
        let (stream, mut other) = UnixStream::pair().unwrap();
        std::thread::spawn(move || {
            while other.write_all(b" ").is_ok() {
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let client = Client {
            peer: getsockopt(&stream, PeerCredentials).unwrap(),
            stream,
            until: None,
        };
        let error = client.within(Duration::from_millis(200)).list();
        let error = format!("{:#}", error.unwrap_err());
        assert!(error.contains("read the job's reply"), "{error}");
    }

    #[test]
    fn a_job_is_found_by_its_number() {
        let own = std::process::id() as i32;
        let listener = listen(own).unwrap();
        let client = Client::of_job(own).unwrap().unwrap();
        assert!(all().unwrap().contains(&own));
        drop(client);
        let error = Client::of_process(own).unwrap_err().to_string();
        assert!(error.contains("was not started by mosexec"), "{error}");
        drop(listener);
        assert!(Client::of_job(own).is_err());
    }
}
