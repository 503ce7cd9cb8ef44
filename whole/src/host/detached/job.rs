//! The detached job itself: its [output](crate::shared::output) and its status, which the host keeps until home has
//! shown both. Its [`Life`] decides, and this file acts.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use foldhash::HashMap;
use nix::poll::PollFlags;
use nix::unistd::{AccessFlags, access};
use protocol::messages::supervisor_setup::{Detached, RuntimeSetup};
use sys::thread::lock;

use super::input;
use super::transcript::Transcript;
use crate::host::files::saver::RETRY_FOR;
use crate::shared::console::{Console, ToLeader};
use crate::shared::detached::FORGOTTEN;
use crate::shared::job::{Channel, Exit, FAILED, Inherited, Source, Spec};
use crate::shared::life::{Action, Event, Life};
use crate::shared::saved::Shelf;
use crate::shared::{output, stream, threads};

/// The files in its directory. The second has the status of waitpid(2) in decimal.
const OUTPUT: &str = "output";
const STATUS: &str = "status";
/// The status until it is [committed](Action::CommitStatus), which then needs no room.
const PENDING_STATUS: &str = "status.pending";
/// A line for each conflict that fetches have met. The `--attach` that has started them may not see the job's end.
const CONFLICTS: &str = "conflicts";
/// The time between the SIGTERM and the SIGKILL of `--cancel`.
const CANCELLED_WITHIN: Duration = Duration::from_secs(10);
/// Processes that outlive the command by so much are worth a notice.
const OUTLIVED_FOR: Duration = Duration::from_secs(2);
/// How soon a reader that has gone is noticed, and a write to a full disk is repeated.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(500);

