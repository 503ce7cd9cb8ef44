//! The connections to the deputy. Each is a question of mosctl, or the start of a job.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::poll::PollFlags;
use nix::sys::eventfd::EventFd;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use sys::thread::lock;

use super::history::History;
use super::mirror::Mirror;
use super::parts::Deputy;
use super::running::Running;
use super::state::jobs::Job;
use super::streams::HomeSide;
use crate::shared::job::{Spec, Work};
use crate::shared::requests::{Description, Purpose, Reply, Request, Started, Use};
use crate::shared::stream::{End, Stream};
use crate::shared::view::{self, View};
use crate::shared::wire::{JobId, StreamId, ToHost};
use crate::shared::{clock, local, threads};

/// How long a client may take to make its request.
const REQUEST_WITHIN: Duration = Duration::from_secs(60);
/// How long after a job its host is taken to be there, and how long it may take to answer afterwards.
const TRUSTED_FOR: Duration = Duration::from_secs(2);
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Serves the user's connections until `stop` is readable.
pub(super) fn accept(deputy: &Arc<Deputy>, listener: &UnixListener, stop: &EventFd) {
    while threads::poll(
        [listener.as_fd(), stop.as_fd()].map(|fd| Some((fd, PollFlags::POLLIN))),
        None,
    )[1]
    .is_empty()
    {
        let Ok((socket, _)) = listener.accept() else {
            // Descriptors are short.
            std::thread::sleep(Duration::from_millis(20));
            continue;
        };
        if crate::shared::requests::check_peer(&socket).is_ok() {
            deputy.change(|state| state.container.clients += 1);
            let serve = move |deputy: &Arc<Deputy>| {
                let _ = serve_client(deputy, socket);
                deputy.change(|state| state.container.clients -= 1);
            };
            let _ = deputy
                .start("client", serve)
                .inspect_err(|_| deputy.change(|state| state.container.clients -= 1));
        }
    }
}

