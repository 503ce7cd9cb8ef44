//! The detached job itself: its [output](crate::shared::output) and its status, which the host keeps until home has
//! shown both.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::poll::PollFlags;
use nix::unistd::{AccessFlags, access};
use protocol::messages::supervisor_setup::{Detached, RuntimeSetup};
use sys::thread::lock;

use crate::shared::console::{Console, ToLeader};
use crate::shared::job::{Channel, Exit, Inherited, Source, Spec, Work};
use crate::shared::outbox::Outbox;
use crate::shared::saved::Shelf;
use crate::shared::wire::ToHome;
use crate::shared::{output, stream, threads};

/// The files in its directory. The second has the status of waitpid(2) in decimal.
const OUTPUT: &str = "output";
const STATUS: &str = "status";
/// The time between the SIGTERM and the SIGKILL of `--cancel`.
const CANCELLED_WITHIN: Duration = Duration::from_secs(10);
/// How soon a reader that has gone is noticed, and a write to a full disk is repeated.
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub(in crate::host) struct DetachedJob {
    directory: PathBuf,
    /// Whether this runtime is to run it. Otherwise an earlier one has.
    is_own: bool,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Set while its first process runs.
    running: Option<Running>,
    temporary: Vec<PathBuf>,
    /// The bytes of its output.
    bytes: u64,
    /// Its status, and those bytes at its end.
    end: Option<(i32, u64)>,
}

struct Running {
    /// The leader kills the job when this is closed.
    console: Option<Console>,
    pipes: Vec<Arc<Pipe>>,
    /// Whether its first process has ended, and its last output is being kept.
    is_ending: bool,
}

/// One stream of output.
struct Pipe {
    descriptor: u8,
    file: File,
    /// Locked from a read until its bytes are kept.
    kept: Arc<Mutex<File>>,
    home: Arc<Outbox<ToHome>>,
}

impl DetachedJob {
    /// Makes the directory of a `job` that this runtime is to run, or else finds it.
    pub(in crate::host) fn open(
        setup: &RuntimeSetup,
        job: &Detached,
    ) -> anyhow::Result<DetachedJob> {
        ensure!(
            setup.storage.lent.is_none(),
            "a member of a cluster takes no detached jobs: reach it with --ssh"
        );
        let is_own = job.address.is_none();
        let name = format!("job-{}", job.id);
        // A runtime that has become nobody is about to lose its capabilities, and access(2) ignores those.
        let is_usable = |above: &PathBuf| {
            let nearest = above.ancestors().find(|path| path.exists());
            nearest.is_some_and(|path| access(path, AccessFlags::W_OK | AccessFlags::X_OK).is_ok())
        };
        let usable = Shelf::directories(setup).into_iter().filter(is_usable);
        let mut places = usable.map(|above| above.join(&name));
        let directory = match is_own {
            true => (places.find_map(node::cache::private_directory))
                .context("it cannot keep the job's output: make room in ~/.local/state there")?,
            false => places.find(|place| place.is_dir()).context(
                "it has nothing of the job in ~/.local/state, which a machine behind --via has to share with it",
            )?,
        };
        Ok(DetachedJob {
            directory,
            is_own,
            state: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    /// Removes the directory of a job that has never been started.
    pub(in crate::host) fn remove_if_unused(&self) {
        // ENOTEMPTY: it has been.
        let _ = self.is_own.then(|| fs::remove_dir(&self.directory));
    }

    pub(super) fn has_begun(&self) -> bool {
        self.directory.join(OUTPUT).exists()
    }

    pub(super) fn has_recorded_end(&self) -> bool {
        self.recorded_status().is_some()
    }

    fn recorded_status(&self) -> Option<i32> {
        fs::read_to_string(self.directory.join(STATUS))
            .ok()?
            .parse()
            .ok()
    }

    /// Takes in what the job's runtime has left at its end.
    pub(in crate::host) fn read_end(&self) {
        let bytes = fs::metadata(self.directory.join(OUTPUT)).map_or(0, |meta| meta.len());
        let mut state = lock(&self.state);
        (state.bytes, state.end) = (
            bytes,
            Some((self.recorded_status().unwrap_or(libc::SIGKILL), bytes)),
        );
    }

    /// Whether its runtime has ended without a word.
    pub(in crate::host) fn is_lost(&self) -> bool {
        !self.is_own && !self.has_recorded_end()
    }

    pub(super) fn is_running(&self) -> bool {
        lock(&self.state).running.is_some()
    }

    pub(super) fn status(&self) -> Option<i32> {
        lock(&self.state).end.map(|(status, _)| status)
    }

    pub(super) fn temporary_directories(&self) -> Vec<PathBuf> {
        lock(&self.state).temporary.clone()
    }

    /// Begins to keep the output of the job with this `spec`, and adds the streams for that. Returns the job's ends of
    /// all streams.
    pub(in crate::host) fn begin(
        self: &Arc<Self>,
        spec: &mut Spec,
        home: &Arc<Outbox<ToHome>>,
    ) -> anyhow::Result<Vec<OwnedFd>> {
        ensure!(
            self.is_own,
            "the runtime for the job has ended, or refuses connections from this machine"
        );
        let kept = File::create_new(self.directory.join(OUTPUT))
            .context("make the file for the job's output")?;
        let (kept, (console, of_leader)) = (Arc::new(Mutex::new(kept)), UnixStream::pair()?);
        let (mut of_job, mut pipes) = (vec![of_leader.into()], Vec::new());
        for descriptor in [1, 2] {
            let (file, theirs) = stream::ends(Channel::Log)?;
            let (kept, home) = (Arc::clone(&kept), Arc::clone(home));
            let pipe = Arc::new(Pipe {
                descriptor,
                file,
                kept,
                home,
            });
            let (job, own) = (Arc::clone(self), Arc::clone(&pipe));
            threads::spawn("output", move || {
                while job.keep(&own).is_some() {
                    threads::poll([Some((own.file.as_fd(), PollFlags::POLLIN))], None);
                }
            })?;
            spec.files.push(Inherited {
                numbers: vec![descriptor.into()],
                source: Source::Stream(Channel::Log),
            });
            of_job.push(theirs);
            pipes.push(pipe);
        }
        let mut state = lock(&self.state);
        state.temporary = spec.temporary_directories().collect();
        state.running = Some(Running {
            console: Some(Console::new(console)?),
            pipes,
            is_ending: false,
        });
        Ok(of_job)
    }

    /// Reads a `pipe` once, and keeps that. Returns the bytes. `None`: it has ended.
    fn keep(&self, pipe: &Pipe) -> Option<usize> {
        let (kept, mut room) = (lock(&pipe.kept), [0; output::BYTES_MAX]);
        let bytes = match (&pipe.file).read(&mut room) {
            Ok(bytes @ 1..) => bytes,
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                return Some(0);
            }
            _ => return None,
        };
        let (record, at) = (
            output::record(pipe.descriptor, &room[..bytes]),
            lock(&self.state).bytes,
        );
        let mut has_complained = false;
        while let Err(error) = kept.write_all_at(&record, at) {
            if !std::mem::replace(&mut has_complained, true) {
                pipe.home.send(&ToHome::Problems(vec![format!(
                    "the job has had to wait, since its output cannot be kept in {} there: {error}",
                    self.directory.display()
                )]));
            }
            if lock(&self.state)
                .running
                .as_ref()
                .is_none_or(|it| it.is_ending)
            {
                return None;
            }
            std::thread::sleep(LOOK_EVERY);
        }
        lock(&self.state).bytes += record.len() as u64;
        self.changed.notify_all();
        Some(bytes)
    }

    /// Records that the job's first process has ended with this `status`, behind all that it has written.
    pub(in crate::host) fn finish(&self, status: i32) {
        let pipes = lock(&self.state).running.as_mut().map(|running| {
            running.is_ending = true;
            running.pipes.clone()
        });
        for pipe in pipes.unwrap_or_default() {
            let mut left = sys::room::unread(&pipe.file).unwrap_or(0);
            while let Some(bytes @ 1..) = self.keep(&pipe).filter(|_| left > 0) {
                left = left.saturating_sub(bytes);
            }
        }
        // On a full disk only this runtime can tell the status.
        let _ = File::open(self.directory.join(OUTPUT)).and_then(|file| file.sync_all());
        let _ = File::create(self.directory.join(STATUS)).and_then(|mut file| {
            file.write_all(status.to_string().as_bytes())
                .and_then(|()| file.sync_all())
        });
        let mut state = lock(&self.state);
        (state.running, state.end) = (None, Some((status, state.bytes)));
        self.changed.notify_all();
    }

    /// Does the `work` of a job that has no process, and has these `streams`.
    pub(in crate::host) fn serve(
        self: &Arc<Self>,
        work: Work,
        streams: Vec<OwnedFd>,
    ) -> anyhow::Result<Exit> {
        let Work::Attach { offset, cancels } = work else {
            return match fs::remove_dir_all(&self.directory) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    Err(error).context("remove the job's output")
                }
                _ => Ok(Exit::default()),
            };
        };
        let [console, out] = <[_; 2]>::try_from(streams)
            .ok()
            .context("a stream is missing")?;
        if cancels {
            let job = Arc::clone(self);
            threads::spawn("cancel", move || job.cancel())?;
        }
        let status = self
            .follow(offset, &console, out.into())
            .context("pass the job's output on")?;
        Ok(Exit {
            status,
            ..Exit::default()
        })
    }