pub(crate) struct DetachedJob {
    directory: PathBuf,
    /// Set when the job begins, or is found to have ended.
    transcript: OnceLock<Transcript>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    life: Life,
    /// When its command has ended, if other processes have outlived that.
    outlived: Option<Instant>,
    /// The leader kills the job when this is closed.
    console: Option<Console>,
    pipes: Vec<Arc<Pipe>>,
    /// See [`input::hold_open`]. Those that home has left stay open for good.
    inputs: HashMap<u16, File>,
    cut_inputs: Vec<File>,
    temporary: Vec<PathBuf>,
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
    pub(crate) fn open(setup: &RuntimeSetup, job: &Detached) -> anyhow::Result<DetachedJob> {
        ensure!(
            setup.storage.lent.is_none(),
            "a member of a cluster takes no detached jobs: reach it with --ssh"
        );
        let name = Shelf::directory_name(&job.id);
        // A runtime that has become nobody is about to lose its capabilities, and access(2) ignores those.
        let is_usable = |above: &PathBuf| {
            let nearest = above.ancestors().find(|path| path.exists());
            nearest.is_some_and(|path| access(path, AccessFlags::W_OK | AccessFlags::X_OK).is_ok())
        };
        let usable = Shelf::directories(setup).into_iter().filter(is_usable);
        let mut places = usable.map(|above| above.join(&name));
        let directory = match job.address.is_none() {
            true => (places.find_map(node::cache::private_directory))
                .context("it cannot keep the job's output: make room in ~/.local/state there")?,
            false => places.find(|place| place.is_dir()).with_context(|| {
                format!("{FORGOTTEN}, which a machine behind --via has to share with it")
            })?,
        };
        Ok(DetachedJob {
            directory,
            transcript: OnceLock::new(),
            state: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    /// Removes the directory of a job that has never been started.
    pub(crate) fn remove_if_unused(&self) {
        // ENOTEMPTY: it has been.
        let _ = (self.life() == Life::Waiting).then(|| fs::remove_dir(&self.directory));
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.directory.join(OUTPUT).exists()
    }

    /// Whether its last process has ended. Its runtime may still be saving its changes.
    pub(crate) fn has_ended(&self) -> bool {
        self.directory.join(PENDING_STATUS).exists()
    }

    pub(crate) fn has_recorded_end(&self) -> bool {
        self.recorded_status().is_some()
    }

    fn recorded_status(&self) -> Option<i32> {
        fs::read_to_string(self.directory.join(STATUS))
            .ok()?
            .parse()
            .ok()
    }

    /// Takes in what the job's runtime has left at its end.
    pub(crate) fn read_end(&self) -> io::Result<()> {
        let found = match File::open(self.directory.join(OUTPUT)) {
            // The job has not begun, or its removal was cut short.
            Err(error) if error.kind() == ErrorKind::NotFound => File::open("/dev/null"),
            found => found,
        };
        let found = Transcript::new(found?)?;
        self.transcript.get_or_init(|| found);
        lock(&self.state).life = Life::found(self.recorded_status());
        Ok(())
    }

    pub(crate) fn life(&self) -> Life {
        lock(&self.state).life
    }

    /// Takes in an `event`, and does what follows from it.
    pub(crate) fn apply(&self, event: Event) -> io::Result<()> {
        let mut state = lock(&self.state);
        self.changed.notify_all();
        match state.life.apply(event) {
            Some(Action::Terminate) => {
                for signal in [libc::SIGTERM, libc::SIGCONT] {
                    let order = ToLeader::Signal {
                        signal,
                        is_for_group: true,
                    };
                    state.console.iter_mut().for_each(|it| it.send(&order));
                }
            }
            Some(Action::Kill) => state.console = None,
            Some(Action::CommitStatus) => {
                let [from, to] = [PENDING_STATUS, STATUS].map(|name| self.directory.join(name));
                fs::rename(from, to).and_then(|()| File::open(&self.directory)?.sync_all())?
            }
            // Another `--attach` may have done so.
            Some(Action::Remove) if self.directory.exists() => fs::remove_dir_all(&self.directory)?,
            Some(Action::Remove) | None => {}
        }
        Ok(())
    }

    /// The same for an event whose action has nobody to report to. A job whose status is not committed counts as lost.
    pub(crate) fn note(&self, event: Event) {
        let _ = self.apply(event);
    }

    /// Returns when it no longer [needs its container](Life::needs_container).
    pub(crate) fn await_record(&self) {
        let is_recorded = |state: &State| !state.life.needs_container();
        drop(threads::wait(&self.changed, &self.state, is_recorded));
    }

    pub(crate) fn transcript(&self) -> Option<&Transcript> {
        self.transcript.get()
    }

    /// Waits a moment for output behind `offset`, unless the job has ended.
    pub(crate) fn await_output(&self, offset: u64) -> Life {
        let has_news =
            |state: &State| self.transcript.wait().len() > offset || state.life.status().is_some();
        threads::wait_within(&self.changed, &self.state, POLL_EVERY, has_news).life
    }

    /// Records that the command has ended, and other processes run on.
    pub(crate) fn note_outlived(&self) {
        lock(&self.state).outlived = Some(Instant::now());
    }

    pub(crate) fn is_long_outlived(&self) -> bool {
        (lock(&self.state).outlived).is_some_and(|since| since.elapsed() > OUTLIVED_FOR)
    }

    pub(crate) fn temporary_directories(&self) -> Vec<PathBuf> {
        lock(&self.state).temporary.clone()
    }

    /// Lets the job find the end of the input whose stream has this `index`.
    pub(crate) fn end_input(&self, index: u16) {
        lock(&self.state).inputs.remove(&index);
    }

    /// Records that the open inputs will never end: home has left.
    pub(crate) fn cut_input(&self) {
        let State {
            inputs, cut_inputs, ..
        } = &mut *lock(&self.state);
        cut_inputs.extend(inputs.drain().map(|(_, file)| file));
    }

    pub(crate) fn has_lost_input(&self) -> bool {
        !lock(&self.state).cut_inputs.is_empty()
    }

    /// Opens the file to which a fetch adds its conflicts.
    pub(crate) fn open_conflicts(&self) -> io::Result<File> {
        (File::options().append(true).create(true)).open(self.directory.join(CONFLICTS))
    }

    pub(crate) fn conflicts(&self) -> Vec<String> {
        let text = fs::read_to_string(self.directory.join(CONFLICTS)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Begins to keep the output of the job with this `spec`. It replaces the console among the job's ends of its
    /// `streams`, and adds those for the output.
    pub(crate) fn begin(
        self: &Arc<Self>,
        spec: &mut Spec,
        streams: &mut Vec<OwnedFd>,
    ) -> anyhow::Result<()> {
        ensure!(
            self.life() == Life::Waiting,
            "the runtime for the job has ended, or refuses connections from this machine"
        );
        let inputs = input::hold_open(spec, &streams[1..]).context("open the job's input")?;
        let transcript = (File::create_new(self.directory.join(OUTPUT)).and_then(Transcript::new))
            .context("make the file for the job's output")?;
        self.transcript.get_or_init(|| transcript);
        let (console, of_leader) = UnixStream::pair()?;
        let (console, mut pipes) = (Console::new(console)?, Vec::new());
        streams[0] = of_leader.into();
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
            streams.push(theirs);
            pipes.push(pipe);
        }
        let mut state = lock(&self.state);
        state.temporary = spec.temporary_directories().collect();
        (state.console, state.pipes, state.inputs) = (Some(console), pipes, inputs);
        drop(state);
        Ok(self.apply(Event::Began)?)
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
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// Records that the job's last process has ended, behind all that it has written. `exit`: the command's end, or
    /// why it could not be started.
    pub(crate) fn finish(&self, exit: Result<&Exit, &String>) {
        let pipes = std::mem::take(&mut lock(&self.state).pipes);
        for pipe in pipes {
            let mut left = sys::room::unread(&pipe.file).unwrap_or(0);
            while let Some(bytes @ 1..) = self.read(&pipe).filter(|_| left > 0) {
                left = left.saturating_sub(bytes);
            }
        }
        let (status, lines) = match exit {
            Ok(exit) => (exit.status, [&exit.problems[..], &exit.remarks].concat()),
            Err(why) => (FAILED << 8, vec![why.clone()]),
        };
        let say = |line: &String| self.push(2, format!("mosexec: {line:.1000}\n").as_bytes());
        lines.iter().for_each(say);
        self.note(Event::Emptied(status));
    }

    /// Puts the output of a finished job on the disk. It waits for room, unless the job is collected, or the container
    /// `is_ending`.
    pub(crate) fn persevere(&self, is_ending: impl Fn() -> bool) {
        let since = Instant::now();
        while self.life().needs_container() {
            if self
                .transcript
                .wait()
                .sync()
                .and_then(|()| self.write_status())
                .is_ok()
            {
                self.note(Event::OutputSynced);
            } else if is_ending() || since.elapsed() > RETRY_FOR {
                self.note(Event::OutputAbandoned);
            } else {
                std::thread::sleep(POLL_EVERY);
            }
        }
    }

    fn write_status(&self) -> io::Result<()> {
        // Under this lock no file is made in a directory that is being removed.
        let state = lock(&self.state);
        let status = state.life.status().ok_or(ErrorKind::InvalidInput)?;
        let mut file = File::create(self.directory.join(PENDING_STATUS))?;
        file.write_all(status.to_string().as_bytes())?;
        file.sync_all()
    }

    /// Sends SIGTERM to the job's processes, and has them killed unless they end in time.
    pub(crate) fn cancel(&self) {
        self.note(Event::Cancelled);
        let has_ended = |state: &State| !matches!(state.life, Life::Running(_));
        drop(threads::wait_within(
            &self.changed,
            &self.state,
            CANCELLED_WITHIN,
            has_ended,
        ));
        self.note(Event::GraceExpired);
    }
}