/// Serves a connection. An error means that the client has gone, or that it is to try another container.
fn serve_client(deputy: &Arc<Deputy>, socket: UnixStream) -> io::Result<()> {
    socket.set_read_timeout(Some(REQUEST_WITHIN))?;
    let mut is_doubted = false;
    loop {
        let (request, files) = local::receive(&socket)?;
        // A confined job has a door to its keeper's container.
        let is_task = matches!(&request, Request::Run { spec, .. } if spec.work == Work::Task);
        let is_harmless = is_task || matches!(request, Request::Describe);
        if !is_harmless
            && deputy.setup.confined.is_some()
            && lock(&deputy.state).jobs.has_had_keeper
        {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        match (request, files) {
            (Request::Doubt, _) => is_doubted = true,
            (Request::View, _) => {
                check_host(deputy, is_doubted)?;
                let mut state = lock(&deputy.state);
                let used = Use {
                    jobs: state.jobs.working().count() as u32,
                    cores: state
                        .container
                        .ready
                        .as_ref()
                        .map_or(1, |ready| ready.cores),
                };
                let shared_memory = state
                    .container
                    .shared_memory
                    .filter(|_| state.jobs.has_processes());
                drop(state);
                local::send(&socket, &(View::own(shared_memory), used), &[])?
            }
            (Request::Describe, _) => {
                local::send(&socket, &describe(deputy), &[])?;
                return local::send(&socket, &purpose(deputy), &[]);
            }
            (Request::End, _) => {
                deputy.change(|state| state.container.is_ending = true);
                drop(deputy.wait(|_| false));
                return Ok(());
            }
            (
                Request::Run {
                    spec,
                    linger,
                    jobs_max,
                },
                files,
            ) => {
                return run(deputy, &socket, spec, (linger, jobs_max), files);
            }
        }
    }
}

/// Gives an idle container up if its host does not answer, as after a reboot. The job then gets a new one, instead of ending with it.
/// If the host `is_doubted`, no earlier answer counts, and the job does not join others that wait for it.
fn check_host(deputy: &Deputy, is_doubted: bool) -> io::Result<()> {
    let state = lock(&deputy.state);
    let is_old = |since: Instant| since.elapsed() > TRUSTED_FOR;
    let (must_answer, answers) = (
        is_doubted || state.container.idle_since.is_some_and(is_old),
        state.container.listings,
    );
    drop(state);
    let mut is_silent = false;
    if must_answer {
        deputy.host.send(&ToHost::List);
        let state = deputy.wait_within(ANSWER_WITHIN, |state| {
            state.container.listings > answers || state.link.silence.is_some()
        });
        is_silent = state.container.listings == answers || state.link.silence.is_some();
        let is_idle = state.is_idle();
        drop(state);
        if is_silent && is_idle {
            deputy.lose("it does not answer".to_owned());
        }
    }
    (lock(&deputy.state).takes_jobs() && !(is_doubted && is_silent))
        .then_some(())
        .ok_or(io::ErrorKind::NotConnected.into())
}

fn describe(deputy: &Deputy) -> Description {
    let state = lock(&deputy.state);
    Description {
        host: deputy.setup.host.clone(),
        deputy: std::process::id(),
        jobs: state.jobs.by_id.len() as u32,
        age_s: deputy.began.elapsed().as_secs(),
        ends_in_s: state.is_idle().then(|| {
            state
                .container
                .linger
                .saturating_sub(
                    state
                        .container
                        .idle_since
                        .map_or(Duration::ZERO, |since| since.elapsed()),
                )
                .as_secs()
        }),
    }
}

fn purpose(deputy: &Deputy) -> Purpose {
    let state = lock(&deputy.state);
    let commands = state
        .jobs
        .by_id
        .values()
        .filter(|job| job.work == Work::Command);
    Purpose {
        is_over_ssh: deputy.setup.access.way.daemon().is_some(),
        directories: state.jobs.directories.clone(),
        commands: commands.map(|job| job.stand_in).collect(),
    }
}

fn run(
    deputy: &Arc<Deputy>,
    client: &UnixStream,
    mut spec: Box<Spec>,
    terms: (Option<Duration>, u32),
    files: Vec<OwnedFd>,
) -> io::Result<()> {
    let before = deputy.usage();
    let (work, is_task) = (spec.work, spec.work == Work::Task);
    if work == Work::Keeper {
        lock(&deputy.state).jobs.has_had_keeper = true;
        *lock(&deputy.accounted) = before;
    }
    let history = (deputy.setup.confined.is_none() && !is_task)
        .then(|| History::of(&spec))
        .flatten();
    spec.host.clone_from(&deputy.setup.host);
    if let Some(directory) = deputy.temporary.as_ref().filter(|_| !is_task) {
        spec.environment.retain(|(name, _)| name != "TMPDIR");
        spec.environment.push(("TMPDIR".into(), directory.into()));
    }
    let directory = PathBuf::from(&spec.directory);
    let Some((id, mut streams)) = start(deputy, client, spec, terms, files)? else {
        return Ok(());
    };
    // The input of a detached job outlasts its start.
    streams.retain(|_| work != Work::Detach);
    if !is_task {
        // Without the thread the job asks for each tree that it enters.
        let _ = deputy.start("check", move |deputy| super::watcher::check(deputy, id));
    }
    history.iter().for_each(|history| history.replay(deputy));
    let told = Running::new(deputy, client, (id, work), streams, before).conclude(&directory);
    // A detached job has only begun.
    (history.iter().filter(|_| work != Work::Detach)).for_each(|history| history.record(deputy));
    told
}

/// Sends the job to the host, behind all that has changed at home. `None`: the container is ending, or has more
/// than `jobs_max` jobs.
fn start(
    deputy: &Arc<Deputy>,
    client: &UnixStream,
    spec: Box<Spec>,
    (linger, jobs_max): (Option<Duration>, u32),
    mut files: Vec<OwnedFd>,
) -> io::Result<Option<(JobId, Vec<Arc<Stream>>)>> {
    let of_path = spec
        .variable("PATH")
        .into_iter()
        .flat_map(std::env::split_paths);
    let likely = of_path
        .chain(spec.variable("HOME").map(PathBuf::from))
        .chain(spec.temporary_directories())
        .chain([view::SHARED_MEMORY.into()]);
    let likely = Vec::from_iter(likely.filter(|directory| directory.is_absolute()));
    let work = spec.work;
    if work != Work::Task {
        super::network::announce_addresses(deputy);
    }
    let channels = Vec::from_iter(spec.streams());
    let shared_memory = (files.len() > channels.len())
        .then(|| files.pop())
        .flatten()
        .map(File::from);
    let device = shared_memory
        .as_ref()
        .and_then(view::device_of)
        .filter(|_| deputy.setup.confined.is_none());
    let (directory, umask) = (PathBuf::from(&spec.directory), spec.umask);
    let validate = |mirror: &mut Mirror| {
        // Its keeper has checked all files, and home has been watching them since.
        if work == Work::Task || work.is_of_runtime() {
            mirror.catch_up_fully();
            return mirror.list_along_locally(&directory);
        }
        // The host removes saved changes when home has confirmed them.
        let state = lock(&deputy.state);
        let mut works = state.jobs.by_id.values().map(|job| job.work).chain([work]);
        mirror.set_durable(state.jobs.record.is_some() || works.any(|work| work == Work::Fetch));
        drop(state);
        mirror.add_project(&directory, umask);
        shared_memory
            .into_iter()
            .for_each(|directory| mirror.set_shared_memory(directory.into()));
        mirror.validate(
            &directory,
            work.is_about_saved() || lock(&deputy.state).jobs.by_id.is_empty(),
        );
        likely
            .iter()
            .for_each(|directory| mirror.list_along_locally(directory));
        mirror.announce_mounts();
    };
    let _batch = (work != Work::Task).then(|| lock(&deputy.batch));
    // Under the mirror's lock, so that the host gets jobs in the order of their ids.
    deputy.with_mirror_then(validate, |()| {
        let mut state = lock(&deputy.state);
        let has_room = state.jobs.working().count() <= jobs_max as usize;
        let Some(ready) = state
            .container
            .ready
            .clone()
            .filter(|_| state.takes_jobs() && has_room)
        else {
            return Ok(None);
        };
        let id = state.jobs.last + 1;
        local::send(
            client,
            &Reply::Started(Started {
                earlier_jobs: state.jobs.last,
                problems: state.jobs.untold.clone(),
                saved: state.log.saved.clone(),
                made: std::mem::take(&mut state.container.made),
                ..ready
            }),
            &[deputy.dirty_list.as_fd()],
        )?;
        // Their input waits for the same lock, and so follows the job.
        let relay = |((index, channel), file): ((u16, _), OwnedFd)| {
            let side = Arc::new(HomeSide {
                deputy: Arc::clone(deputy),
                is_local: true,
            });
            Stream::start(
                StreamId::Inherited(id, index),
                file.into(),
                (channel, End::Original),
                side,
            )
        };
        let streams = (0..)
            .zip(channels)
            .zip(files)
            .map(relay)
            .collect::<io::Result<Vec<_>>>()?;
        state.streams.forget_ended();
        state.streams.open.extend(
            (0..)
                .map(|index| StreamId::Inherited(id, index))
                .zip(streams.iter().cloned()),
        );
        let peer = || getsockopt(client, PeerCredentials).map_or(0, |peer| peer.pid());
        let mosexec = spec.task.as_ref().map_or_else(peer, |terms| terms.pid);
        state.jobs.by_id.insert(id, Job::new(work, mosexec));
        if work != Work::Task {
            state.jobs.untold.clear();
            state.jobs.note_directory(&directory);
        }
        if !matches!(work, Work::Task | Work::Keeper) {
            state.jobs.last_command = id;
        }
        state.container.linger = linger.unwrap_or(state.container.linger);
        (state.jobs.last, state.container.shared_memory) = (id, device);
        deputy.host.send(&ToHost::Start {
            job: id,
            spec,
            now: clock::now(),
        });
        deputy.changed.notify_all();
        Ok(Some((id, streams)))
    })
}
