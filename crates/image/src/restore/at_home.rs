//! Restoration at home: a deputy becomes its process again, with the image of its body.
//!
//! Meanwhile the deputy receives no signals: they stay pending until its threads have their own
//! masks again. Everything but the last step can be undone.

use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use reasons::Reason;
use sys::pidfd;
use sys::processor::xsave_components;
use sys::userfault::Userfault;
use sys::window::Mailbox;

use crate::ImageError;
use crate::deputy::{GEOMETRY, raise_limits};
use crate::inject::batches::Maker;
use crate::page_sums;
use crate::precopy::{self, Came};
use crate::process_state::extended_registers;
use crate::process_state::landlock;
use crate::process_state::memory_locks;
use crate::process_state::memory_policy::Place;
use crate::process_state::own_filters;
use crate::process_state::pending_signals::{
    REAL_TIME, forgotten, is_real_time, newer, peek, queue_own, take_all,
};
use crate::process_state::record_locks;
use crate::restore::pages::Pages;
use crate::restore::remove_window::{borrowed_instruction, stop, unmap_from_outside};
use crate::restore::state::{Device, load_registers};
use crate::schema::{Image, PendingSignal, SignalAction};

/// Signals that a deputy blocks while it migrates: all but SIGCONT, SIGTTIN and
/// SIGTTOU. With the last two blocked, a background process would get an error from its terminal
/// instead of being stopped.
pub const HELD_SIGNALS: u64 =
    !(1 << (libc::SIGTTIN - 1) | 1 << (libc::SIGTTOU - 1) | 1 << (libc::SIGCONT - 1));

/// Most attempts to queue signals in their order, while others keep arriving.
const QUEUE_ATTEMPTS: usize = 16;

/// One thread of a deputy, idle in its mailbox with all signals blocked.
pub struct DeputyThread<'a> {
    /// Thread id.
    pub tid: i32,
    /// Address of its window in the deputy.
    pub place: u64,
    /// Mailbox that the thread serves.
    pub mailbox: &'a mut Mailbox,
}

/// A deputy that is to become its process again.
pub struct Returning<'a> {
    /// Threads, in the order of the image's.
    pub threads: Vec<DeputyThread<'a>>,
    /// Addresses of all windows.
    pub windows: Vec<u64>,
}

