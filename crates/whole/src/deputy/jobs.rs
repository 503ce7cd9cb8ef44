//! One connection to the deputy: mostly a job, from its start until its changes and its output are at home.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::time::ClockId;
use node::api::job::shown;
use replica::Seq;
use sys::thread::lock;

use super::history::History;
use super::{Deputy, Job, State};
use crate::job::Spec;
use crate::mirror::Mirror;
use crate::requests::{Description, Outcome, Reply, Request, Started};
use crate::stream::{End, Side, Stream};
use crate::view::View;
use crate::wire::{Ending, Flow, JobId, Progress, StreamId, ToHost};
use crate::{clock, local};

/// How long a client may take to make its request.
const REQUEST_WITHIN: Duration = Duration::from_secs(60);
/// How long after a job its host is taken to be there, and how long it may take to answer afterwards.
const TRUSTED_FOR: Duration = Duration::from_secs(2);
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const PROGRESS_EVERY: Duration = Duration::from_millis(500);
/// Most unfinished files that are named.
const NAMED_MAX: usize = 20;

#[derive(Clone)]
pub(super) struct HomeSide {
    pub(super) deputy: Arc<Deputy>,
    pub(super) id: StreamId,
    /// Whether its bytes come from a process at home, which may have changed files.
    pub(super) is_local: bool,
}

impl Side for HomeSide {
    fn send(&self, flow: Flow) {
        self.deputy.host.send(&ToHost::Stream(self.id, flow));
    }

    fn mark(&self) -> Seq {
        if self.is_local {
            self.deputy.with_mirror(Mirror::catch_up);
        }
        0
    }

    fn await_mark(&self, mark: Seq) -> bool {
        self.deputy.wait(|state| state.applied >= mark).applied >= mark
    }
}

/// Serves a connection. An error means that the client has gone, or that it is to try another container.
pub(super) fn serve(deputy: &Arc<Deputy>, socket: UnixStream) -> io::Result<()> {
    socket.set_read_timeout(Some(REQUEST_WITHIN))?;
    loop {
        match local::receive(&socket)? {
            (Request::View, _) => {
                check_host(deputy).and_then(|()| local::send(&socket, &View::own(), &[]))?
            }
            (Request::Describe, _) => return local::send(&socket, &describe(deputy), &[]),
            (Request::End, _) => {
                deputy.change(|state| state.is_ending = true);
                drop(deputy.wait(|_| false));
                return Ok(());
            }
            (Request::Run { spec, linger }, files) => {
                return run(deputy, &socket, spec, linger, files);
            }
        }
    }
}

/// Gives an idle container up if its host does not answer, as after a reboot. The job then gets a new one, instead of ending with it.
fn check_host(deputy: &Deputy) -> io::Result<()> {
    let state = lock(&deputy.state);
    let (is_doubtful, answers) = (
        state
            .idle_since
            .is_some_and(|since| since.elapsed() > TRUSTED_FOR),
        state.listings,
    );
    drop(state);
    if is_doubtful {
        deputy.host.send(&ToHost::List);
        let state = deputy.wait_within(ANSWER_WITHIN, |state| state.listings > answers);
        let is_silent = state.listings == answers && state.is_idle();
        drop(state);
        if is_silent {
            deputy.lose("it does not answer".to_owned());
        }
    }
    lock(&deputy.state)
        .takes_jobs()
        .then_some(())
        .ok_or(io::ErrorKind::NotConnected.into())
}

fn describe(deputy: &Deputy) -> Description {
    let state = lock(&deputy.state);
    Description {
        host: deputy.setup.host.clone(),
        deputy: std::process::id(),
        jobs: state.jobs.len() as u32,
        age_s: deputy.began.elapsed().as_secs(),
        ends_in_s: state.is_idle().then(|| {
            state
                .linger
                .saturating_sub(
                    state
                        .idle_since
                        .map_or(Duration::ZERO, |since| since.elapsed()),
                )
                .as_secs()
        }),
    }
}

/// A job that the host has been sent.
struct Running<'a> {
    deputy: &'a Arc<Deputy>,
    client: &'a UnixStream,
    id: JobId,
    streams: Vec<Arc<Stream>>,
    before: Usage,
}

