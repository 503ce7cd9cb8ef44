//! The frames of a thread's lane, and all requests on it but plain system calls.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use image::process_state::clocks::DRIFT_MAX;
use image::process_state::mapped_files::Mappable;
use protocol::messages::calls::{FORKS_AT_HOME, GONE, MapRequest, VFORKS_AT_HOME};
use protocol::messages::control;
use protocol::messages::fixed::Number;
use protocol::{Fixed, Frame, Kind};
use reasons::Reason;
use sys::thread::lock;
use syscalls::wire::{LONG_WIRE_BYTES_MAX, WireCall};
use vfs::messages::Ask;

use crate::accounting::fact::Fact;
use crate::delegated_calls::asks;
use crate::delegated_calls::replay;
use crate::files::parts;
use crate::forwarding::child_mailboxes::free_mailbox;
use crate::forwarding::end::End;
use crate::forwarding::image_receiver::{Come, Coming};
use crate::forwarding::image_sender;
use crate::forwarding::mappings;
use crate::forwarding::request_ids::Belongs;
use crate::inbox::{Order, Returned};
use crate::lock_order::BIRTHS;
use crate::process::deputy::DeputyThread;
use crate::process::guest_clock;
use crate::process::parts::{AtHome, Fate, Part};
use crate::recovery::snapshot::Stored;

use super::{Server, bind, bound_thread, result_header};

/// Whether a process was asked to make a vfork at home.
#[derive(Default)]
struct VforksAtHome(AtomicBool);

impl Part for VforksAtHome {
    const FORK: Fate<Self> = Fate::Reset;
    const EXECVE: Fate<Self> = Fate::Reset;
    const MOVE: Fate<Self> = Fate::Reset;
    const HOME: AtHome<Self> = AtHome::Dropped;
}

