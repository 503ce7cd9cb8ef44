//! The host's messages on the control lane. The host may be hostile, so each one is bounded and checked.

use std::sync::Arc;
use std::time::Instant;

use confine::hints::Denial;
use protocol::Receiver;
use sys::thread::lock;

use super::mirror::Mirror;
use super::parts::Deputy;
use super::state::jobs::Job;
use super::{answers, fifos, network};
use crate::shared::clock;
use crate::shared::requests::Started;
use crate::shared::wire::{self, Flow, Question, StreamId, Ticket, ToHome, ToHost};

/// Most bytes that wait for the link before the host is listened to again.
const QUEUED_BYTES_MAX: usize = 64 << 20;

impl Deputy {
    /// Serves the control lane. Returns why it has ended.
    pub(super) fn listen(self: &Arc<Self>, mut receiver: Receiver) -> String {
        loop {
            if !receiver.is_ready() {
                answers::pause(self);
                while answers::prefetch(self) && !receiver.is_ready() {}
            }
            self.host.drain_to(QUEUED_BYTES_MAX);
            let heard = wire::receive(&mut receiver).map_err(|error| error.to_string());
            lock(&self.state).link.heard = Some(Instant::now());
            if let Err(why) = heard.and_then(|messages| {
                messages
                    .into_iter()
                    .try_for_each(|message| self.hear(message))
            }) {
                return why;
            }
        }
    }

    fn hear(self: &Arc<Self>, message: ToHome) -> Result<(), String> {
        match &message {
            ToHome::Request(_) => lock(&self.state).link.note_wait(None),
            ToHome::Fetch {
                node,
                index,
                is_awaited: true,
                ..
            } => lock(&self.state).link.note_wait(Some((*node, *index))),
            _ => {}
        }
        match message {
            ToHome::Ready {
                now,
                cores,
                pid,
                processor,
            } => {
                let ahead = now.nanos_after(clock::now());
                if ahead > clock::DIFFERENCE_MAX.as_nanos() as i128 {
                    return Err(clock::complaint(ahead as f64 / 1e9));
                }
                let features = node::resources::baseline::features::<String>;
                let exceeds_home =
                    features(&processor).0 & !features(&sys::processor::features()).0 != 0;
                self.change(|state| {
                    state.container.runtime = pid;
                    state.container.ready = Some(Started {
                        host: self.setup.host.clone(),
                        how_to_fetch: self.setup.how_to_fetch(),
                        cores,
                        exceeds_home,
                        ends_at_logout: state.container.ends_at_logout,
                        ..Started::default()
                    })
                });
            }
            ToHome::Request(request) => answers::answer(self, request)?,
            ToHome::Fetch {
                node,
                index,
                is_awaited,
                has,
            } => answers::send_chunk(self, (node, index), is_awaited, has),
            ToHome::Used(used) => lock(&self.mirror).note_used(&used),
            ToHome::Open(open) => self.with_mirror(|mirror| mirror.hold(&open)),
            ToHome::Stream(id, flow) => self.pass_on(id, flow)?,
            ToHome::Ask(ticket, question) => self.answer(ticket, question),
            ToHome::Network(notice) => network::traffic::hear(self, notice),
            ToHome::Ended(id, ending) => self.change(|state| {
                _ = state
                    .jobs
                    .by_id
                    .get_mut(&id)
                    .map(|job| job.ending.get_or_insert(ending.map(|it| *it)))
            }),
            ToHome::Idle { jobs, after } => self.change(|state| state.jobs.idle = (jobs, after)),
            ToHome::IsStopped(id, is_stopped) => {
                _ = lock(&self.state)
                    .jobs
                    .by_id
                    .get_mut(&id)
                    .map(|job| job.is_stopped = Some((is_stopped, Instant::now())))
            }
            ToHome::Closing => self.change(|state| state.container.is_closing = true),
            ToHome::Drained => self.change(|state| state.container.has_ended = true),
            ToHome::Progress(progress) => lock(&self.state).container.progress = progress,
            ToHome::Processes(processes) => {
                (processes.iter()).for_each(|it| _ = self.shadows.cast((it.pid, it.began), None));
                self.change(|state| {
                    (state.container.processes, state.container.listings) =
                        (processes, state.container.listings + 1)
                })
            }
            ToHome::Shadow(processes) => {
                let ids = (processes.iter())
                    .map(|it| self.shadows.cast((it.pid, it.began), Some(&it.name)));
                self.host.send(&ToHost::Shadows(ids.collect()))
            }
            ToHome::Exited(pids, after) => {
                let applied = lock(&self.state).log.applied;
                self.shadows.note_exits(&pids, after, applied)
            }
            ToHome::Unsent(mut named, count) => {
                named.truncate(crate::shared::untold::NAMED_MAX);
                lock(&self.state).log.unsent = (named, count);
            }
            ToHome::Saved {
                mut summaries,
                failure,
            } => self.change(|state| {
                let host = &self.setup.host;
                let line = |why| {
                    format!(
                        "{host} cannot save the changes that are missing here: {why:.200}; \
                         it tries again while the container lasts, so make room there"
                    )
                };
                // Finished jobs wait for this message, and a fetch saves, too.
                let is_saving = |job: &Job| job.is_finished || job.work.is_about_saved();
                let jobs = state.jobs.by_id.iter().filter(|(_, job)| is_saving(job));
                state.jobs.blame(&[(
                    jobs.map(|(id, _)| *id).collect(),
                    Vec::from_iter(failure.map(line)),
                )]);
                summaries.truncate(crate::shared::untold::NAMED_MAX);
                (state.log.saved, state.log.savings) = (summaries, state.log.savings + 1);
            }),
            ToHome::Problems(lines) => {
                let lines = Vec::from_iter(lines.iter().map(|line| format!("{line:.1000}")));
                self.change(|state| state.jobs.add_problems(&lines));
            }
            ToHome::Denied(id) => {
                let mut mirror = lock(&self.mirror);
                let path = mirror.path(id);
                mirror.note_denial(Denial::Write(path));
            }
            ToHome::LeaveFifo(node) => fifos::leave(self, node),
            ToHome::Unpassed => lock(&self.state).streams.has_unpassed = true,
            ToHome::Made(paths) => lock(&self.state).container.made = paths,
            ToHome::CacheIsFull => lock(&self.state).container.has_full_cache = true,
            ToHome::Handover(_) => return Err("it has handed a job over unasked".to_owned()),
            ToHome::Finished(status) => {
                (lock(&self.state).jobs.record.iter()).for_each(|record| record.note_status(status))
            }
            ToHome::Pong => {}
            ToHome::Ping => self.host.send(&ToHost::Pong),
        }
        Ok(())
    }

