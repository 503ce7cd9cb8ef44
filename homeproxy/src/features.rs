//! The features of the tracer, and which of them answers which question of its core. Only here do features meet each other.

use std::sync::Arc;

use crate::checkpoint::{Checkpoints, Restarted, Saver};
use crate::inbox::{Request, Returned};
use crate::job::Job;
use crate::outages::Interrupts;
use crate::placement::{Placement, Shuffle};
use crate::recovery::{Evacuations, Losses, Snapshots, last_writes};
use crate::shared_memory::{Attachers, Trials};
use crate::tracer::{Core, Feature, Notice, Question, WantedPages};

/// All features of one job.
pub(crate) struct Features {
    job: Arc<Job>,
    placement: Placement,
    attachers: Attachers,
    trials: Trials,
    checkpoints: Checkpoints,
    evacuations: Evacuations,
    losses: Losses,
    interrupts: Interrupts,
    snapshots: Snapshots,
    shuffle: Shuffle,
}

impl Features {
    /// `restart`: the checkpoint that the command is to become.
    pub(crate) fn new(
        job: &Arc<Job>,
        core: &mut Core,
        saver: &Arc<Saver>,
        restart: Option<Restarted>,
    ) -> Features {
        Features {
            job: Arc::clone(job),
            placement: Placement::new(job),
            attachers: Attachers::new(&job.mapped.shared),
            trials: Trials::new(&job.mapped.shared, &job.templates),
            checkpoints: Checkpoints::new(job, core, saver, restart),
            evacuations: Evacuations::new(&job.mapped.shared.coherence, &job.hosts),
            losses: Losses::new(job),
            interrupts: Interrupts::new(&job.narrator),
            snapshots: Snapshots::new(job),
            shuffle: Shuffle::new(job),
        }
    }

    /// Every feature. The pattern has no `..`, so a new one cannot be left out.
    fn all(&mut self) -> [&mut dyn Feature; 9] {
        let Features {
            job: _,
            placement,
            attachers,
            trials,
            checkpoints,
            evacuations,
            losses,
            interrupts,
            snapshots,
            shuffle,
        } = self;
        [
            placement,
            attachers,
            trials,
            checkpoints,
            evacuations,
            losses,
            interrupts,
            snapshots,
            shuffle,
        ]
    }

    pub(crate) fn handle(&mut self, core: &mut Core, notice: Notice) {
        match notice {
            Notice::Event(event) => self
                .all()
                .into_iter()
                .for_each(|one| one.hear(core, &event)),
            Notice::Gone(gone) => self.all().into_iter().for_each(|one| one.forget(gone)),
            Notice::Question(question) => self.answer(core, question),
            Notice::Idle => {
                self.losses
                    .admit(core, |pids| self.placement.admit_lost(pids));
                if let Some(next) = self
                    .all()
                    .into_iter()
                    .filter_map(|one| one.poll(core))
                    .min()
                {
                    core.wake_at(next);
                }
            }
        }
    }

    /// The command is about to begin.
    pub(crate) fn begin(&self) {
        self.placement.begin();
    }

    /// The job is over.
    pub(crate) fn finish(self) {
        self.placement.finish();
    }

    fn answer(&mut self, core: &mut Core, question: Question) {
        match question {
            Question::Program(program) => match self.checkpoints.take_restart() {
                Some(restart) => {
                    // The slots have to know the first process before it forks the others.
                    self.placement.note_restart(&program);
                    let pids = self.checkpoints.restart(core, program, restart);
                    self.placement.send_to_job_node(core, &pids);
                }
                None => {
                    if !self.job.setup.quiet
                        && let Some(file) = &program.new.file
                    {
                        let pid = program.pid();
                        let status = || {
                            self.job
                                .accounts
                                .hide_filter(pid, sys::proc_text::status(pid))
                        };
                        crate::setuid::explain(pid, file, status);
                    }
                    self.placement.place(core, program);
                }
            },
            Question::Pages(deputy) => {
                let pages = match deputy.intake() {
                    Some(_) => WantedPages::All,
                    None => self.snapshots.wanted_pages(&deputy),
                };
                core.ask_for_image(deputy.pid, pages);
            }
            Question::Sharer { pid, with } => {
                if !self.checkpoints.recall_along(core, pid, &with) {
                    core.recall_along(pid, with.pid);
                }
            }
            Question::Images(all) => _ = self.pass_images(core, all),
            Question::Attached(thread, attached) => self.attachers.admit(core, thread, &attached),
            Question::Call { pid, thread } => self.losses.check_call(core, pid, thread),
            Question::ThreadEnded(thread) => self.snapshots.end_thread(core, &thread),
            Question::BodyEnded(deputy, end) => self.losses.body_ended(core, &deputy, end),
            Question::LastWrites(deputy) => last_writes::finish(&self.job.inbox, deputy),
            Question::Report(status) => self.job.report(status, self.placement.idle_time()),
            Question::Request(request) => self.serve(core, request),
        }
    }

    /// Passes the images of a group from one feature to the next, until one keeps them.
    fn pass_images(&mut self, core: &mut Core, all: Vec<Returned>) -> Option<()> {
        let all = self.checkpoints.claim_images(core, all)?;
        let mut round = self.snapshots.store(core, all);
        if round.is_only_snapshot() {
            round.images = self
                .checkpoints
                .claim_snapshots(core, round.images, round.is_stored)?;
        }
        self.snapshots.finish(core, round);
        Some(())
    }

    fn serve(&mut self, core: &mut Core, request: Request) {
        match request {
            Request::Offers(offered) => self.placement.offered(*offered),
            // These fail if the tool is gone.
            Request::Best { pid, done } => {
                _ = self.placement.best(core, pid).map(|it| done.send(it))
            }
            Request::Explain { pid, done } => {
                _ = self.placement.explain(core, pid).map(|it| done.send(it))
            }
            Request::HostSilent {
                host,
                unheard,
                stake,
            } => self.interrupts.check(core, &host, unheard, stake),
            Request::NodeBack { node } => self.placement.regain_node(node),
            Request::Tokens => self.placement.distribute_tokens(),
            Request::Prepared { node, executable } => self.placement.prepared(node, executable),
            Request::KeeperEnded { node } => self.placement.lose_container(node),
            Request::TaskEnded { pid, end, done } => {
                self.placement.end_task(pid, &end);
                drop(done);
            }
            Request::MovesPrepared {
                batch,
                pids,
                answer,
            } => self.placement.moves_prepared(batch, &pids, answer),
            Request::Replacement { host } => self.placement.replace_node(&host),
            Request::SplitPool { worker, done } => self.placement.split_pool(core, worker, &done),
            Request::Snapshot { tid, request } => self.snapshots.take_for_call(core, tid, request),
            Request::PagesStaged => self.snapshots.settle_stages(core),
            Request::Save {
                pid,
                file,
                done,
                kill,
            } => self.checkpoints.begin(core, pid, file, done, kill),
            Request::List { done } => {
                let mut all = core.list();
                self.placement.describe(&mut all);
                self.trials.describe(&mut all);
                // Fails if the tool is gone.
                let _ = done.send(all);
            }
        }
    }
}
