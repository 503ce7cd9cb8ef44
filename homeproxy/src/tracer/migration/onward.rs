//! Migration from one host to another, through home but without running there.
//!
//! 1. The process is recalled as if it came home, and its image arrives.
//! 2. The deputy stays, with all that it has at home, and belongs to the other host from now on:
//!    messages of the first one are refused. The first body stays stopped.
//! 3. The other host is notified of the signals that are pending in the image, and fetches it. Signals that arrive
//!    meanwhile are deferred.
//! 4. When the process runs there, the first body ends, or sends the pages that follow the image through home. If the other
//!    host cannot run the process, that resumes at home; and if home cannot either, the first body resumes.

use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use image::Image;
use image::process_state::memory_locks::Right;
use image::process_state::resend_signals::resend;
use image::process_state::rlimits;
use image::schema::PendingSignal;
use protocol::messages::control::{BodyId, ToHost};
use reasons::Reason;
use sys::thread::{RankedGuard, lock};
use sys::window::Mailbox;

use crate::accounting::fact::Fact;
use crate::hosts::Host;
use crate::inbox::Returned;
use crate::process::captured::{Captured, Contents};
use crate::process::deputy::{Deputy, DeputyThread, returning};
use crate::process::former_body::FormerBody;
use crate::process::parts::{Handover, Parts};
use crate::tracer::table::Phase;
use crate::tracer::tracee::Signals;
use crate::tracer::{Event, Result, Tracer};

impl Tracer {
    /// Makes the deputy of a process, whose image is here, that of host `to`.
    pub(in crate::tracer) fn migrate_onward(
        &mut self,
        returned: Returned,
        to: &Arc<Host>,
        threads: &[Arc<DeputyThread>],
        mut mailboxes: Vec<RankedGuard<'_, Mailbox>>,
    ) {
        let pid = returned.pid;
        let pidfd = match Self::may_migrate_onward(&returned, to, threads) {
            Ok(pidfd) => pidfd,
            Err(reason) => return self.refuse(returned, reason),
        };
        let held = returned.deputy.waiting().set();
        let mut asked = returning(threads, &mut mailboxes);
        let answers = asked
            .is_restricted()
            .and_then(|is_restricted| Ok((is_restricted, asked.take_signals(!held)?)));
        let (is_restricted, came) = match answers {
            Ok(answers) => answers,
            Err(error) => return self.refuse_for(returned, &error),
        };
        let tids = Vec::from_iter(threads.iter().map(|thread| thread.tid));
        for thread in threads {
            // Wakes a lane that waits for its mailbox.
            thread.is_over.store(true, Ordering::SeqCst);
        }
        drop(mailboxes);
        let Returned {
            deputy: old,
            mut image,
            pages,
            answer,
            ..
        } = returned;
        old.parts.close();
        self.job.delegations.end_credit(pid);
        let departure = self.job.next_placement();
        (image.departure, image.placement) = (departure, departure);
        image.held = held;
        // Its host may have had lower ones. An error: it has ended, which is seen next.
        if let (Ok(limits), Ok(right)) = (rlimits::of(pid), Right::of_process(pid)) {
            (image.limits, image.lock_right) = (limits, right);
        }
        self.tell(Event::Left {
            deputy: Arc::clone(&old),
            spent: image.spent,
        });
        self.job.ledger.record(
            pid,
            Fact::Computed {
                node: old.host.node,
                used: image.spent,
            },
        );
        let of_threads = image.threads.iter().map(|of| (of.tid, of.spent));
        let former = FormerBody {
            deputy: Arc::clone(&old),
            answer,
            signals: came.clone(),
            spent: (image.spent, of_threads.collect()),
        };
        self.job.accounts.passes_on(&mut image);
        // They came later than those of the image.
        image.pending.extend(came);
        let signals = self.tell_pending(to, &mut image);
        let why = "it migrates to another host";
        let recall = self.processes.end_recall(pid, Phase::Away, why);
        let (offer, since, stops) = match recall {
            Some(recall) => (recall.offer, recall.asked, recall.stops),
            None => (None, None, Vec::new()),
        };
        let offer = offer.filter(|_| !image.later.is_empty());
        self.job.announce_move(pid, to.node, None);
        self.job.ledger.record(
            pid,
            Fact::Departs {
                node: to.node,
                page_bytes: image.page_bytes() + image.later_bytes(),
                since: since.unwrap_or_else(Instant::now),
            },
        );
        let places = lock(&old.places).clone();
        let shares_descriptors = self.shares_descriptors(pid);
        let body = BodyId {
            pid,
            number: departure,
        };
        let kept = old.kept().passed_on(departure, offer);
        let deputy = Arc::new(Deputy {
            signals: signals.into(),
            image: Mutex::new(Some(Arc::new(Captured {
                image,
                contents: Contents::Bytes(pages),
            }))),
            parts: old
                .parts
                .hand_over(Handover::Move, Parts::default().with(kept)),
            is_withheld: true.into(),
            clock: old.clock.passed_on(),
            shares_descriptors,
            delegable: self.delegable(pid, &tids, is_restricted),

            ..Deputy::new(body, to, pidfd, places, &self.job.write_errors)
        });
        match old.is_at(to) {
            // One host has one body for a pid.
            true => former.end(),
            false => deputy.fallback().keep(former),
        }
        self.pass_threads(threads, &old, &deputy);
        to.tell(&ToHost::Place { body });
        // ESRCH: killed meanwhile.
        let _ = resend(pid, &stops);
    }