    fn pass_on(&self, id: StreamId, flow: Flow) -> Result<(), String> {
        let mut state = lock(&self.state);
        if !state.streams.admit(&flow) {
            return Err("it has sent 1 GiB that nobody here reads".to_owned());
        }
        let stream = state.streams.open.get(&id.carrier()).cloned();
        drop(state);
        match stream.is_some_and(|stream| !stream.receive(id, flow)) {
            true => Err("it has sent more output than it may".to_owned()),
            false => Ok(()),
        }
    }

    fn answer(self: &Arc<Self>, ticket: Ticket, question: Question) {
        self.host.drain_to(answers::QUEUED_BYTES_MAX);
        let answer = match question {
            Question::Lock(node, lock) => self
                .between_batches(|mirror| mirror.lock(node, lock))
                .map(|()| None)
                .map_err(Into::into),
            Question::TestLock(node, wanted) => self
                .with_mirror(|mirror| mirror.test_lock(node, wanted))
                .map_err(Into::into),
            Question::LockOutput(id, level) => {
                let stream = lock(&self.state).streams.open.get(&id).cloned();
                let stream = stream.ok_or(rustix::io::Errno::BADF.into());
                let locked = stream.and_then(|stream| stream.lock(level));
                // The last holder's changes come before the answer.
                locked
                    .map(|()| self.with_mirror(Mirror::catch_up_fully))
                    .map(|()| None)
            }
            Question::Lives(pid) => {
                let lives = sys::signal_sets::kill(pid.max(1), 0);
                // The caller is about to look at what a dead process has left.
                self.with_mirror(Mirror::catch_up);
                lives.map(|()| None)
            }
            // The socket serves the container alone.
            Question::Bind(_, binding) if !self.may_use(&binding.at) => Ok(None),
            Question::Listen(twin) if self.setup.confined.is_some() && !self.twins.has(twin) => {
                Ok(None)
            }
            Question::Connect { to, .. } if !self.may_use(&to) => Err(network::deny(self, &to)),
            Question::Bind(twin, binding) => self.twins.bind(twin, &binding).map(|()| None),
            Question::Listen(twin) => self.twins.listen(twin).map(|()| None),
            Question::OpenFifo { node, reads, after } => {
                return fifos::open(self, ticket, (node, reads), after);
            }
            Question::Connect { kind, to, twin } => {
                return network::connect(self, ticket, kind, to, twin);
            }
        };
        self.host
            .send(&ToHost::Answer(ticket, answer.map_err(network::errno)));
    }
}