/// What the deputy has used since its start.
struct Usage {
    sent_bytes: u64,
    received_bytes: u64,
    cpu: Duration,
}

impl Usage {
    fn of(deputy: &Deputy) -> Usage {
        let cpu = sys::process::cpu_time(std::process::id().cast_signed());
        Usage {
            sent_bytes: deputy.traffic.sent_bytes(),
            received_bytes: deputy.traffic.received_bytes(),
            cpu,
        }
    }
}

fn run(
    deputy: &Arc<Deputy>,
    client: &UnixStream,
    spec: Box<Spec>,
    linger: Duration,
    files: Vec<OwnedFd>,
) -> io::Result<()> {
    let before = Usage::of(deputy);
    let history = History::of(&spec);
    let Some((id, streams)) = start(deputy, client, spec, linger, files)? else {
        return Ok(());
    };
    let remembered = history.as_ref().map(History::read).unwrap_or_default();
    for some in remembered.chunks(16) {
        deputy.with_mirror(|mirror| {
            some.iter()
                .for_each(|directory| _ = mirror.list_along(directory))
        });
    }
    let running = Running {
        deputy,
        client,
        id,
        streams,
        before,
    };
    let reply = running.conclude();
    deputy.change(|state| state.jobs.remove(&id));
    let told = local::send(client, &reply, &[]);
    let used = lock(&deputy.mirror).used_directories();
    history
        .filter(|_| used != remembered)
        .and_then(|history| history.write(&used));
    told
}

/// Sends the job to the host, behind all that has changed at home. `None`: the container is ending.
fn start(
    deputy: &Arc<Deputy>,
    client: &UnixStream,
    spec: Box<Spec>,
    linger: Duration,
    files: Vec<OwnedFd>,
) -> io::Result<Option<(JobId, Vec<Arc<Stream>>)>> {
    let of_path = spec
        .variable("PATH")
        .into_iter()
        .flat_map(std::env::split_paths);
    let likely = of_path
        .chain(spec.variable("HOME").map(PathBuf::from))
        .chain(spec.temporary_directories())
        .chain([PathBuf::from(&spec.directory)]);
    let likely = Vec::from_iter(likely.filter(|directory| directory.is_absolute()));
    super::network::announce_addresses(deputy);
    let channels = Vec::from_iter(spec.streams());
    let validate = |mirror: &mut Mirror| {
        mirror.validate(lock(&deputy.state).jobs.is_empty());
        likely
            .iter()
            .for_each(|directory| _ = mirror.list_along(directory));
    };
    // Under the mirror's lock, so that the host gets jobs in the order of their ids.
    deputy.with_mirror_then(validate, |()| {
        let mut state = lock(&deputy.state);
        let Some(ready) = state.ready.clone().filter(|_| state.takes_jobs()) else {
            return Ok(None);
        };
        let id = state.last_job + 1;
        local::send(
            client,
            &Reply::Started(Started {
                earlier_jobs: state.last_job,
                problems: state.untold.clone(),
                ..ready
            }),
            &[],
        )?;
        // Their input waits for the same lock, and so follows the job.
        let relay = |((index, channel), file): ((u16, _), OwnedFd)| {
            Stream::start(
                file.into(),
                channel,
                End::Home,
                HomeSide {
                    deputy: Arc::clone(deputy),
                    id: StreamId::Inherited(id, index),
                    is_local: true,
                },
            )
        };
        let streams = (0..)
            .zip(channels)
            .zip(files)
            .map(relay)
            .collect::<io::Result<Vec<_>>>()?;
        state.streams.retain(|_, stream| !stream.has_ended());
        state.streams.extend(
            (0..)
                .map(|index| StreamId::Inherited(id, index))
                .zip(streams.iter().cloned()),
        );
        state.jobs.insert(id, Job::default());
        state.untold.clear();
        (state.last_job, state.linger) = (id, linger);
        deputy.host.send(&ToHost::Start {
            job: id,
            spec,
            now: clock::now(),
        });
        deputy.changed.notify_all();
        Ok(Some((id, streams)))
    })
}