    /// Sends SIGTERM to the job, and has it killed unless it ends in time.
    pub(super) fn cancel(&self) {
        let order = |signal| ToLeader::Signal {
            signal,
            is_for_group: true,
        };
        if let Some(console) = lock(&self.state)
            .running
            .as_mut()
            .and_then(|it| it.console.as_mut())
        {
            [libc::SIGTERM, libc::SIGCONT]
                .into_iter()
                .for_each(|signal| console.send(&order(signal)));
        }
        let has_ended = |state: &State| state.running.is_none();
        let mut state =
            threads::wait_within(&self.changed, &self.state, CANCELLED_WITHIN, has_ended);
        state
            .running
            .iter_mut()
            .for_each(|running| running.console = None);
    }

    /// Copies the output from `offset` on to `out`, for as long as mosexec has its `console`. Returns the job's status.
    fn follow(&self, mut offset: u64, console: &OwnedFd, mut out: File) -> io::Result<i32> {
        let mut room = vec![0; output::BYTES_MAX];
        let file = File::open(self.directory.join(OUTPUT))?;
        loop {
            let has_news = |state: &State| state.bytes > offset || state.end.is_some();
            let state = threads::wait_within(&self.changed, &self.state, LOOK_EVERY, has_news);
            let (end, bytes) = (state.end, state.end.map_or(state.bytes, |(_, bytes)| bytes));
            drop(state);
            if let Some((status, _)) = end.filter(|_| offset >= bytes) {
                return Ok(status);
            }
            let [has_gone] = threads::poll(
                [Some((console.as_fd(), PollFlags::POLLIN))],
                Some(Duration::ZERO),
            );
            if !has_gone.is_empty() {
                return Err(ErrorKind::BrokenPipe.into());
            }
            let part =
                &mut room[..bytes.saturating_sub(offset).min(output::BYTES_MAX as u64) as usize];
            file.read_exact_at(part, offset)?;
            out.write_all(part)?;
            offset += part.len() as u64;
        }
    }
}
