//! A guest's system call at home. One thread for each lane executes the calls of one guest thread,
//! through its deputy.
//!
//! The plain path is [`serve`] → [`Server::call`] → [`Server::execute`] → [`run`]: the frame is
//! received, the call is put into the deputy's mailbox, the deputy executes it, and the answer is
//! sent. The data go from the lane's buffer into the mailbox and from there into the lane's other
//! buffer: one copy each way. Features hook into it at these points:
//!
//! | point | features |
//! |---|---|
//! | before the call: [`recalling_calls`], [`program_mask`], [`Server::before`] | processes that it needs at home, the mask for an execve, pending signals, files that home has open |
//! | around it | [`admission`] by the journal of the process's recovery |
//! | behind it, in the same batch: [`run`] | high descriptors, pending signals |
//! | instead of the call: [`getppid::answer`], [`procfs::execute`] | getppid, `/proc/PID` of guests, the CPUs of hosts |
//! | after the call: [`Server::after`] | getppid, `/proc/PID` of guests, CPU time |
//! | before the answer: [`Server::grant`], [`Server::put_after_changes`] | delegations, shared objects |

mod admission;
mod requests;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use image::deputy::GEOMETRY;
use image::process_state::clock_lead;
use protocol::messages::calls::{Binding, NOTES_FILTER, ResultFlags, ResultHeader};
use protocol::messages::calls::{EXECUTED, GONE};
use protocol::messages::fixed::Number;
use protocol::{Fixed, Frame, Kind, LaneError, Receiver, Sender};
use smallvec::{SmallVec, smallvec};
use sys::errno::{ERESTARTNOINTR, ERESTARTSYS, RESTARTS};
use sys::patience::{PERHAPS, Patience};
use sys::thread::RankedGuard;
use sys::window::{Call, Mailbox};
use syscalls::wire::WireCall;
use vfs::messages::{Ask, Granted};

use crate::accounting::lane_meter::LaneMeter;
use crate::delegated_calls::asks;
use crate::delegated_calls::log;
use crate::files::lease_breaks;
use crate::forwarding::end::End;
use crate::forwarding::image_receiver::Coming;
use crate::forwarding::request_ids::Requests;
use crate::forwarding::{
    counted_moves, getppid, high_descriptors, large_calls, program_mask, recalling_calls,
};
use crate::hosts::host::Host;
use crate::inbox::Order;
use crate::job::Job;
use crate::placement::traffic::LaneCounter;
use crate::process::deputy::{DeputyThread, has_returned};
use crate::procfs;
use crate::recovery::Request;
use crate::signals::pending::{self, last_signal, set};

/// Calls that a deputy makes in one go.
type Batch = SmallVec<[Call; 4]>;

/// One lane, bound to one thread of a guest at a time.
struct Server<'a> {
    job: &'a Arc<Job>,
    host: &'a Arc<Host>,
    /// The deputy's thread; `None`: it has ended.
    thread: Option<Arc<DeputyThread>>,
    sender: Sender,
    /// Numbers of the lane's requests.
    requests: Requests,
    /// Counts them for the placement of programs.
    counter: LaneCounter,
    /// Parts of a request that is longer than a frame.
    parts: Vec<u8>,
    /// Arrived parts of a process that migrates home.
    coming: Coming,
    /// The delegations that are to come with the next answer.
    ask: Option<Ask>,
    /// After how many messages about shared objects the next frame follows, as the host knows.
    objects_told: u64,
    /// After which batch of updates it follows.
    updates_told: u64,
    /// Times the requests for the report and the timeline.
    meter: LaneMeter<'a>,
}

/// Serves a lane of `host`, bound to thread `tid`, until it ends.
pub(crate) fn serve(
    job: &Arc<Job>,
    host: &Arc<Host>,
    sender: Sender,
    mut receiver: Receiver,
    tid: i32,
) {
    let mut server = Server {
        job,
        host,
        thread: bind(job, host, tid),
        sender,
        requests: Requests::default(),
        counter: LaneCounter::default(),
        parts: Vec::new(),
        coming: Coming::default(),
        ask: None,
        objects_told: 0,
        updates_told: 0,
        meter: LaneMeter::new(&job.ledger, host.node),
    };
    // A guest that has just got an answer may make the next call at once.
    let mut patience = Patience::new(PERHAPS);
    loop {
        patience.watch(|| receiver.is_ready());
        let served = receiver
            .recv()
            .map_err(End::from)
            .and_then(|frame| server.serve(&frame));
        match served {
            Ok(()) => {}
            Err(End::Lane(LaneError::Closed)) => return,
            Err(End::Lane(error)) => return tracing::debug!("lane ended: {error}"),
            Err(End::Malformed(what)) => return tracing::warn!("connection closed: {what}"),
        }
    }
}

