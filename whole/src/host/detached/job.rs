//! The detached job itself: its [output](crate::shared::output) and its status, which the host keeps until home has
//! shown both.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::poll::PollFlags;
use nix::unistd::{AccessFlags, access};
use protocol::messages::supervisor_setup::{Detached, RuntimeSetup};
use sys::thread::lock;

use super::transcript::Transcript;
use crate::host::files::saver::RETRY_FOR;
use crate::shared::console::{Console, ToLeader};
use crate::shared::job::{Channel, Exit, Inherited, Source, Spec, Work};
use crate::shared::saved::Shelf;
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
    /// Set when the job begins, or is found to have ended.
    transcript: OnceLock<Transcript>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Set from its start until its end is on the disk.
    running: Option<Running>,
    temporary: Vec<PathBuf>,
    /// Its status, and the length of its transcript at its end.
    end: Option<(i32, u64)>,
}

struct Running {
    /// The leader kills the job when this is closed.
    console: Option<Console>,
    pipes: Vec<Arc<Pipe>>,
}

/// One stream of output.
struct Pipe {
    descriptor: u8,
    file: File,
    /// Held from a read until its bytes are in the transcript.
    reader: Mutex<()>,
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
            transcript: OnceLock::new(),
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
        let found = File::open(self.directory.join(OUTPUT)).and_then(Transcript::new);
        let bytes = found.map_or(0, |found| self.transcript.get_or_init(|| found).len());
        lock(&self.state).end = Some((self.recorded_status().unwrap_or(libc::SIGKILL), bytes));
    }

    /// Whether its runtime has ended without a word.
    pub(in crate::host) fn is_lost(&self) -> bool {
        !self.is_own && !self.has_recorded_end()
    }

    /// Whether it needs its container: it runs, or only this runtime knows its end.
    pub(super) fn is_running(&self) -> bool {
        lock(&self.state).running.is_some()
    }

    /// Returns when it is no longer [running](Self::is_running).
    pub(in crate::host) fn await_record(&self) {
        let is_recorded = |state: &State| state.running.is_none();
        drop(threads::wait(&self.changed, &self.state, is_recorded));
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
    ) -> anyhow::Result<Vec<OwnedFd>> {
        ensure!(
            self.is_own,
            "the runtime for the job has ended, or refuses connections from this machine"
        );
        let transcript = (File::create_new(self.directory.join(OUTPUT)).and_then(Transcript::new))
            .context("make the file for the job's output")?;
        self.transcript.get_or_init(|| transcript);
        let (console, of_leader) = UnixStream::pair()?;
        let (mut of_job, mut pipes) = (vec![of_leader.into()], Vec::new());
        for descriptor in [1, 2] {
            let (file, theirs) = stream::ends(Channel::Log)?;
            let pipe = Arc::new(Pipe {
                descriptor,
                file,
                reader: Mutex::default(),
            });
            let (job, own) = (Arc::clone(self), Arc::clone(&pipe));
            threads::spawn("output", move || {
                while job.read(&own).is_some() {
                    job.await_room();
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
        });
        Ok(of_job)
    }

    fn push(&self, descriptor: u8, bytes: &[u8]) {
        self.transcript.wait().push(descriptor, bytes);
        // A reader is either before its look at the transcript, or waits.
        drop(lock(&self.state));
        self.changed.notify_all();
    }

    /// Reads a `pipe` once into the transcript. Returns the bytes. `None`: it has ended.
    fn read(&self, pipe: &Pipe) -> Option<usize> {
        let (_reader, mut room) = (lock(&pipe.reader), [0; output::BYTES_MAX]);
        match (&pipe.file).read(&mut room) {
            Ok(bytes @ 1..) => {
                self.push(pipe.descriptor, &room[..bytes]);
                Some(bytes)
            }
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                Some(0)
            }
            _ => None,
        }
    }

    /// Returns when the transcript is in its file. The job waits meanwhile, as soon as its pipe is full.
    fn await_room(&self) {
        let transcript = self.transcript.wait();
        let Err(error) = transcript.flush() else {
            return;
        };
        let notice = format!(
            "mosexec: the job's output cannot be kept in {} on its host ({error}): further output waits for room\n",
            self.directory.display()
        );
        self.push(2, notice.as_bytes());
        while transcript.flush().is_err() {
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// Records that the job's first process has ended with this `status`, behind all that it has written.
    pub(in crate::host) fn finish(&self, status: i32) {
        let pipes = (lock(&self.state).running.as_ref()).map(|running| running.pipes.clone());
        for pipe in pipes.unwrap_or_default() {
            let mut left = sys::room::unread(&pipe.file).unwrap_or(0);
            while let Some(bytes @ 1..) = self.read(&pipe).filter(|_| left > 0) {
                left = left.saturating_sub(bytes);
            }
        }
        let is_recorded = self.record_end(status).is_ok();
        let mut state = lock(&self.state);
        state.end = Some((status, self.transcript.wait().len()));
        state.running.take_if(|_| is_recorded);
        self.changed.notify_all();
    }

    /// A status on the disk says that the output is complete.
    fn record_end(&self, status: i32) -> io::Result<()> {
        self.transcript.wait().sync()?;
        let mut file = File::create(self.directory.join(STATUS))?;
        file.write_all(status.to_string().as_bytes())?;
        file.sync_all()
    }

    /// Waits until the disk has room for the end of a finished job, unless the job is collected, or the container
    /// `is_ending`.
    pub(in crate::host) fn persevere(&self, is_ending: impl Fn() -> bool) {
        let since = Instant::now();
        while self.is_running() {
            std::thread::sleep(LOOK_EVERY);
            let is_vain = is_ending() || since.elapsed() > RETRY_FOR;
            // Under this lock no file is made in a directory that is being removed.
            let mut state = lock(&self.state);
            let status = state.end.map(|(status, _)| status);
            (state.running)
                .take_if(|_| status.is_some_and(|it| self.record_end(it).is_ok()) || is_vain);
            self.changed.notify_all();
        }
    }

    /// Does the `work` of a job that has no process, and has these `streams`.
    pub(in crate::host) fn serve(
        self: &Arc<Self>,
        work: Work,
        streams: Vec<OwnedFd>,
    ) -> anyhow::Result<Exit> {
        let Work::Attach { offset, cancels } = work else {
            let mut state = lock(&self.state);
            let has_ended = state.end.is_some();
            state.running.take_if(|_| has_ended);
            drop(state);
            self.changed.notify_all();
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
        let has_ended = |state: &State| state.running.is_none() || state.end.is_some();
        let mut state =
            threads::wait_within(&self.changed, &self.state, CANCELLED_WITHIN, has_ended);
        state
            .running
            .iter_mut()
            .for_each(|running| running.console = None);
    }

    /// Copies the output from `offset` on to `out`, for as long as mosexec has its `console`. Returns the job's status.
    fn follow(&self, mut offset: u64, console: &OwnedFd, mut out: File) -> io::Result<i32> {
        let transcript = self.transcript.get().ok_or(ErrorKind::NotFound)?;
        loop {
            let has_news = |state: &State| transcript.len() > offset || state.end.is_some();
            let state = threads::wait_within(&self.changed, &self.state, LOOK_EVERY, has_news);
            let (end, bytes) = (
                state.end,
                state.end.map_or(transcript.len(), |(_, bytes)| bytes),
            );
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
            let part = transcript.read(offset, bytes.max(offset))?;
            out.write_all(&part)?;
            offset += part.len() as u64;
        }
    }
}
