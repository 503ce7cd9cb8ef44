//! A guest's system call at home. One thread for each lane executes the calls of one guest thread,
//! through its deputy.
//!
//! The plain path is [`serve`] → [`Server::call`] → [`Server::execute`] → [`run`]: the frame is
//! received, the call is put into the deputy's slot, the deputy executes it, and the answer is
//! sent. The data go from the lane's buffer into the slot and from there into the lane's other
//! buffer: one copy each way. Features hook into it at these points:
//!
//! | point | features |
//! |---|---|
//! | before a frame is awaited: [`Server::read_ahead`] | read-ahead |
//! | before the call: [`Server::before`] | pending signals, file leases |
//! | with the call, in one batch: [`Extras`] | prefetch, small files, deferred close |
//! | behind it, in the same batch: [`run`] | high descriptors, pending signals |
//! | instead of the call: [`getppid::answer`], [`procfs::execute`] | getppid, `/proc/PID` of guests |
//! | after the call: [`Server::after`] | getppid, `/proc/PID` of guests, CPU time |

use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use image::deputy::GEOMETRY;
use image::process_state::clocks::Clocks;
use nix::unistd::Whence;
use protocol::messages::readahead::Ahead;
use protocol::messages::small_files::Owed;
use protocol::{Frame, Kind, LaneError, NOTES_FILTER, Receiver, Sender};
use smallvec::smallvec;
use sys::errno::ERESTARTNOINTR;
use sys::patience::{PERHAPS, Patience};
use sys::thread::{RankedGuard, lock};
use sys::window::{Call, Slot};
use syscalls::wire::{EXEC_WIRE_BYTES_MAX, WireCall};

use crate::deputy::{DeputyThread, EXECUTED, GONE, VFORKS_AT_HOME, has_returned};
use crate::files::lease_breaks;
use crate::files::parts;
use crate::files::readahead::{self, Reading};
use crate::forwarding::child_slots::free_slot;
use crate::forwarding::end::End;
use crate::forwarding::extras::{Extras, close};
use crate::forwarding::prefetch::{Batch, Willing};
use crate::forwarding::request_ids::{Belongs, Requests};
use crate::forwarding::{getppid, high_descriptors, large_calls, mappings};
use crate::hosts::host::Host;
use crate::inbox::{Order, Returned};
use crate::job::Job;
use crate::lock_order::BIRTHS;
use crate::migration::image_receiver::{Come, Coming};
use crate::migration::image_sender;
use crate::pending_signals::{self, set};
use crate::procfs;

/// Most bytes of a reason in words.
const WORDS_BYTES_MAX: usize = 4096;
/// Longest time that a process stays stopped because the clocks of its host were faster than ours:
/// a host gains that much in days.
const BEHIND_MAX: Duration = Duration::from_secs(20);

/// One lane, bound to one thread of a guest at a time.
struct Server<'a> {
    job: &'a Arc<Job>,
    host: &'a Arc<Host>,
    /// The deputy's thread; `None`: it has ended.
    thread: Option<Arc<DeputyThread>>,
    sender: Sender,
    /// Numbers of the lane's requests.
    requests: Requests,
    /// Parts of a request that is longer than a frame.
    parts: Vec<u8>,
    /// Arrived parts of a process that migrates home.
    coming: Coming,
    /// Read-ahead of the thread.
    reading: Reading,
    /// Whether prefetched calls are made.
    willing: Willing,
    /// After how many messages about shared objects the next frame follows, as the host knows.
    objects_told: u64,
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
        parts: Vec::new(),
        coming: Coming::default(),
        reading: Reading::new(&job.readahead),
        willing: Willing::default(),
        objects_told: 0,
    };
    // A guest that has just got an answer may make the next call at once.
    let mut patience = Patience::new(PERHAPS);
    loop {
        let served = server.read_ahead(&receiver).and_then(|()| {
            patience.watch(|| receiver.is_ready());
            server.serve(&receiver.recv()?)
        });
        match served {
            Ok(()) => {}
            Err(End::Lane(LaneError::Closed)) => return,
            Err(End::Lane(error)) => return tracing::debug!("lane ended: {error}"),
            Err(End::Malformed(what)) => return tracing::warn!("lane closed: {what}"),
        }
    }
}