    /// Makes the `threads` of deputy `old` those of `new`, which is on another host.
    fn pass_threads(&mut self, threads: &[Arc<DeputyThread>], old: &Deputy, new: &Arc<Deputy>) {
        for thread in threads {
            let passed = Arc::new(thread.passed_to(new));
            self.job.deputies.insert(&passed);
            if let Some(tracee) = self.tracees.get_mut(&passed.tid) {
                tracee.thread = Some(passed);
                tracee.interrupt = None;
                tracee.signals = Signals::Leave;
            }
        }
        if let Some(process) = self.processes.get_mut(new.pid) {
            process.left = Some(old.host.number);
        }
    }

    /// Resumes the former body of a process that neither the host of `failed` nor home could restore, because of `reason`.
    /// `early`: the signals that only that host has got. Returns `None` if there is no such body any more.
    pub(super) fn resume_former_body(
        &mut self,
        failed: &Deputy,
        threads: &[Arc<DeputyThread>],
        early: Vec<PendingSignal>,
        reason: &Reason,
    ) -> Option<()> {
        let (pid, pidfd) = (failed.pid, failed.pidfd.try_clone().ok()?);
        let former = failed.fallback().take()?;
        let (old, host) = (&former.deputy, &former.deputy.host);
        if host.is_lost() {
            return None;
        }
        for thread in threads {
            thread.is_over.store(true, Ordering::SeqCst);
        }
        failed.parts.close();
        let (kept, places) = (
            failed.kept().passed_on(0, None),
            lock(&failed.places).clone(),
        );
        let deputy = Arc::new(Deputy {
            parts: failed
                .parts
                .hand_over(Handover::Move, Parts::default().with(kept)),
            first_body: old.first_body,
            clock: old.clock.inherited(),
            has_begun: true.into(),
            is_withheld: true.into(),
            shares_descriptors: old.shares_descriptors,
            delegable: old.delegable,
            ..Deputy::new(old.body, host, pidfd, places, &self.job.write_errors)
        });
        self.pass_threads(threads, failed, &deputy);
        for thread in threads {
            if let Some(tracee) = self.tracees.get_mut(&thread.tid) {
                tracee.own_mask = Some(deputy.waiting().set());
            }
        }
        for PendingSignal { tid, info } in former.signals.into_iter().chain(early) {
            let signal = |seq| ToHost::Signal {
                pid,
                tid,
                seq,
                info,
            };
            self.job.deputies.tell_signal(&deputy, signal);
        }
        // The body still has the write credit that has ended here, and goes on counting its CPU time.
        self.job.delegations.revoke_credit();
        self.job.accounts.takes_back(pid, &former.spent);
        let (node, since) = (host.node, Instant::now());
        self.job.announce_move(pid, node, None);
        self.job.ledger.record(
            pid,
            Fact::Departs {
                node,
                page_bytes: 0,
                since,
            },
        );
        self.stay_on_host(pid, reason);
        // Fails if its lane is gone, and the body with it.
        let _ = former.answer.send(Err(reason.clone()));
        Some(())
    }

    /// Notifies a host of the signals that are pending in an image, before it fetches that. Returns
    /// the number of the last one.
    pub(in crate::tracer) fn tell_pending(&mut self, to: &Host, image: &mut Image) -> u64 {
        let mut last = 0;
        for waiting in &mut image.pending {
            if let Some(kept) = self.take_kept_details(image.pid, &waiting.info) {
                waiting.info = kept;
            }
            let mut info = waiting.info;
            self.job.accounts.add_to_details(&mut info);
            last = self
                .job
                .deputies
                .tell_host_of_signal(to, |seq| ToHost::Signal {
                    pid: image.pid,
                    tid: waiting.tid,
                    seq,
                    info,
                });
        }
        last
    }

    /// Checks whether the deputy can become that of another host. Returns a handle of the process
    /// for it.
    fn may_migrate_onward(
        returned: &Returned,
        to: &Host,
        threads: &[Arc<DeputyThread>],
    ) -> Result<OwnedFd, Reason> {
        to.check()?;
        let busy = |thread: &Arc<DeputyThread>| thread.is_in_call();
        if threads.iter().any(busy) {
            return Err(Reason::InCall);
        }
        let pidfd = returned.deputy.pidfd.try_clone();
        pidfd.map_err(|error| Reason::FailedForNow(error.to_string()))
    }
}
