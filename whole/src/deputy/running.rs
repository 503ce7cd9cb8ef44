//! A job that the host has been sent, until its changes and its output are at home, or the user knows what is missing.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::poll::PollFlags;
use nix::time::ClockId;
use node::api::daemon;
use node::api::job::shown;
use sys::proc_text::stat::{self, Field};
use sys::thread::{RankedGuard, lock};

use super::parts::{Deputy, Usage};
use super::state::State;
use crate::shared::job::Work;
use crate::shared::requests::{Outcome, Reply, Transfer};
use crate::shared::stream::Stream;
use crate::shared::wire::{Ending, JobId, Progress};
use crate::shared::{clock, local, threads, untold};

const PROGRESS_EVERY: Duration = Duration::from_millis(500);

pub(super) struct Running<'a> {
    deputy: &'a Arc<Deputy>,
    client: &'a UnixStream,
    id: JobId,
    work: Work,
    streams: Vec<Arc<Stream>>,
    before: Usage,
    /// Whether the client has been told that the host is silent.
    knows_silence: bool,
    /// The request for approval that the client has been told.
    approval: Option<String>,
}

const UNPASSED: &str = "a message between the job and a process on this machine has lost its descriptors: only pipes, \
    terminals, connections, and files that are open in one direction can cross; run both programs on one side";
/// How long the end of a job waits for the daemon of its login, which may be stopped.
const WORDS_WITHIN: Duration = Duration::from_secs(2);