impl Server<'_> {
    /// A system call: any that the table can describe, execve included.
    fn call(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        let mut parts = std::mem::take(&mut self.parts);
        let wire = joined(&mut parts, frame.payload);
        let call = WireCall::parse(wire)?;
        let ask = self.ask.take();
        if ask.is_some_and(|ask| ask.updates) {
            thread.deputy.traffic().add_miss();
        }
        recorder::call(thread.tid, call.nr, recorder::Call::Begins);
        thread.deputy.call_counts().add(call.nr);
        self.meter.call(&call, thread.tid);
        if let Some(result) = getppid::answer(&thread.deputy, &call) {
            return self.answer(frame, result, Some(thread));
        }
        if call.nr == NOTES_FILTER {
            let result = note_filter(thread, &call);
            return self.answer(frame, result, Some(thread));
        }
        if counted_moves::interrupt(self.job, thread, &call, frame.request) {
            let mailbox = thread.own_mailbox();
            return self.answer_call(frame, thread, (&call, None), ERESTARTNOINTR, mailbox);
        }
        thread.begins();
        match recalling_calls::wait(self.job, thread, &call, frame.request) {
            Some(GONE) => return self.answer(frame, GONE, None),
            Some(result) => {
                let mut mailbox = thread.own_mailbox();
                // The answer has the call's buffers as they came.
                if !call.wants_own_mapping() {
                    let base = thread.place.address + mailbox.data_offset();
                    call.place(mailbox.data(), base);
                }
                return self.answer_call(frame, thread, (&call, None), result, mailbox);
            }
            None => {}
        }
        program_mask::set_by(&call, thread.tid, &self.job.inbox);
        let mut request = Request {
            tid: thread.tid,
            call: &call,
            wire,
            may_wait: self.job.takes_snapshots_on(self.host),
            may_hold: self.job.takes_snapshots_on(self.host) && self.job.setup.write_behind,
        };
        let (mut mailbox, admitted) = self.admit(&mut request, thread, frame.request);
        let pending = match admitted {
            Ok(pending) => pending,
            Err(GONE) => return self.answer(frame, GONE, None),
            Err(code) => return self.answer_call(frame, thread, (&call, None), code, mailbox),
        };

        self.before(&call, thread, &mut mailbox);
        let (caller, nr) = ((thread.deputy.pid, thread.tid), i64::from(call.nr));
        let late_error = self.job.write_errors.take(caller, nr, call.args[0] as i32);
        let is_made = late_error.is_none() || nr == libc::SYS_close;
        let result = procfs::execute(&self.job.procfs, thread, &mut mailbox, &call).or_else(|| {
            let result =
                is_made.then(|| self.execute(&call, thread, &mut mailbox, frame.request))?;
            self.after(&call, thread, &mut mailbox, result);
            Some(result)
        });
        let result = late_error.or(result).unwrap_or(GONE);
        if has_returned(result) {
            let deputy = &thread.deputy;
            deputy.recovery().note_seen(deputy.pid, &call, result);
        }
        if let Some(pending) = pending {
            self.record((&request, pending), thread, &mut mailbox, result);
        }

        self.answer_call(frame, thread, (&call, ask), result, mailbox)?;
        if result != EXECUTED {
            return Ok(());
        }
        // The process has a new thread object, window and mailbox.
        self.thread = self.job.deputies.thread_at(self.host, thread.deputy.pid);
        match self.thread.clone() {
            Some(thread) => self.image(frame, &thread),
            None => self.answer(frame, GONE, None),
        }
    }

    /// Puts `call` into the mailbox and has the deputy execute it. Returns its result, or one of the
    /// marks of [`calls`](protocol::messages::calls) if it did not return.
    fn execute(
        &mut self,
        call: &WireCall<'_>,
        thread: &DeputyThread,
        mailbox: &mut Mailbox,
        request: u64,
    ) -> i64 {
        let job = self.job;
        let _pinned = job.mapped.shared.pin_for(call, thread.deputy.pid);
        let _opening = lease_breaks::breaks_leases(call).then(|| job.mapped.shared.opens());
        let run = |mailbox: &mut Mailbox, batch| run(job, thread, mailbox, batch, request);
        let execute = |mailbox: &mut Mailbox| {
            if call.wants_own_mapping() {
                let make = |mailbox: &mut Mailbox, made| run(mailbox, smallvec![made]);
                return large_calls::execute(thread, mailbox, call, make);
            }
            let base = thread.place.address + mailbox.data_offset();
            let args = call.place(mailbox.data(), base);
            clock_lead::shift_timer(thread.tid, call.nr.into(), &call.args, mailbox.data());
            let nr = u64::from(call.nr);
            let mut batch: Batch = smallvec![Call { nr, args }];
            batch.extend(procfs::probe(call, base));
            run(mailbox, batch)
        };
        let result = execute(mailbox);
        job.mapped.shared.hear_visits();
        let lacks_room = log::lacks_room(i32::try_from(result).ok().map(i32::wrapping_neg))
            && i64::from(call.nr) != libc::SYS_close;
        let may_succeed_now = lacks_room && job.delegations.make_room()
            || lease_breaks::was_put_off(call, result)
                && job.lease_breaks.give_way(&thread.interrupt, request);
        if !may_succeed_now {
            return result;
        }
        match thread.interrupt.load(Ordering::SeqCst) == request {
            // Interrupted: the call has not happened, and will where the process resumes.
            true => ERESTARTNOINTR,
            false => execute(mailbox),
        }
    }

    /// Sends a result, with what the call has written.
    fn answer_call(
        &mut self,
        frame: &Frame<'_>,
        thread: &DeputyThread,
        (call, ask): (&WireCall<'_>, Option<Ask>),
        result: i64,
        mut mailbox: RankedGuard<'_, Mailbox>,
    ) -> Result<(), End> {
        recorder::call(thread.tid, call.nr, recorder::Call::Ends(result));
        counted_moves::note_result(self.job, call, result);
        if let Some(ask) = ask.filter(|_| has_returned(result) && !RESTARTS.contains(&result)) {
            let granted = asks::grant(self.job, thread, &ask, result);
            // What is granted may be newer than the deputy's last look for signals.
            procfs::after_signals(&self.job.procfs, thread, &mut mailbox, result);
            self.grant(&granted)?;
        }
        self.meter.executed();
        self.put_after_changes()?;
        let mut header = result_header(self.job, Some(thread), result);
        let is_below_low_water = thread.is_below_low_water.swap(false, Ordering::SeqCst);
        let has_high = high_descriptors::has_high(&thread.deputy);
        let flags = &mut header.flags;
        // After an execve it has other files.
        let is_stale = result != EXECUTED && self.job.mapped.recall_if_stale(thread.deputy.pid);
        flags.set(ResultFlags::STALE_MAPPING, is_stale);
        flags.set(ResultFlags::HIGH_DESCRIPTORS, has_high);
        flags.set(ResultFlags::BELOW_LOW_WATER, is_below_low_water);
        let out = self.sender.begin();
        header.encode(out);
        if !call.wants_own_mapping() {
            call.collect(result, mailbox.data(), out);
        }
        // Unlock the mailbox before replying: the guest may start migrating as soon as it has the
        // result.
        drop(mailbox);
        match result {
            // The image of the new program follows.
            EXECUTED => self.sender.queue(Kind::Result, frame.request)?,
            _ => self.sender.send(Kind::Result, frame.request)?,
        }
        Ok(())
    }

    /// Has the host receive what was written in shared files before the next frame.
    fn put_after_changes(&mut self) -> Result<(), End> {
        self.job.mapped.shared.revise_paged();
        let told = self.job.mapped.shared.tell_changes(self.host);
        if told != std::mem::replace(&mut self.objects_told, told) {
            Number::new(told).encode(self.sender.begin());
            self.sender.queue(Kind::Objects, 0)?;
        }
        self.job.delegations.mind_shared(&self.job.mapped.shared);
        self.put_after_recalls()
    }

    /// Has the host drop what it holds of changed files before the next frame.
    fn put_after_recalls(&mut self) -> Result<(), End> {
        self.job.delegations.recall_changed();
        self.put_after_updates(self.host.outbox.recalled())
    }

    fn put_after_updates(&mut self, number: u64) -> Result<(), End> {
        if number > self.updates_told {
            self.updates_told = number;
            self.sender.queue(Kind::After, number)?;
        }
        Ok(())
    }

    /// Sends delegations before the next frame.
    fn grant(&mut self, granted: &Granted) -> Result<(), End> {
        self.put_after_updates(granted.seen)?;
        protocol::messages::control::encode(granted, self.sender.begin())?;
        Ok(self.sender.queue(Kind::Granted, 0)?)
    }

    /// Prepares for `call`, before the deputy executes it.
    fn before(&self, call: &WireCall<'_>, thread: &DeputyThread, mailbox: &mut Mailbox) {
        self.job.mapped.shared.prepare(call, thread.deputy.pid);
        match set::wanted(call) {
            0 => thread.deputy.waiting().forget_by(call),
            set => self.job.signal_watch.hold(thread, mailbox, set),
        }
        if matches!(i64::from(call.nr), libc::SYS_execve | libc::SYS_execveat) {
            thread.disown_futexes();
        }
        if lease_breaks::minds_open_files(call) {
            self.job.delegations.close_all();
        }
    }

    /// Records the effects of `call`, after the deputy has executed it.
    fn after(
        &self,
        call: &WireCall<'_>,
        thread: &DeputyThread,
        mailbox: &mut Mailbox,
        result: i64,
    ) {
        getppid::learn(&thread.deputy, call, result);
        procfs::note(&self.job.procfs, thread, call, result, mailbox);
        self.job.mapped.shared.note(call, thread.deputy.pid);
        self.job.write_errors.note_call(call.nr.into());
        let (accounts, pid) = (&self.job.accounts, thread.deputy.pid);
        accounts.add_to(pid, call, result, mailbox.data());
    }
}