impl Returning<'_> {
    /// Takes the pending signals in `set` from the deputy. They must be passed to
    /// `Self::queue_signals` or sent to another host.
    ///
    /// # Errors
    /// The kernel refuses, or the deputy has ended.
    pub fn take_signals(&mut self, set: u64) -> Result<Vec<PendingSignal>, ImageError> {
        let mut waiting = Vec::new();
        for own in &mut self.threads {
            let mut maker = Maker::new(own.tid, own.place, own.mailbox);
            take_all(&mut maker, set, &mut waiting)?;
        }
        Ok(waiting)
    }

    /// Whether a thread has a Landlock domain that this process lacks.
    ///
    /// # Errors
    /// The deputy has ended.
    pub fn is_restricted(&mut self) -> Result<bool, ImageError> {
        self.threads.iter_mut().try_fold(false, |any, own| {
            Ok(any || landlock::restricts_deputy(own.tid, own.place, own.mailbox)?)
        })
    }

    fn pid(&self) -> i32 {
        self.threads.first().map_or(0, |thread| thread.tid)
    }

    /// Returns the ranges of the windows, in order.
    fn kept(&self) -> Vec<(u64, u64)> {
        let bytes = GEOMETRY.bytes() as u64;
        let mut kept: Vec<_> = self.windows.iter().map(|at| (*at, at + bytes)).collect();
        kept.sort_unstable();
        kept
    }

    /// Checks that image, deputy and the memory that `came` before match.
    fn check(
        &self,
        image: &Image,
        pages: Pages<'_>,
        files: &[Arc<File>],
        came: &Came,
    ) -> Result<(), ImageError> {
        let pid = self.pid();
        let own = self.threads.iter().map(|thread| thread.tid);
        if image.pid != pid || !image.threads.iter().map(|t| t.tid).eq(own) {
            return Err(ImageError::Refused(
                "its threads are not those of the process".into(),
            ));
        }
        if !pages.fit(image.page_bytes()) || files.len() != image.files.len() + image.shared.len() {
            return Err(ImageError::Refused(
                "pages or files do not match the image".into(),
            ));
        }
        if precopy::lacks_pages(image, &came.pages) {
            return Err(ImageError::Refused(
                "pages are missing that should have arrived before the image".into(),
            ));
        }
        // Registers are loaded last, when the process cannot return to its host any more.
        if let Err(which) = extended_registers::check_threads(&image.threads, xsave_components()) {
            let reason = Reason::LacksRegisters(which);
            return Err(ImageError::Stays { pid, reason });
        }
        for thread in &image.threads {
            extended_registers::check_form(&thread.xstate).map_err(ImageError::Refused)?;
        }
        let kept = self.kept();
        let is_in_the_way =
            |m: &&crate::schema::Mapping| kept.iter().any(|(s, e)| m.start < *e && *s < m.end);
        match image.mappings.iter().find(is_in_the_way) {
            None => Ok(()),
            Some(m) => Err(ImageError::Stays {
                pid,
                reason: Reason::MapsWindow(m.start),
            }),
        }
    }

    /// Restores memory and state of the process from `image`, the contents of its `pages`, and
    /// `files` for its files and shared memory; `came` has arrived already. Pages that arrive later
    /// need `userfaults`, an open [`sys::userfault::DEVICE`]. Returns the descriptor that serves
    /// them. Nobody reads its events yet, so it must be dropped before this program changes that
    /// memory.
    ///
    /// # Errors
    /// The process is still a deputy, but `ps` does not show its arguments any more.
    pub fn prepare<'p>(
        &mut self,
        image: &Image,
        pages: impl Into<Pages<'p>>,
        files: &[Arc<File>],
        userfaults: Option<&Arc<File>>,
        came: &Came,
    ) -> Result<Option<Userfault>, ImageError> {
        let pages = pages.into();
        self.check(image, pages, files, came)?;
        if userfaults.is_none() && !image.later.is_empty() {
            return Err(ImageError::Refused(
                "pages would arrive later, which this node cannot serve".into(),
            ));
        }
        let _limits = raise_limits(self.pid())?;
        self.make(image, pages, files, userfaults, came)
            .inspect_err(|_| self.take_down(image))
    }

    /// As [`Returning::prepare`], for a deputy that still has its memory.
    ///
    /// # Errors
    /// The process cannot continue here.
    pub fn reclaim(&mut self, image: &Image) -> Result<(), ImageError> {
        self.hold_signals()?;
        self.make_state(image)?;
        let _limits = raise_limits(self.pid())?;
        self.lock_memory(image);
        Ok(())
    }

    /// Locks memory. This must be the last change to it.
    fn lock_memory(&mut self, image: &Image) {
        let pid = self.pid();
        if let Some(leader) = self.threads.first_mut() {
            let mut maker = Maker::new(pid, leader.place, leader.mailbox);
            memory_locks::restore(&mut maker, image, memory_locks::ALL);
        }
    }

    /// Restores dispositions, state of the threads, and pending signals: first the image's, then
    /// those that have arrived for the deputy since.
    fn make_state(&mut self, image: &Image) -> Result<(), ImageError> {
        let pid = self.pid();
        let set = match image.pending.is_empty() {
            true => forgotten(&image.actions),
            false => u64::MAX,
        };
        let came = self.take_signals(set)?;
        let mut made = Ok(());
        if let Some(leader) = self.threads.first_mut() {
            let mut maker = Maker::new(pid, leader.place, leader.mailbox);
            maker.set_actions(&image.actions);
            made = maker.run().and_then(|()| image.cpu_timers.arm(&mut maker));
        }
        let made = made.and_then(|()| self.make_threads(image));
        let own = image.pending.iter().filter(|_| made.is_ok());
        let waiting: Vec<PendingSignal> = own.chain(&came).cloned().collect();
        made.and(self.queue_signals(&waiting))
    }

    /// Blocks all signals: otherwise a thread would receive those that arrive or are queued during the restore, and their siginfo would be lost.
    /// [`HELD_SIGNALS`] lacks three, and a thread whose execve was interrupted has restored its earlier mask.
    fn hold_signals(&mut self) -> Result<(), ImageError> {
        for own in &mut self.threads {
            let mut maker = Maker::new(own.tid, own.place, own.mailbox);
            let at = maker.lend_words(&[u64::MAX]);
            let args = [libc::SIG_SETMASK as u64, at, 0, 8];
            maker.add(libc::SYS_rt_sigprocmask, &args, "block the signals");
            maker.run()?;
        }
        Ok(())
    }

    fn make(
        &mut self,
        image: &Image,
        pages: Pages<'_>,
        files: &[Arc<File>],
        userfaults: Option<&Arc<File>>,
        came: &Came,
    ) -> Result<Option<Userfault>, ImageError> {
        self.hold_signals()?;
        let (pid, mut kept) = (self.pid(), self.kept());
        kept.extend(&came.areas);
        kept.sort_unstable();
        let own = record_locks::own_descriptors(pid, files)
            .map_err(ImageError::step("keep the locks on files", pid))?;
        let Some(leader) = self.threads.first_mut() else {
            return Err(ImageError::Refused("a process without threads".into()));
        };
        let mut maker = Maker::new(pid, leader.place, leader.mailbox);
        maker.unmap_all_but(&kept);
        for (start, end) in &came.areas {
            let args = [*start, end - start, libc::MADV_DOFORK as u64];
            maker.add(libc::SYS_madvise, &args, "let children inherit memory");
        }
        maker.run()?;
        let there = maker.fit(image, &came.areas, &came.pages)?;
        let (ours, numbers) = socket_pair(&mut maker)?;
        let device = userfaults.filter(|_| !image.later.is_empty());
        let lent = files
            .iter()
            .zip(&own)
            .filter_map(|(file, own)| own.is_none().then_some(file));
        let all: Vec<Arc<File>> = lent.chain(device).cloned().collect();
        let received = maker.receive_files(ours.as_fd(), numbers[1], &all);
        let descriptors = received.as_deref().unwrap_or_default().to_vec();
        let made = received.and_then(|descriptors| {
            let device = device.and(descriptors.last()).map(|number| Device {
                number: *number,
                tells_forks: true,
            });
            let mut lent = descriptors.into_iter();
            let each: Vec<u64> = own
                .iter()
                .filter_map(|own| own.or_else(|| lent.next()))
                .collect();
            maker.make_memory(image, pages, &each, device, &there, Place::Home)
        });
        for fd in descriptors.iter().chain(&numbers) {
            maker.add(libc::SYS_close, &[*fd], "close a descriptor");
        }
        let closed = maker.run();
        let userfault = made?;
        closed?;
        image.settings.register(&mut maker)?;
        self.make_state(image)?;
        self.lock_memory(image);
        page_sums::check(image, pid);
        Ok(userfault)
    }

    fn make_threads(&mut self, image: &Image) -> Result<(), ImageError> {
        for (own, thread) in self.threads.iter_mut().zip(&image.threads) {
            let mut maker = Maker::new(own.tid, own.place, own.mailbox);
            maker.set_signal_stack(thread);
            maker.set_thread_state(thread);
            maker.run()?;
        }
        Ok(())
    }

    /// Queues signals for the deputy, ahead of those that arrive meanwhile. The kernel only appends, so that takes a moment
    /// in which no real-time signal of their number arrives.
    fn queue_signals(&mut self, waiting: &[PendingSignal]) -> Result<(), ImageError> {
        self.append_signals(waiting)?;
        let mut queued = Vec::from_iter(waiting.iter().filter(|of| is_real_time(of)).cloned());
        if queued.is_empty() {
            return Ok(());
        }
        for attempts_left in (0..QUEUE_ATTEMPTS).rev() {
            let pending = peek(self.pid(), self.threads.iter().map(|own| own.tid))?;
            if !newer(&queued, pending).1 {
                break;
            }
            let (newer, _) = newer(&queued, self.take_signals(REAL_TIME)?);
            queued.extend(newer);
            if let ([only], 0) = (&self.threads[..], attempts_left) {
                // The signals of a thread precede all those of its process.
                queued.iter_mut().for_each(|signal| signal.tid = only.tid);
            }
            self.append_signals(&queued)?;
        }
        Ok(())
    }

    fn append_signals(&mut self, signals: &[PendingSignal]) -> Result<(), ImageError> {
        let pid = self.pid();
        let queue = |own: &mut DeputyThread<'_>| {
            queue_own(
                &mut Maker::new(own.tid, own.place, own.mailbox),
                pid,
                signals,
            )
        };
        self.threads.iter_mut().try_for_each(queue)
    }

    /// Makes the process a deputy again after a successful [`Returning::prepare`]. That has queued the signals of the image,
    /// which are still pending in the body.
    pub fn undo(&mut self, image: &Image) {
        let set = image
            .pending
            .iter()
            .fold(0, |set, own| set | 1 << (own.number().clamp(1, 64) - 1));
        // An error means that the process has ended.
        let mut waiting = self.take_signals(set).unwrap_or_default();
        for own in &image.pending {
            let is_own = |of: &PendingSignal| (of.tid, of.number()) == (own.tid, own.number());
            if let Some(at) = waiting.iter().position(is_own) {
                waiting.remove(at);
            }
        }
        let _ = self.queue_signals(&waiting);
        self.take_down(image);
    }

    /// Removes what [`Returning::prepare`] has made, wherever that has stopped. The steps fail only if
    /// they have nothing to undo, or the process has ended.
    fn take_down(&mut self, image: &Image) {
        const SIG_IGN: u64 = 1;
        let kept = self.kept();
        for (own, thread) in self.threads.iter_mut().zip(&image.threads) {
            let mut maker = Maker::new(own.tid, own.place, own.mailbox);
            // EINVAL: the thread has not registered one yet.
            maker.unregister_sequences(thread);
            let _ = maker.run();
        }
        let handled = image.actions.iter().filter(|a| a.action[0] != SIG_IGN);
        let default: Vec<SignalAction> = handled
            .map(|a| SignalAction {
                signal: a.signal,
                action: [0; 4],
            })
            .collect();
        let waiting = self.take_signals(forgotten(&default)).unwrap_or_default();
        if let Some(leader) = self.threads.first_mut() {
            let mut maker = Maker::new(leader.tid, leader.place, leader.mailbox);
            let _ = image.cpu_timers.disarm(&mut maker);
            maker.set_actions(&default);
            let _ = maker.run();
            maker.unmap_all_but(&kept);
            let _ = maker.run();
            memory_locks::release(&mut maker, image);
        }
        let _ = self.queue_signals(&waiting);
    }

    /// [Shows](crate::deputy::peak) the kernel the peak of memory in the `image`. Call it before the memory is restored.
    pub fn show_peak(&mut self, image: &Image) {
        let Some(leader) = self.threads.first_mut() else {
            return;
        };
        let mut maker = Maker::new(leader.tid, leader.place, leader.mailbox);
        crate::deputy::peak::raise(image.pid, image.spent.counts.peak_bytes, |calls| {
            for call in calls {
                maker.add(call.nr as i64, &call.args, "raise the peak of memory");
            }
            maker.run_for_result().ok().map(i64::cast_unsigned)
        });
    }

    /// Installs `filter`, made by [`sys::seccomp::counting`]: the process and its future children
    /// stop whenever they ask for CPU time.
    ///
    /// # Errors
    /// The kernel refuses; nothing has changed.
    pub fn count(&mut self, filter: &[[u8; 8]]) -> Result<(), ImageError> {
        /// Operation and flags of seccomp(2): SET_MODE_FILTER; TSYNC and TSYNC_ESRCH.
        const FILTER: u64 = 1;
        const ALL_THREADS: u64 = 1 | 16;
        let Some(leader) = self.threads.first_mut() else {
            return Err(ImageError::Refused("a process without threads".into()));
        };
        let mut maker = Maker::new(leader.tid, leader.place, leader.mailbox);
        let at = maker.data_address();
        let data = maker.mailbox.data();
        // struct sock_fprog, followed by the program.
        data[..8].copy_from_slice(&(filter.len() as u64).to_ne_bytes());
        data[8..16].copy_from_slice(&(at + 16).to_ne_bytes());
        let program = filter.as_flattened();
        data[16..16 + program.len()].copy_from_slice(program);
        let install = |maker: &mut Maker<'_>| {
            maker.add(
                libc::SYS_seccomp,
                &[FILTER, ALL_THREADS, at],
                "install a filter",
            );
            maker.run()
        };
        match install(&mut maker) {
            Err(ImageError::Step { source, .. }) if source.raw_os_error() == Some(libc::EACCES) => {
                // EACCES: the process has no privileges, so it must give up gaining any. It could
                // not gain any before either, because it is traced.
                let no_new = libc::PR_SET_NO_NEW_PRIVS as u64;
                maker.add(
                    libc::SYS_prctl,
                    &[no_new, 1, 0, 0, 0],
                    "forbid new privileges",
                );
                install(&mut maker)
            }
            done => done,
        }
    }

    /// The last step: stops the threads, removes the windows, loads registers and masks. Afterwards
    /// the threads are stopped, and the process continues when they are resumed. Returns stop
    /// signals that arrived meanwhile, to be sent again.
    ///
    /// # Errors
    /// The process is lost: it cannot continue here.
    pub fn enter(&mut self, image: &Image) -> Result<Vec<i32>, ImageError> {
        let pid = self.pid();
        let mut stops = Vec::new();
        for thread in &self.threads {
            stop(thread.tid, &mut stops)?;
        }
        let at = borrowed_instruction(pid, image).ok_or(ImageError::Stays {
            pid,
            reason: Reason::NoSyscallInstruction,
        })?;
        for window in &self.windows {
            unmap_from_outside(pid, at, *window, GEOMETRY.bytes() as u64, &mut stops)?;
        }
        for (own, thread) in self.threads.iter().zip(&image.threads) {
            load_registers(own.tid, thread)
                .map_err(ImageError::step("load the registers", own.tid))?;
        }
        if !image.filters.is_empty() {
            // The filters need a mapping for a moment, which the program's own limit may forbid.
            let _limits = raise_limits(pid);
            own_filters::restore(pid, &image.filters, self.threads.len() == 1, None)?;
        }
        Ok(stops)
    }
}

/// Creates a pair of sockets in the deputy. Returns a duplicate of the first, and the numbers of
/// both.
pub(crate) fn socket_pair(maker: &mut Maker<'_>) -> Result<(OwnedFd, [u64; 2]), ImageError> {
    let pid = maker.tid;
    let step = |doing| ImageError::step(doing, pid);
    let kind = (libc::SOCK_STREAM | libc::SOCK_CLOEXEC) as u64;
    let args = [libc::AF_UNIX as u64, kind, 0, maker.data_address()];
    maker.add(libc::SYS_socketpair, &args, "make a socket for files");
    maker.run()?;
    let data = maker.mailbox.data();
    let numbers = [0, 1].map(|index| u64::from(u32::from_ne_bytes(data.as_chunks().0[index])));
    let ours = pidfd::open(pid)
        .and_then(|process| pidfd::getfd(process.as_fd(), numbers[0] as i32))
        .map_err(step("fetch the socket for files"))?;
    Ok((ours, numbers))
}