impl Server<'_> {
    /// Handles one frame.
    pub(super) fn serve(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        self.follow_body();
        let belongs = self.requests.classify(frame.kind, frame.request);
        if belongs.map_err(End::Malformed)? == Belongs::New {
            if let Some(thread) = &self.thread {
                self.counter
                    .request(frame.kind, thread.deputy.traffic(), || self.sender.stream());
            }
            self.parts.clear();
            self.coming = Coming::default();
        }
        match frame.kind {
            Kind::Bind => return self.bind(frame),
            Kind::Part => return self.part(frame),
            Kind::Clocks => return self.clocks(frame),
            Kind::Objects => return self.after_changes(frame),
            Kind::Waited => return self.waited(frame),
            Kind::After => return self.after_log(frame),
            Kind::Ask => {
                self.ask = Some(control::decode(frame.payload)?);
                return Ok(());
            }
            _ => {}
        }
        self.thread
            .take_if(|thread| thread.is_over.load(Ordering::SeqCst));
        let may_act =
            |thread: &Arc<DeputyThread>| !thread.deputy.has_lost_store.load(Ordering::SeqCst);
        let Some(thread) = self.thread.clone().filter(may_act) else {
            self.parts = Vec::new();
            // The thread has ended while this frame was in transit.
            return self.answer(frame, GONE, None);
        };
        if matches!(frame.kind, Kind::Call | Kind::Exec | Kind::Fork) {
            thread.deputy.calls.fetch_add(1, Ordering::Relaxed);
            self.job.calls.fetch_add(1, Ordering::Relaxed);
        }
        self.meter.begin(frame, thread.tid);
        let served = match frame.kind {
            Kind::Call | Kind::Exec => self.call(frame, &thread),
            Kind::Fork => self.fork(frame, &thread),
            Kind::FetchImage => self.image(frame, &thread),
            Kind::DescribeFile => self.describe(frame, &thread),
            Kind::FetchFile => self.file(frame, &thread),
            Kind::Return => self.come_home(frame, &thread),
            _ => Err(End::Malformed("a frame that home does not take")),
        };
        self.drop_memory_if_due(&thread);
        served
    }

    /// Keeps the lane bound to a body that has resumed after a failed move, and has another deputy for that.
    fn follow_body(&mut self) {
        if let Some(old) = &self.thread
            && old.is_over.load(Ordering::SeqCst)
            && let Some(new) = self.job.deputies.thread_at(self.host, old.tid)
            && new.deputy.body == old.deputy.body
            && !new.is_over.load(Ordering::SeqCst)
        {
            self.job.signal_watch.watch(&new, &mut new.own_mailbox());
            self.thread = Some(new);
        }
    }

    /// Binds the lane to another thread.
    fn bind(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        let tid = bound_thread(frame);
        self.thread = bind(self.job, self.host, tid);
        Ok(())
    }

    /// Keeps a part of a request that is longer than a frame.
    fn part(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        if self.parts.len() + frame.payload.len() > LONG_WIRE_BYTES_MAX {
            return Err(End::Malformed("a request that is too long"));
        }
        self.parts.extend_from_slice(frame.payload);
        Ok(())
    }

    /// Records how long the lane's thread has waited.
    fn waited(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        let waited = control::decode(frame.payload)?;
        let tid = self.thread.as_ref().map(|thread| thread.tid);
        self.meter.waited(waited, tid);
        Ok(())
    }

    /// Sends what the clocks show at home.
    fn clocks(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        // The request is also the barrier behind deferred writes, which may have made a pipe ready.
        self.put_after_recalls()?;
        let out = self.sender.begin();
        out.extend_from_slice(&guest_clock::for_guests(self.host.is_near()).to_bytes());
        Ok(self.sender.send(Kind::Clocks, frame.request)?)
    }

    /// Waits until home has put in place what guests have written in shared files before.
    fn after_changes(&self, frame: &Frame<'_>) -> Result<(), End> {
        let count = Number::decode(frame.payload)?.get();
        while !self.host.objects.heard.wait(count) && !self.host.is_lost() {}
        Ok(())
    }

    /// Waits until the host's log has been applied up to the frame's number, and has the deputy catch up with it.
    fn after_log(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        if !self.host.outbox.await_applied(frame.request) {
            return Err(protocol::LaneError::Closed.into());
        }
        if let Some(thread) = &self.thread {
            let since = Instant::now();
            replay::catch_up(self.job, thread);
            self.meter.held_up(since);
            self.drop_memory_if_due(thread);
        }
        Ok(())
    }

    /// Call this after releasing the mailbox: the thread that schedules the drop skips busy threads, so this one has to do it.
    fn drop_memory_if_due(&self, thread: &Arc<DeputyThread>) {
        if thread.deputy.kept().is_due() {
            self.job.memory.drop_by(thread);
            self.job.mapped.shared.recheck_reach();
        }
    }

    /// Sends a result without data.
    pub(super) fn answer(
        &mut self,
        frame: &Frame<'_>,
        result: i64,
        thread: Option<&DeputyThread>,
    ) -> Result<(), End> {
        self.meter.executed();
        self.put_after_recalls()?;
        result_header(self.job, thread, result).encode(self.sender.begin());
        Ok(self.sender.send(Kind::Result, frame.request)?)
    }

    /// Decides that a guest makes its vfork at home. The child of a debugger asks to be traced, and
    /// cannot migrate home alone, since it shares the debugger's memory. Returns `true` once for
    /// each process: it may not be able to migrate.
    fn claim_vfork_at_home(&self, thread: &DeputyThread) -> bool {
        let deputy = &thread.deputy;
        let known = &self.job.debuggers;
        let VforksAtHome(was_told) = deputy.parts.get();
        !was_told.swap(true, Ordering::SeqCst) && known.can_trace(deputy.pid)
    }

    /// A call of the clone family. The child must have a mailbox before it is born.
    fn fork(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        let (call, ask) = (WireCall::parse(frame.payload)?, self.ask.take());
        recorder::call(thread.tid, call.nr, recorder::Call::Begins);
        let is_thread = call.args[0] & libc::CLONE_THREAD as u64 != 0;
        // clone has no sixth argument: the host uses it to mark a vfork.
        if call.args[5] != 0 && self.claim_vfork_at_home(thread) {
            return self.answer(frame, VFORKS_AT_HOME, Some(thread));
        }
        thread.begins();
        let mut mailbox = thread.own_mailbox();
        // A recovery ends the threads that its snapshot lacks.
        let is_admitted = match is_thread {
            true => !thread.deputy.recovery().is_frozen(),
            false => thread.deputy.recovery().expose("it has forked on its host"),
        };
        if thread.is_over.load(Ordering::SeqCst) || !is_admitted {
            return self.answer(frame, GONE, None);
        }
        let room = self.job.deputies.check_room(1).ok();
        let Some(newborn) = room.and_then(|()| free_mailbox(thread, &mut mailbox)) else {
            drop(mailbox);
            return self.answer(frame, FORKS_AT_HOME, Some(thread));
        };
        thread.newborn_is_thread.store(is_thread, Ordering::SeqCst);
        *lock(&thread.newborn) = Some(newborn);
        let births = (BIRTHS.enter(), thread.deputy.births.read());
        thread.is_forking.store(true, Ordering::SeqCst);
        let result = self.execute(&call, thread, &mut mailbox, frame.request);
        thread.is_forking.store(false, Ordering::SeqCst);
        drop(births);
        *lock(&thread.newborn) = None;
        self.answer_call(frame, thread, (&call, ask), result, mailbox)
    }

    /// Sends the image of a process that has just executed a program, then its pages.
    pub(super) fn image(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        self.job
            .signal_watch
            .watch(thread, &mut thread.own_mailbox());
        let Some(captured) = lock(&thread.deputy.image).clone() else {
            return self.answer(frame, GONE, Some(thread));
        };
        let (job, deputy) = (self.job, &thread.deputy);
        if job.takes_snapshots_on(self.host) && captured.image.departure != 0 {
            crate::recovery::keep_snapshot(&job.narrator, deputy, Stored::of_departure(&captured));
        }
        let ask = Ask {
            view: true,
            descriptors: true,
            ..Ask::default()
        };
        let mut granted = asks::grant(job, thread, &ask, 0);
        let (has_moved, pid) = (captured.image.departure != 0, deputy.pid);
        let begins =
            job.setup.path_cache && granted.view.as_ref().is_some_and(|view| view.ids.is_some());
        let program = begins
            .then(|| {
                job.history
                    .begin(&job.delegations, self.host, pid, has_moved)
            })
            .flatten();
        granted.seen = self.host.outbox.last();
        self.grant(&granted)?;
        self.put_after_recalls()?;
        let ships = |bytes| job.ledger.record(deputy.pid, Fact::Shipped { bytes });
        let sender = &mut self.sender;
        image_sender::send_image(job, program, ships, deputy, &captured, frame, sender)?;
        Ok(())
    }

    /// Receives a part of the image of a process that migrates home. After the last part the tracer
    /// takes over; the answer contains the reason if the process cannot resume here.
    fn come_home(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        self.coming.divert(|| thread.deputy.intake());
        let come = self.coming.add(frame.payload).map_err(End::Malformed)?;
        let Some(Come { image, pages, seen }) = come else {
            return Ok(());
        };
        self.requests.finish();
        // The process's clocks must not go back. Mostly those at home are ahead already.
        thread.deputy.clock.note_captured(seen);
        let behind = thread.deputy.clock.pause();
        if behind <= DRIFT_MAX {
            std::thread::sleep(behind);
        }
        let (answer, decision) = mpsc::channel();
        let pid = thread.deputy.pid;
        self.job.inbox.order(Order::Return(Box::new(Returned {
            recall: image.placement,
            pid,
            deputy: Arc::clone(&thread.deputy),
            image,
            pages,
            stored: None,
            patches: Vec::new(),
            since: Instant::now(),
            answer,
        })));
        // The tracer ends with the job.
        let decision = decision.recv().unwrap_or(Err(Reason::Ended));
        if decision.is_err() {
            self.follow_body();
            self.put_after_recalls()?;
        }
        control::encode(&decision, self.sender.begin())?;
        Ok(self.sender.send(Kind::Returned, frame.request)?)
    }

    /// Describes the file behind a descriptor that the guest maps, or the System V segment that it
    /// attaches. The answer is what to do, or an errno.
    fn describe(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        let described = mappings::describe(self.job, thread, MapRequest::decode(frame.payload)?);
        if matches!(described, Ok(Mappable::Shared { .. })) {
            // If it is too late, no host receives the answer.
            let recovery = thread.deputy.recovery();
            match self.job.takes_snapshots_on(self.host) {
                true => recovery.share_memory(),
                false => _ = recovery.expose("it has mapped a shared file"),
            }
        }
        self.put_after_changes()?;
        control::encode(&described, self.sender.begin())?;
        Ok(self.sender.send(Kind::FileDescribed, frame.request)?)
    }

    /// Sends a part of a file that was described before.
    fn file(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        let find = |digest: &_| self.job.mapped.by_digest(thread.deputy.pid, digest);
        Ok(parts::send(
            frame,
            &self.job.copies,
            find,
            &mut self.sender,
        )?)
    }
}