impl Server<'_> {
    /// A system call: any that the table can describe, execve included.
    fn call(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        let mut parts = std::mem::take(&mut self.parts);
        let payload = joined(&mut parts, frame.payload);
        let (encoded, mut extras) = match frame.kind {
            Kind::Calls => Extras::parse(payload, &mut self.willing)?,
            _ => (payload, Extras::default()),
        };
        let call = WireCall::parse(encoded)?;
        thread.deputy.call_counts.add(call.nr);
        if !extras.closes()
            && let Some(result) = getppid::answer(&thread.deputy, &call)
        {
            return self.answer(frame, result, Some(thread));
        }
        if call.nr == NOTES_FILTER {
            let result = note_filter(thread, &call);
            return self.answer(frame, result, Some(thread));
        }
        thread.begins();
        let mut slot = thread.own_slot();
        if thread.is_over.load(Ordering::SeqCst) {
            return self.answer(frame, GONE, None);
        }

        self.before(&call, thread, &mut slot);
        let result = match procfs::execute(&self.job.procfs, thread, &mut slot, &call) {
            Some(result) => result,
            None => {
                let result = self.execute(&call, thread, &mut slot, frame.request, &mut extras);
                self.after(&call, thread, &mut slot, result);
                result
            }
        };
        extras.close_rest(&mut slot);

        self.answer_call(frame, thread, (&call, &extras), result, slot)?;
        if result == EXECUTED {
            // The process has a new thread object, window and slot.
            self.thread = self.job.deputies.thread_at(self.host, thread.deputy.pid);
        }
        Ok(())
    }

    /// Puts `call` into the slot and has the deputy execute it. Returns its result, or one of the
    /// marks of `deputy.rs` if it did not return.
    fn execute(
        &mut self,
        call: &WireCall<'_>,
        thread: &DeputyThread,
        slot: &mut Slot,
        request: u64,
        extras: &mut Extras<'_>,
    ) -> i64 {
        let job = self.job;
        let _pinned = job.mapped.shared.pin_for(call, thread.deputy.pid);
        let _opening = lease_breaks::breaks_leases(call).then(|| job.mapped.shared.opens());
        let run = |slot: &mut Slot, batch| run(job, thread, slot, batch, request);
        let mut execute = |slot: &mut Slot| {
            if call.wants_own_mapping() {
                let make = |slot: &mut Slot, made| run(slot, smallvec![made]);
                return large_calls::execute(thread, slot, call, make);
            }
            let base = thread.place.address + slot.data_offset();
            let args = call.place(slot.data(), base);
            let nr = u64::from(call.nr);
            let made = (call, Call { nr, args });
            extras.execute(made, slot, base, &mut self.willing, run)
        };
        let result = execute(slot);
        job.mapped.shared.hear_visits();
        if !lease_breaks::was_put_off(call, result)
            || !job.lease_breaks.give_way(&thread.interrupt, request)
        {
            return result;
        }
        match thread.interrupt.load(Ordering::SeqCst) == request {
            // Interrupted: the call has not happened, and will where the process resumes.
            true => ERESTARTNOINTR,
            false => execute(slot),
        }
    }

    /// Sends a result, with what the call has written.
    fn answer_call(
        &mut self,
        frame: &Frame<'_>,
        thread: &DeputyThread,
        (call, extras): (&WireCall<'_>, &Extras<'_>),
        result: i64,
        mut slot: RankedGuard<'_, Slot>,
    ) -> Result<(), End> {
        self.put_after_changes()?;
        let signals = self.job.deputies.last_signal(thread);
        let signals = signals | high_descriptors::flag(&thread.deputy);
        let out = begin_answer(&mut self.sender, result, signals);
        let kind = extras.collect(call, result, &mut slot, out);
        // Unlock the slot before replying: the guest may start migrating as soon as it has the
        // result.
        drop(slot);
        Ok(self.sender.send(kind, frame.request)?)
    }

    /// Has the host receive what was written in shared files before the next frame.
    fn put_after_changes(&mut self) -> Result<(), End> {
        self.job.mapped.shared.revise_paged();
        let told = self.job.mapped.shared.tell_changes(self.host);
        if told != std::mem::replace(&mut self.objects_told, told) {
            let out = self.sender.begin();
            out.extend_from_slice(&told.to_le_bytes());
            self.sender.send(Kind::Objects, 0)?;
        }
        Ok(())
    }

    /// Prepares for `call`, before the deputy executes it.
    fn before(&self, call: &WireCall<'_>, thread: &DeputyThread, slot: &mut Slot) {
        self.job.mapped.shared.prepare(call, thread.deputy.pid);
        match set::wanted(call) {
            0 => thread.deputy.waiting.forget_by(call),
            set => self.job.signal_watch.hold(thread, slot, set),
        }
        if lease_breaks::minds_leases(call) {
            self.job.lease_breaks.recall_all();
        }
    }

    /// Records the effects of `call`, after the deputy has executed it.
    fn after(&self, call: &WireCall<'_>, thread: &DeputyThread, slot: &mut Slot, result: i64) {
        getppid::learn(&thread.deputy, call, result);
        procfs::note(thread, call, result, slot);
        self.job.mapped.shared.note(call, thread.deputy.pid);
        let (accounts, pid) = (&self.job.accounts, thread.deputy.pid);
        accounts.add_to(pid, call, result, slot.data());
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
fn run(job: &Job, thread: &DeputyThread, slot: &mut Slot, mut batch: Batch, request: u64) -> i64 {
    thread.request.store(request, Ordering::SeqCst);
    // Probe for signals behind all other calls: the guest must not learn what came after a signal
    // before the signal.
    let high = high_descriptors::probe(&thread.deputy, &batch[0]);
    let high_at = high.is_some().then_some(batch.len());
    let signals = pending_signals::probe(thread, slot);
    batch.extend(high.into_iter().chain(signals));
    slot.post(&batch);
    if thread.interrupt.load(Ordering::SeqCst) == request {
        let tid = thread.tid;
        job.inbox.order(Order::Interrupt { tid, request });
    }
    slot.watch();
    // The next request may be the end of the process, which no interruption may undo.
    thread.request.store(0, Ordering::SeqCst);
    let result = slot.result(0);
    if let Some(at) = high_at.filter(|_| result >= 0) {
        high_descriptors::learn(&thread.deputy, slot.result(at));
    }
    if signals.is_some() && has_returned(result) {
        job.signal_watch.after_call(thread, slot);
    }
    result
}

/// Begins the answer to a request with its result and the last signal that the host was notified
/// of.
fn begin_answer(sender: &mut Sender, result: i64, signals: u64) -> &mut Vec<u8> {
    let out = sender.begin();
    out.extend_from_slice(&result.to_le_bytes());
    out.extend_from_slice(&signals.to_le_bytes());
    out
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
    let thread = job.deputies.thread_at(host, tid);
    thread.inspect(|thread| thread.deputy.lacks_body.store(false, Ordering::SeqCst))
}

/// Returns the thread id in a Bind frame; 0: none.
pub(crate) fn bound_thread(frame: &Frame<'_>) -> i32 {
    let tid = frame.payload.first_chunk::<4>();
    tid.map_or(0, |bytes| i32::from_le_bytes(*bytes))
}

/// The lane, and all other requests.
impl Server<'_> {
    /// Sends what is read ahead until a frame arrives.
    fn read_ahead(&mut self, receiver: &Receiver) -> Result<(), End> {
        loop {
            let is_stuck = self.sender.has_rest();
            if !is_stuck && !self.reading.wants() || receiver.ready(is_stuck, is_stuck)? {
                return Ok(());
            }
            if is_stuck {
                self.sender.send_rest()?;
            } else {
                self.reading.push(&mut self.sender)?;
            }
        }
    }

    /// Handles one frame.
    fn serve(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        let belongs = self.requests.heed(frame.kind, frame.request);
        if belongs.map_err(End::Malformed)? == Belongs::New {
            self.parts.clear();
            self.coming = Coming::default();
        }
        match frame.kind {
            Kind::Bind => return self.bind(frame),
            Kind::Part => return self.part(frame),
            Kind::Clocks => return self.clocks(frame),
            Kind::Objects => return self.after_changes(frame),
            _ => {}
        }
        self.thread
            .take_if(|thread| thread.is_over.load(Ordering::SeqCst));
        let Some(thread) = self.thread.clone() else {
            self.parts = Vec::new();
            // The thread has ended while this frame was in transit.
            return match frame.kind {
                Kind::Ahead | Kind::After | Kind::Owed => Ok(()),
                _ => self.answer(frame, GONE, None),
            };
        };
        if matches!(
            frame.kind,
            Kind::Call | Kind::Calls | Kind::Exec | Kind::Fork
        ) {
            thread.deputy.calls.fetch_add(1, Ordering::Relaxed);
            self.job.calls.fetch_add(1, Ordering::Relaxed);
        }
        let served = match frame.kind {
            Kind::Call | Kind::Calls | Kind::Exec => self.call(frame, &thread),
            Kind::Fork => self.fork(frame, &thread),
            Kind::FetchImage => self.image(frame, &thread),
            Kind::DescribeFile => self.describe(frame, &thread),
            Kind::FetchFile => self.file(frame, &thread),
            Kind::Return => self.come_home(frame, &thread),
            Kind::Ahead => {
                let said = Ahead::decode(frame.payload)?;
                self.reading.heed(&thread, &said).map_err(End::Malformed)
            }
            Kind::After => self.after_others(frame, &thread),
            Kind::Owed => {
                let owed = Owed::decode(frame.payload)?;
                if owed.closes {
                    close(&mut thread.own_slot(), owed.fd);
                } else {
                    let from = owed.seeks.map_or(Whence::SeekCur, |_| Whence::SeekSet);
                    let bytes = owed.seeks.unwrap_or(0) as u64 + u64::from(owed.consumed);
                    readahead::advance(&thread, owed.fd, from, bytes);
                }
                Ok(())
            }
            _ => Err(End::Malformed("a frame that home does not take")),
        };
        // Check after releasing the slot: the thread that schedules the drop skips busy threads, so
        // this thread has to do it.
        if thread.deputy.kept.is_due() {
            self.job.memory.drop_by(&thread);
            self.job.mapped.shared.may_be_out_of_reach();
        }
        served
    }

    /// Binds the lane to another thread.
    fn bind(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        let tid = bound_thread(frame);
        self.thread = bind(self.job, self.host, tid);
        self.reading.leave();
        if let Some(thread) = self.thread.as_ref().filter(|t| t.deputy.waiting.set() != 0) {
            // A child, which has its parent's signalfds.
            self.job.signal_watch.watch(thread, &mut thread.own_slot());
        }
        Ok(())
    }

    /// Keeps a part of a request that is longer than a frame.
    fn part(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        if self.parts.len() + frame.payload.len() > EXEC_WIRE_BYTES_MAX {
            return Err(End::Malformed("a request that is too long"));
        }
        self.parts.extend_from_slice(frame.payload);
        Ok(())
    }

    /// Sends what the clocks show at home.
    fn clocks(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        let out = self.sender.begin();
        out.extend_from_slice(&Clocks::now().to_bytes());
        Ok(self.sender.send(Kind::Clocks, frame.request)?)
    }

    /// Waits until home has put in place what guests have written in shared files before.
    fn after_changes(&self, frame: &Frame<'_>) -> Result<(), End> {
        let count = frame.payload.first_chunk::<8>();
        let count = u64::from_le_bytes(*count.ok_or(End::Malformed("no count of changes"))?);
        while !self.host.objects.heard.wait(count) {
            if self.host.is_lost() {
                break;
            }
        }
        Ok(())
    }

    /// Waits until home has processed what other lanes of the process say about files.
    fn after_others(&self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        let count = frame.payload.first_chunk::<8>();
        let count = count.ok_or(End::Malformed("no count of words"))?;
        // While its process is stopped this may take any time.
        while !thread.deputy.file_messages.wait(u64::from_le_bytes(*count)) {
            if self.job.deputies.thread(thread.tid).is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Sends a result without data.
    fn answer(
        &mut self,
        frame: &Frame<'_>,
        result: i64,
        thread: Option<&DeputyThread>,
    ) -> Result<(), End> {
        let signals = thread.map_or(0, |thread| self.job.deputies.last_signal(thread));
        begin_answer(&mut self.sender, result, signals);
        Ok(self.sender.send(Kind::Result, frame.request)?)
    }

    /// Whether a guest is to make its vfork at home. The child of a debugger asks to be traced, and
    /// cannot migrate home alone, since it shares the debugger's memory. Returns `true` once for
    /// each process: it may not be able to migrate.
    fn is_to_vfork_at_home(&self, thread: &DeputyThread) -> bool {
        let deputy = &thread.deputy;
        let known = &self.job.debuggers;
        !deputy.was_told_to_vfork.swap(true, Ordering::SeqCst) && known.can_trace(deputy.pid)
    }

    /// A call of the clone family. The child must have a slot before it is born.
    fn fork(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        let call = WireCall::parse(frame.payload)?;
        let is_thread = call.args[0] & libc::CLONE_THREAD as u64 != 0;
        // clone has no sixth argument: the host uses it to mark a vfork.
        if call.args[5] != 0 && self.is_to_vfork_at_home(thread) {
            return self.answer(frame, VFORKS_AT_HOME, Some(thread));
        }
        thread.begins();
        let mut slot = thread.own_slot();
        if thread.is_over.load(Ordering::SeqCst) {
            return self.answer(frame, GONE, None);
        }
        let newborn = match free_slot(thread, &mut slot) {
            Ok(newborn) => newborn,
            Err(errno) => {
                drop(slot);
                return self.answer(frame, -i64::from(errno), Some(thread));
            }
        };
        thread.newborn_is_thread.store(is_thread, Ordering::SeqCst);
        *lock(&thread.newborn) = Some(newborn);
        let births = (BIRTHS.enter(), thread.deputy.births.read());
        let mut none = Extras::default();
        thread.is_forking.store(true, Ordering::SeqCst);
        let result = self.execute(&call, thread, &mut slot, frame.request, &mut none);
        thread.is_forking.store(false, Ordering::SeqCst);
        drop(births);
        *lock(&thread.newborn) = None;
        self.answer_call(frame, thread, (&call, &none), result, slot)
    }

    /// Sends the image of a process that has just executed a program, then its pages.
    fn image(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        self.job.signal_watch.watch(thread, &mut thread.own_slot());
        let Some(captured) = lock(&thread.deputy.image).clone() else {
            return self.answer(frame, GONE, Some(thread));
        };
        let (job, deputy) = (self.job, &thread.deputy);
        let ships = |bytes| job.journal.shipped(deputy.pid, bytes);
        let (later_bytes_min, sender) = (job.later_bytes_min, &mut self.sender);
        image_sender::send_image(later_bytes_min, ships, deputy, &captured, frame, sender)?;
        Ok(())
    }

    /// Receives a part of the image of a process that migrates home. After the last part the tracer
    /// takes over; the answer contains the reason if the process cannot resume here.
    fn come_home(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        let come = self.coming.add(frame.payload).map_err(End::Malformed)?;
        let Some(Come { image, pages, seen }) = come else {
            return Ok(());
        };
        self.requests.finish();
        // The process's clocks must not go back. Mostly those at home are ahead already.
        std::thread::sleep(Clocks::now().behind(seen).min(BEHIND_MAX));
        let (answer, decision) = mpsc::channel();
        let pid = thread.deputy.pid;
        self.job.inbox.order(Order::Return(Box::new(Returned {
            pid,
            deputy: Arc::clone(&thread.deputy),
            image,
            pages,
            since: Instant::now(),
            answer,
        })));
        // The tracer ends with the job.
        let decision = decision
            .recv()
            .unwrap_or_else(|_| Err("the job is over".into()));
        let out = self.sender.begin();
        if let Err(why) = decision {
            let why = if why.is_empty() { "no reason" } else { &why };
            out.extend_from_slice(&why.as_bytes()[..why.len().min(WORDS_BYTES_MAX)]);
        }
        Ok(self.sender.send(Kind::Returned, frame.request)?)
    }

    /// Describes the file behind a descriptor that the guest maps, or the System V segment that it
    /// attaches. The answer is an errno and, if that is zero, what to do.
    fn describe(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        let malformed = End::Malformed("no descriptor to describe");
        let [a, b, c, d, flags] = *<&[u8; 5]>::try_from(frame.payload).map_err(|_| malformed)?;
        let described =
            mappings::describe(self.job, thread, i32::from_le_bytes([a, b, c, d]), flags);
        self.put_after_changes()?;
        let out = self.sender.begin();
        match described {
            Ok(mappable) => {
                out.extend_from_slice(&0i32.to_le_bytes());
                protocol::messages::control::encode(&mappable, out)?;
            }
            Err(errno) => out.extend_from_slice(&errno.to_le_bytes()),
        }
        Ok(self.sender.send(Kind::FileDescribed, frame.request)?)
    }

    /// Sends a part of a file that was described before.
    fn file(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        let find = |digest: &_| self.job.mapped.by_digest(thread.deputy.pid, digest);
        Ok(parts::send(frame, find, &mut self.sender)?)
    }
}

// A parsed call fits into the data area, and its results fit into a frame.
const _: () = assert!(GEOMETRY.data_bytes >= syscalls::wire::SPACE_BYTES_MAX);
const _: () = assert!(protocol::PAYLOAD_BYTES_MAX >= syscalls::wire::RESPONSE_BYTES_MAX + 16);
