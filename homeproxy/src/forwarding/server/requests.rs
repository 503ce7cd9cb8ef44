//! The frames of a thread's lane, and all requests on it but plain system calls.

use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use image::process_state::clocks::Clocks;
use protocol::messages::readahead::Ahead;
use protocol::messages::small_files::Owed;
use protocol::{Frame, Kind, Receiver};
use sys::thread::lock;
use syscalls::wire::{EXEC_WIRE_BYTES_MAX, WireCall};

use crate::deputy::{DeputyThread, FORKS_AT_HOME, GONE, VFORKS_AT_HOME};
use crate::files::parts;
use crate::forwarding::child_slots::free_slot;
use crate::forwarding::end::End;
use crate::forwarding::extras::Extras;
use crate::forwarding::request_ids::Belongs;
use crate::forwarding::{deferred, mappings};
use crate::inbox::{Order, Returned};
use crate::lock_order::BIRTHS;
use crate::migration::image_receiver::{Come, Coming};
use crate::migration::image_sender;

use super::{Server, begin_answer, bind, bound_thread};

/// Most bytes of a reason in words.
const WORDS_BYTES_MAX: usize = 4096;
/// Longest time that a process stays stopped because the clocks of its host were faster than ours:
/// a host gains that much in days.
const BEHIND_MAX: Duration = Duration::from_secs(20);

impl Server<'_> {
    /// Sends what is read ahead until a frame arrives.
    pub(super) fn read_ahead(&mut self, receiver: &Receiver) -> Result<(), End> {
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
    pub(super) fn serve(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        let belongs = self.requests.heed(frame.kind, frame.request);
        if belongs.map_err(End::Malformed)? == Belongs::New {
            if let Some(thread) = &self.thread {
                self.counter
                    .request(frame.kind, &thread.deputy.traffic, || self.sender.stream());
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
            _ => {}
        }
        self.thread
            .take_if(|thread| thread.is_over.load(Ordering::SeqCst));
        let Some(thread) = self.thread.clone() else {
            self.parts = Vec::new();
            // The thread has ended while this frame was in transit.
            return match frame.kind {
                Kind::Ahead | Kind::After | Kind::Owed | Kind::Deferred => Ok(()),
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
        self.meter.begin(frame, thread.tid);
        let served = match frame.kind {
            Kind::Call | Kind::Calls | Kind::Exec => self.call(frame, &thread),
            Kind::Fork => self.fork(frame, &thread),
            Kind::FetchImage => self.image(frame, &thread),
            Kind::DescribeFile => self.describe(frame, &thread),
            Kind::FetchFile => self.file(frame, &thread),
            Kind::Return => self.come_home(frame, &thread),
            Kind::Ahead => {
                let said = Ahead::decode(frame.payload)?;
                self.reading
                    .heed(&thread, &said, self.generation)
                    .map_err(End::Malformed)
            }
            Kind::Deferred => deferred::make(self.job, &thread, frame.payload),
            Kind::Room => {
                let fd = frame
                    .payload
                    .first_chunk()
                    .map_or(-1, |fd| i32::from_le_bytes(*fd));
                self.answer(frame, deferred::room(&thread, fd) as i64, Some(&thread))
            }
            Kind::View => {
                let out = begin_answer(&mut self.sender, 0, 0);
                let view = self.job.paths.view(thread.tid);
                self.host
                    .may_examine
                    .fetch_or(view.is_usual, Ordering::SeqCst);
                protocol::messages::control::encode(&view, out)?;
                Ok(self.sender.send(Kind::Result, frame.request)?)
            }
            Kind::Settled => self.await_settled(frame),
            Kind::After => self.after_others(frame, &thread),
            Kind::Owed => {
                deferred::settle(&thread, Owed::decode(frame.payload)?);
                Ok(())
            }
            _ => Err(End::Malformed("a frame that home does not take")),
        };
        if let Kind::Owed | Kind::Deferred = frame.kind {
            thread.settled.add_one();
        }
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

    /// Records how long the lane's thread has waited.
    fn waited(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        let waited = protocol::messages::control::decode(frame.payload)?;
        let tid = self.thread.as_ref().map(|thread| thread.tid);
        self.meter.waited(waited, tid);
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
    fn after_others(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        let count = frame.payload.first_chunk::<8>();
        let count = count.ok_or(End::Malformed("no count of words"))?;
        // While its process is stopped this may take any time.
        while !thread.deputy.file_messages.wait(u64::from_le_bytes(*count)) {
            if self.job.deputies.thread(thread.tid).is_none() {
                break;
            }
        }
        self.meter.held_up();
        Ok(())
    }

    /// Answers when a deputy has made the calls that the host has answered for one of its threads.
    fn await_settled(&mut self, frame: &Frame<'_>) -> Result<(), End> {
        let words = frame.payload.as_chunks().0.first_chunk();
        let [tid, count] = words
            .ok_or(End::Malformed("no thread to wait for"))?
            .map(u64::from_le_bytes);
        // While its process is stopped this may take any time.
        let debtor = || self.job.deputies.thread_at(self.host, tid as i32);
        if let Some(first) = debtor() {
            // execve replaces the thread, and its count.
            while !first.settled.wait(count)
                && debtor().is_some_and(|now| Arc::ptr_eq(&now, &first))
            {}
        }
        self.answer(frame, 0, None)
    }

    /// Sends a result without data.
    pub(super) fn answer(
        &mut self,
        frame: &Frame<'_>,
        result: i64,
        thread: Option<&DeputyThread>,
    ) -> Result<(), End> {
        self.meter.executed();
        self.tell_generation()?;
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
        let room = self.job.deputies.check_room(1).ok();
        let Some(newborn) = room.and_then(|()| free_slot(thread, &mut slot)) else {
            drop(slot);
            return self.answer(frame, FORKS_AT_HOME, Some(thread));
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
    pub(super) fn image(&mut self, frame: &Frame<'_>, thread: &DeputyThread) -> Result<(), End> {
        self.job.signal_watch.watch(thread, &mut thread.own_slot());
        let Some(captured) = lock(&thread.deputy.image).clone() else {
            return self.answer(frame, GONE, Some(thread));
        };
        self.tell_generation()?;
        let (job, deputy) = (self.job, &thread.deputy);
        let ships = |bytes| job.journal.shipped(deputy.pid, bytes);
        let (of_job, sender) = ((job.later_bytes_min, &job.inherited), &mut self.sender);
        image_sender::send_image(of_job, ships, deputy, &captured, frame, sender)?;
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