/// Notes a filter of the deputy's body, from a call that no kernel has.
fn note_filter(thread: &DeputyThread, call: &WireCall<'_>) -> i64 {
    let mut space = vec![0; call.space_bytes()];
    let [index, flags, at, length, ..] = call.place(&mut space, 0);
    let program = usize::try_from(at).ok().and_then(|at| {
        let end = at.checked_add(usize::try_from(length).ok()?)?;
        space.get(at..end)
    });
    thread
        .deputy
        .note_filter(index, flags, program.unwrap_or_default())
}

/// Has the deputy's thread execute a batch: a call, and what stands behind it. Returns the call's
/// result.
fn run(
    job: &Job,
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
    mut batch: Batch,
    request: u64,
) -> i64 {
    thread.request.store(request, Ordering::SeqCst);
    // Probe for signals behind all other calls: the guest must not learn what came after a signal
    // before the signal.
    let high = high_descriptors::probe(&thread.deputy, &batch[0]);
    let high_at = high.is_some().then_some(batch.len());
    let signals = pending::probe(thread, mailbox);
    batch.extend(high.into_iter().chain(signals));
    mailbox.post(&batch);
    if thread.interrupt.load(Ordering::SeqCst) == request {
        let tid = thread.tid;
        job.inbox.order(Order::Interrupt { tid, request });
    }
    mailbox.watch();
    // The next request may be the end of the process, which no interruption may undo.
    thread.request.store(0, Ordering::SeqCst);
    let Call { nr, args } = batch[0];
    let result = match thread.whole(mailbox.result(0)) {
        ERESTARTSYS
            if job.confined.is_some()
                && confine::calls::has_only_waited(thread.tid, nr as i64, args) =>
        {
            ERESTARTNOINTR
        }
        result => result,
    };
    if let Some(at) = high_at.filter(|_| result >= 0) {
        high_descriptors::learn(&thread.deputy, mailbox.result(at));
    }
    if signals.is_some() && has_returned(result) {
        job.signal_watch.after_call(thread, mailbox);
    }
    result
}