impl Running<'_> {
    /// Waits until the state `is_ready`, and shows the client meanwhile what takes time. `None`: the host is lost.
    fn wait(&self, is_ready: impl Fn(&State) -> bool) -> Option<std::sync::MutexGuard<'_, State>> {
        let mut shown = Progress::default();
        loop {
            let state = self.deputy.wait_within(PROGRESS_EVERY, &is_ready);
            if is_ready(&state) || state.lost.is_some() {
                return is_ready(&state).then_some(state);
            }
            let progress = state.progress;
            drop(state);
            if std::mem::replace(&mut shown, progress) != Progress::default()
                || progress != Progress::default()
            {
                // A client that has gone needs no progress.
                let _ = local::send(
                    self.client,
                    &Reply::Progress(
                        progress,
                        self.deputy.traffic.sent_bytes() - self.before.sent_bytes,
                    ),
                    &[],
                );
            }
        }
    }

    fn conclude(&self) -> Reply {
        let has_ended = |state: &State| {
            state
                .jobs
                .get(&self.id)
                .is_some_and(|job| job.ending.is_some())
        };
        let ending = self
            .wait(has_ended)
            .and_then(|mut state| state.jobs.get_mut(&self.id)?.ending.take());
        match ending {
            Some(Ok(ending)) => self.finish(ending).map_or_else(
                || self.report_loss(),
                |outcome| Reply::Ended(Box::new(outcome)),
            ),
            Some(Err(why)) => {
                self.streams.iter().for_each(|stream| stream.abandon());
                Reply::Failed(shown(&why))
            }
            None => self.report_loss(),
        }
    }

    fn finish(&self, ending: Ending) -> Option<Outcome> {
        let ended = Instant::now();
        // Files that are made here afterwards have to be newer than the job's.
        let clocks = clock::await_time(ClockId::CLOCK_REALTIME_COARSE, ending.now);
        let mut problems = std::mem::take(
            &mut self
                .wait(|state| state.applied >= ending.after)?
                .jobs
                .get_mut(&self.id)?
                .problems,
        );
        let draining = ended.elapsed();
        problems.extend(
            clocks.err().map(|seconds| {
                format!("{}: {}", self.deputy.setup.host, clock::complaint(seconds))
            }),
        );
        problems.extend(
            self.streams
                .iter()
                .filter_map(|stream| stream.finish().err())
                .map(|error| format!("cannot write the job's output: {error}")),
        );
        let after = Usage::of(self.deputy);
        Some(Outcome {
            exit: ending.exit,
            problems,
            waited: ending.waited,
            misses: ending.misses,
            draining,
            sent_bytes: after.sent_bytes - self.before.sent_bytes,
            received_bytes: after.received_bytes - self.before.received_bytes,
            deputy_cpu: after.cpu.saturating_sub(self.before.cpu),
        })
    }

    fn report_loss(&self) -> Reply {
        self.streams.iter().for_each(|stream| _ = stream.finish());
        let mut mirror = lock(&self.deputy.mirror);
        mirror.drop_locks();
        let unfinished = mirror.unfinished();
        drop(mirror);
        let mut state = lock(&self.deputy.state);
        let (host, why) = (
            &self.deputy.setup.host,
            state.lost.clone().unwrap_or_default(),
        );
        let mut lines = vec![match state.has_ended {
            true => format!("the job has been killed: its container on {host} was ended"),
            false => format!(
                "the job has ended with its container on {host} ({why}): its latest changes of files may be missing here"
            ),
        }];
        lines.extend(
            state
                .jobs
                .remove(&self.id)
                .into_iter()
                .flat_map(|job| job.problems),
        );
        lines.extend(
            unfinished
                .iter()
                .take(NAMED_MAX)
                .map(|path| format!("{} is incomplete, and dated back to 1970", path.display())),
        );
        lines.extend(
            (unfinished.len() > NAMED_MAX)
                .then(|| format!("so are {} more files", unfinished.len() - NAMED_MAX)),
        );
        Reply::Lost(lines)
    }
}