impl<'a> Running<'a> {
    pub(super) fn new(
        deputy: &'a Arc<Deputy>,
        client: &'a UnixStream,
        (id, work): (JobId, Work),
        streams: Vec<Arc<Stream>>,
        before: Usage,
    ) -> Running<'a> {
        Running {
            deputy,
            client,
            id,
            work,
            streams,
            before,
            knows_silence: false,
            approval: None,
        }
    }

    fn tell(&self, reply: &Reply) {
        // A client that has gone needs no news.
        let _ = local::send(self.client, reply, &[]);
    }

    /// Waits until the state `is_ready`, and shows the client meanwhile what takes time. `None`: the host is lost, or the client gives
    /// it up.
    fn wait(&mut self, is_ready: impl Fn(&State) -> bool) -> Option<RankedGuard<'a, State>> {
        let (deputy, mut shown) = (self.deputy, Progress::default());
        loop {
            let mut state = deputy.wait_within(PROGRESS_EVERY, &is_ready);
            if is_ready(&state) || state.is_lost() {
                return is_ready(&state).then_some(state);
            }
            let (progress, silence) = (state.container.progress, state.link.silence);
            let (approval, is_expendable) =
                (state.link.approval.clone(), state.jobs.is_expendable());
            drop(state);
            self.wake_client(false);
            if self.work == Work::Task && silence.is_some() && is_expendable {
                deputy.lose("it is silent".to_owned());
                return None;
            }
            if let Some(line) = approval.filter(|line| self.approval.as_ref() != Some(line)) {
                self.approval = Some(line.clone());
                self.tell(&Reply::Approval(line));
            }
            match (
                std::mem::replace(&mut self.knows_silence, silence.is_some()),
                silence,
            ) {
                (false, Some((since, wait))) => self.tell(&Reply::Silent(since.elapsed(), wait)),
                (true, Some(_)) if self.is_given_up() => {
                    // That frees the job's locks at home.
                    let is_last = lock(&deputy.state).jobs.finish(self.id).is_empty();
                    is_last.then(|| {
                        deputy.lose("it was silent when mosexec was told to end".to_owned())
                    });
                    return None;
                }
                (true, Some(_)) => {}
                (true, None) => self.tell(&Reply::Back),
                (false, None) => {
                    if std::mem::replace(&mut shown, progress) != Progress::default()
                        || progress != Progress::default()
                    {
                        self.tell(&Reply::Progress(progress, self.transfer()));
                    }
                }
            }
        }
    }

    /// mosexec stops with its command. Continues it if somebody else has continued the command, or that `has_ended`.
    fn wake_client(&self, has_ended: bool) {
        let job = lock(&self.deputy.state)
            .jobs
            .by_id
            .get(&self.id)
            .map(|job| (job.stand_in, job.is_stopped));
        if let Some((pid, Some((is_stopped, since)))) = job
            && (has_ended || !is_stopped && since.elapsed() < 4 * PROGRESS_EVERY)
            && stat::field(pid, Field::State) == Some('T')
        {
            // It may have been killed.
            let _ = sys::signal_sets::kill(pid, libc::SIGCONT);
        }
    }

    fn transfer(&self) -> Transfer {
        let (traffic, awaited) = (&self.deputy.traffic, lock(&self.deputy.state).link.awaited);
        let file = awaited
            .filter(|_| self.work != Work::Task)
            .map(|(node, index)| {
                let mirror = lock(&self.deputy.mirror);
                let left = mirror
                    .size(node)
                    .saturating_sub(index.saturating_mul(replica::CHUNK_BYTES));
                (mirror.path(node).display().to_string(), left)
            });
        Transfer {
            sent_bytes: traffic.sent_bytes() - self.before.sent_bytes,
            received_bytes: traffic.received_bytes() - self.before.received_bytes,
            file,
        }
    }

    fn is_given_up(&self) -> bool {
        let end = [Some((self.client.as_fd(), PollFlags::POLLIN))];
        !threads::poll(end, Some(Duration::ZERO))[0].is_empty()
    }

    /// Follows a job in this `directory` to its end, and tells the client. The next job tells what that does not hear.
    pub(super) fn conclude(mut self, directory: &Path) -> io::Result<()> {
        let id = self.id;
        let has_ended = |state: &State| {
            state
                .jobs
                .by_id
                .get(&id)
                .is_some_and(|job| job.ending.is_some())
        };
        let ending = (self.wait(has_ended))
            .and_then(|mut state| state.jobs.by_id.get_mut(&id)?.ending.take());
        self.wake_client(true);
        let mut reply = match ending {
            Some(Ok(ending)) => match self.finish(ending, directory) {
                Some(outcome) => Reply::Ended(Box::new(outcome)),
                None => self.report_loss(),
            },
            Some(Err(why)) => {
                self.streams.iter().for_each(|stream| stream.abandon());
                Reply::Failed(shown(&why))
            }
            None => self.report_loss(),
        };
        match &mut reply {
            _ if self.work != Work::Command => {}
            Reply::Ended(outcome) if outcome.exit.status != 0 => {
                outcome.problems.extend(self.words_of_queue())
            }
            Reply::Lost(lines) => _ = lines.splice(..0, self.words_of_queue()),
            _ => {}
        }

        if self.knows_silence && !matches!(reply, Reply::Lost(_)) {
            self.tell(&Reply::Back);
        }
        self.wake_client(true);
        self.deputy.change(|state| state.jobs.by_id.remove(&id));
        local::send(self.client, &reply, &[]).inspect_err(|_| {
            let lines = match &reply {
                Reply::Ended(outcome) => &outcome.problems[..],
                Reply::Lost(lines) => lines,
                _ => &[],
            };
            self.deputy.change(|state| state.jobs.leave_untold(lines));
        })
    }

    /// Returns what the command of `--via` has said, such as that the time limit is reached.
    fn words_of_queue(&self) -> Vec<String> {
        let ask = |name| {
            daemon::Client::of_job(Some(name))?
                .within(WORDS_WITHIN)?
                .ask(&daemon::Request::LastWords)
        };
        match self.deputy.setup.access.way.daemon().map(ask) {
            Some(Ok(daemon::Reply::LastWords(lines))) => lines,
            _ => Vec::new(),
        }
    }

    fn finish(&mut self, ending: Ending, directory: &Path) -> Option<Outcome> {
        let (deputy, ended) = (self.deputy, Instant::now());
        let host = &deputy.setup.host;
        // Files that are made here afterwards have to be newer than the job's.
        let clocks = clock::await_time(ClockId::CLOCK_REALTIME_COARSE, ending.now);
        drop(self.wait(|state| state.log.applied >= ending.after)?);
        let mirror = lock(&deputy.mirror);
        let (has_unmade, hints) = (mirror.has_unmade(self.id), mirror.hints(directory));
        let has_setbacks = mirror.has_setbacks();
        let mut incomplete = Vec::from_iter(
            ending
                .incomplete
                .iter()
                .take(1 << 16)
                .map(|id| mirror.path(*id)),
        );
        incomplete.sort();
        drop(mirror);
        lock(&deputy.state).jobs.finish(self.id);
        let savings = lock(&deputy.state).log.savings;
        let is_withdrawn = has_setbacks
            && deputy.between_batches(|mirror| {
                let running = lock(&deputy.state).jobs.unfinished();
                mirror.withdraw_failures(&running)
            });
        if is_withdrawn {
            // A container that ends saves them, too.
            drop(self.wait(|state| state.log.savings > savings));
        }
        let mut problems =
            std::mem::take(&mut lock(&deputy.state).jobs.by_id.get_mut(&self.id)?.problems);
        let draining = ended.elapsed();
        if has_unmade
            && !problems.is_empty()
            && (!is_withdrawn || !lock(&deputy.state).log.saved.is_empty())
        {
            problems.push(format!(
                "these changes are not lost: {}",
                deputy.setup.how_to_fetch()
            ));
        }
        problems.extend(untold::incomplete(&incomplete));
        problems
            .extend((clocks.err()).map(|seconds| format!("{host}: {}", clock::complaint(seconds))));
        let failures = self
            .streams
            .iter()
            .filter_map(|stream| stream.finish().err());
        problems.extend(failures.map(|error| format!("cannot write the job's output: {error}")));
        let (after, mut misses) = (deputy.usage(), ending.misses);
        if self.work == Work::Task {
            // So the figures of all tasks add up to those of the container.
            self.before = std::mem::replace(&mut *lock(&deputy.accounted), after);
            misses = after.round_trips.saturating_sub(self.before.round_trips);
        }
        let mut remarks = deputy.servers.take_remarks(ending.exit.cpu());
        remarks.extend(
            std::mem::take(&mut lock(&deputy.state).streams.has_unpassed)
                .then(|| UNPASSED.to_owned()),
        );
        let has_full_cache = std::mem::take(&mut lock(&deputy.state).container.has_full_cache);
        if has_full_cache {
            remarks.push(format!(
                "the disk with the cache of {host} is full, so files are sent again and again: make room there"
            ));
        }
        Some(Outcome {
            remarks,
            has_full_cache,
            exit: ending.exit,
            problems,
            hints,
            waited: ending.waited,
            misses,
            locked: ending.locked,
            busy: ending.busy,
            draining,
            sent_bytes: after.sent_bytes.saturating_sub(self.before.sent_bytes),
            received_bytes: after
                .received_bytes
                .saturating_sub(self.before.received_bytes),
            deputy_locked: after.locked.saturating_sub(self.before.locked),
            deputy_cpu: after.cpu.saturating_sub(self.before.cpu),
        })
    }

    fn report_loss(&mut self) -> Reply {
        let (deputy, host) = (self.deputy, &self.deputy.setup.host);
        let lost = lock(&deputy.state).link.lost.clone();
        let Some(why) = lost else {
            let line = format!(
                "other jobs wait for {host}: this job is killed when that is back, and its changes arrive then"
            );
            return Reply::Lost(vec![line]);
        };
        if self.work == Work::Keeper {
            return Reply::Lost(vec![format!(
                "{host} is lost ({why}): its tasks start again here"
            )]);
        }
        self.streams.iter().for_each(|stream| _ = stream.finish());
        let mut mirror = lock(&deputy.mirror);
        mirror.drop_locks();
        let unfinished = mirror.unfinished();
        drop(mirror);
        let mut state = lock(&deputy.state);
        let mut lines = vec![match state.container.has_ended {
            true => format!("the job has been killed: its container on {host} was ended"),
            false => format!(
                "the job has ended with its container on {host} ({why}): its latest changes of files may be missing here"
            ),
        }];
        lines.extend(
            state
                .jobs
                .by_id
                .remove(&self.id)
                .into_iter()
                .flat_map(|job| job.problems),
        );
        lines.extend(untold::incomplete(&unfinished));
        let (named, count) = &state.log.unsent;
        let more = count.saturating_sub(named.len() as u64);
        let missing = named.iter().filter(|(seq, _)| *seq > state.log.applied);
        let missing = missing.map(|(_, path)| Path::new(path));
        let missing =
            Vec::from_iter(missing.filter(|path| !unfinished.iter().any(|it| it == path)));
        lines.extend(
            missing
                .iter()
                .map(|path| format!("{} lacks what the job has written", path.display())),
        );
        lines.extend((more > 0 && !missing.is_empty()).then(|| format!("so do {more} more files")));
        lines.extend((!state.container.has_ended).then(|| {
            format!(
                "if the host still has them, {}",
                deputy.setup.how_to_fetch()
            )
        }));
        Reply::Lost(lines)
    }
}