/// Returns the start of an answer, with the signals that the `result` must not overtake.
fn result_header(job: &Job, thread: Option<&DeputyThread>, result: i64) -> ResultHeader {
    let none = (0, ResultFlags::empty());
    let (last, flags) = thread.map_or(none, |thread| last_signal(&job.deputies, thread));
    ResultHeader {
        result: result.into(),
        last_signal: last.into(),
        flags,
    }
}

/// Joins the parts of a request with the payload of its last frame.
fn joined<'a>(parts: &'a mut Vec<u8>, last: &'a [u8]) -> &'a [u8] {
    if parts.is_empty() {
        return last;
    }
    parts.extend_from_slice(last);
    parts
}

/// Returns thread `tid` for its lane, if its body is on `host`.
fn bind(job: &Job, host: &Arc<Host>, tid: i32) -> Option<Arc<DeputyThread>> {
    let thread = job.deputies.thread_at(host, tid)?;
    thread.deputy.lacks_body.store(false, Ordering::SeqCst);
    let waiting = thread.deputy.waiting();
    if waiting.set() != 0 && waiting.watch.get().is_none() {
        // A child, which has its parent's signalfds.
        job.signal_watch.watch(&thread, &mut thread.own_mailbox());
    }
    Some(thread)
}

/// Returns the thread id in a Bind frame; 0: none.
pub(crate) fn bound_thread(frame: &Frame<'_>) -> i32 {
    Binding::decode(frame.payload).map_or(0, |binding| binding.tid.get())
}

// A parsed call fits into the data area, and its results fit into a frame.
const _: () = assert!(GEOMETRY.data_bytes >= syscalls::wire::SPACE_BYTES_MAX);
const _: () = assert!(
    protocol::PAYLOAD_BYTES_MAX >= syscalls::wire::RESPONSE_BYTES_MAX + size_of::<ResultHeader>()
);
