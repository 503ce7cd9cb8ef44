//! Restores memory and state of an image by calls of a stub: for a body on a host, and for a
//! process at home.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use sys::errno::{ERESTARTNOHAND, ERESTARTSYS};
use sys::guard_pages;
use sys::ptrace;
use sys::userfault::{self, Userfault};
use sys::{fdpass, pidfd, vm};

use crate::ImageError;
use crate::inject::batches::Maker;
use crate::page_runs;
use crate::precopy;
use crate::process_state::extended_registers;
use crate::process_state::memory_policy::Place;
use crate::process_state::registers::from_words;
use crate::restore::pages::Pages;
use crate::schema::{
    Backing, Image, LOWEST_ADDRESS, Mapping, NO_RESERVE, PAGE_BYTES, PIECE_BYTES, PageRun,
    READ_ONLY, SignalAction, TASK_END, Thread, segment_of,
};

const ARCH_MAP_VDSO_64: u64 = 0x2003;
const PR_SET_MM: u64 = 35;
const PR_SET_MM_MAP: u64 = 14;
const RSEQ_FLAG_UNREGISTER: u64 = 1;

/// A device that reports missing pages of a process's memory.
#[derive(Clone, Copy)]
pub(crate) struct Device {
    /// Descriptor of [`userfault::DEVICE`] in the process.
    pub(crate) number: u64,
    /// Whether it reports forks too, so that the child gets the same missing pages.
    pub(crate) tells_forks: bool,
}

impl Maker<'_> {
    /// Unmaps everything but these ranges, which are in order.
    pub(crate) fn unmap_all_but(&mut self, keep: &[(u64, u64)]) {
        let mut at = LOWEST_ADDRESS;
        for (start, end) in keep.iter().chain([&(TASK_END, TASK_END)]) {
            if *start > at {
                let args = [at, start - at];
                self.add(libc::SYS_munmap, &args, "unmap the former memory");
            }
            at = *end;
        }
    }

    /// Sends `files` from socket `ours` to descriptor `theirs` of the process. Returns their
    /// numbers there.
    ///
    /// # Errors
    /// The process's limit of open files is too low: none of the files is open there.
    pub(crate) fn receive_files(
        &mut self,
        ours: BorrowedFd<'_>,
        theirs: u64,
        files: &[Arc<File>],
    ) -> Result<Vec<u64>, ImageError> {
        let mut numbers = Vec::new();
        for part in files.chunks(fdpass::FDS_MAX) {
            let fds: Vec<BorrowedFd<'_>> = part.iter().map(|f| f.as_fd()).collect();
            fdpass::send(ours, b"f", &fds)
                .map_err(ImageError::step("hand over files", self.tid))?;
            let at = self.data_address();
            // struct msghdr at 0, iovec at 64, one byte at 96, control at 128.
            let control_bytes = (16 + part.len() as u64 * 4).next_multiple_of(8);
            let header = [0, 0, at + 64, 1, at + 128, control_bytes, 0, 0, at + 96, 1];
            self.mailbox.data()[..80].copy_from_slice(header.map(u64::to_ne_bytes).as_flattened());
            let flags = libc::MSG_CMSG_CLOEXEC as u64;
            self.add(libc::SYS_recvmsg, &[theirs, at, flags], "take over files");
            self.run()?;
            let data = self.mailbox.data();
            let word = |at: usize| {
                data[at..]
                    .first_chunk()
                    .map_or(0, |b| u32::from_ne_bytes(*b))
            };
            // Length of the control message, if there is one: 16 bytes, and 4 for each open file.
            let length = if word(40) < 16 { 0 } else { word(128) };
            let came = (length.saturating_sub(16) as usize / 4).min(part.len());
            numbers.extend((0..came).map(|index| u64::from(word(144 + index * 4))));
            if word(48) & libc::MSG_CTRUNC as u32 != 0 {
                for number in numbers {
                    self.add(libc::SYS_close, &[number], "close a descriptor");
                }
                self.run()?;
                let none = io::Error::from_raw_os_error(libc::EMFILE);
                return Err(ImageError::step("take over files", self.tid)(none));
            }
        }
        Ok(numbers)
    }

    /// Reduces memory that was made before the image arrived, `areas`, to what the image contains
    /// of it. Of its pages `received` are filled. Returns the remaining memory, in which exactly
    /// the pages of [`Image::before`] are filled.
    pub(crate) fn fit(
        &mut self,
        image: &Image,
        areas: &[(u64, u64)],
        received: &[PageRun],
    ) -> Result<Vec<PageRun>, ImageError> {
        let own: Vec<PageRun> = image
            .mappings
            .iter()
            .filter(|m| m.may_arrive_before())
            .map(Mapping::pages)
            .collect();
        let areas = precopy::runs_of(areas);
        let kept = page_runs::common(&areas, &own);
        for run in page_runs::without(&areas, &kept) {
            self.add(
                libc::SYS_munmap,
                &[run.start, run.count * PAGE_BYTES],
                "unmap unneeded memory",
            );
        }
        for run in page_runs::without(&page_runs::common(received, &kept), &image.before) {
            let args = [
                run.start,
                run.count * PAGE_BYTES,
                libc::MADV_DONTNEED as u64,
            ];
            self.add(libc::SYS_madvise, &args, "drop pages that have changed");
        }
        self.run()?;
        Ok(kept)
    }

    /// Makes the image's mappings except the memory that is `kept`, fills and protects them.
    /// `numbers` are the descriptors of the image's files, followed by those of its shared memory.
    /// `device` serves pages that arrive later. `place` is where the process is. Returns the
    /// descriptor for those pages. The last calls are left for the caller's next batch.
    pub(crate) fn make_memory(
        &mut self,
        image: &Image,
        pages: Pages<'_>,
        numbers: &[u64],
        device: Option<Device>,
        kept: &[PageRun],
        place: Place,
    ) -> Result<Option<Userfault>, ImageError> {
        if !image.keys.are_none() || place == Place::Home {
            self.run()?;
            image.keys.set(self)?;
        }
        self.map(image, numbers, kept, place);
        self.run()?;
        for mapping in &image.mappings {
            if let Some(policy) = mapping.policy {
                policy.set(self, mapping, place)?;
            }
        }
        let userfault = match device {
            Some(device) if !image.later.is_empty() => Some(self.watch_missing(image, device)?),
            _ => None,
        };
        self.fill(image, pages, userfault.as_ref())?;
        self.protect(image);
        self.set_memory_layout(image, &[], None);
        Ok(userfault)
    }

    /// Starts the reports of missing pages, for mappings with pages that arrive later.
    fn watch_missing(&mut self, image: &Image, device: Device) -> Result<Userfault, ImageError> {
        let tid = self.tid;
        let step = |doing| ImageError::step(doing, tid);
        let flags = (libc::O_CLOEXEC | libc::O_NONBLOCK) as u64;
        let args = [device.number, userfault::IOC_NEW, flags];
        self.add(libc::SYS_ioctl, &args, "make a userfault descriptor");
        self.run()?;
        let number = self.mailbox.result(0);
        let fetched = pidfd::open(tid)
            .and_then(|process| pidfd::getfd(process.as_fd(), number as i32))
            .map_err(step("fetch the userfault descriptor"))?;
        let args = [number as u64];
        self.add(libc::SYS_close, &args, "close the userfault descriptor");
        self.run()?;
        let userfault = Userfault::enable(fetched, device.tells_forks)
            .map_err(step("agree on userfault events"))?;
        // Reservations beside them, too: otherwise mprotect(2) of one would not join the two, and mremap(2) of both would fail.
        let mappings = image.mappings.iter();
        let lacking = Vec::from_iter(
            mappings
                .clone()
                .filter(|m| image.has_later(m))
                .map(Mapping::pages),
        );
        let is_empty = |m| !image.has_pages(m) && !image.has_before(m);
        for m in
            mappings.filter(|m| image.has_later(m) || m.is_reserved_beside(&lacking) && is_empty(m))
        {
            let watched = userfault.register(m.start, m.end - m.start);
            watched.map_err(step("watch for missing pages"))?;
        }
        Ok(userfault)
    }

    fn map(&mut self, image: &Image, numbers: &[u64], kept: &[PageRun], place: Place) {
        let first = |backing| image.mappings.iter().find(|m| m.backing == backing);
        if let Some(special) = first(Backing::Vvar).or(first(Backing::Vdso)) {
            let args = [ARCH_MAP_VDSO_64, special.start];
            self.add(libc::SYS_arch_prctl, &args, "map the vDSO");
        }
        if place == Place::Home {
            self.attach_segments(image);
        }
        for m in &image.mappings {
            let length = m.end - m.start;
            let prot = if image.has_pages(m) && !image.has_later(m) {
                m.prot | libc::PROT_WRITE
            } else {
                m.prot
            } as u64;
            let kind = if m.shared {
                libc::MAP_SHARED
            } else {
                libc::MAP_PRIVATE
            };
            let mut flags = kind | libc::MAP_FIXED_NOREPLACE;
            // Memory that was copied ahead has this flag. The rest, and what is reserved for its growth, needs it too:
            // otherwise the kernel does not join the parts, and mremap(2) of the whole fails.
            if m.reserves_nothing()
                || !page_runs::common(&[m.pages()], kept).is_empty()
                || m.is_reserved_beside(kept)
            {
                flags |= libc::MAP_NORESERVE;
            }
            if m.grows_down {
                flags |= libc::MAP_GROWSDOWN;
            }
            match m.backing {
                Backing::Vvar | Backing::Vdso => {}
                Backing::Anonymous if m.is_made_in_pieces() => self.map_in_pieces(m, flags),
                Backing::Anonymous => {
                    let flags = (flags | libc::MAP_ANONYMOUS) as u64;
                    let own = [m.pages()];
                    for run in page_runs::without(&own, kept) {
                        let args = [run.start, run.count * PAGE_BYTES, prot, flags, u64::MAX, 0];
                        self.add(libc::SYS_mmap, &args, "map memory");
                    }
                    for run in page_runs::common(&own, kept) {
                        let args = [run.start, run.count * PAGE_BYTES, prot];
                        self.add(libc::SYS_mprotect, &args, "protect memory");
                    }
                }
                Backing::Shared { object, .. }
                    if place == Place::Home && segment(image, object).is_some() =>
                {
                    let args = [m.start, length, prot];
                    self.add(libc::SYS_mprotect, &args, "protect a System V segment");
                }
                Backing::Shared { object, offset } => {
                    let fd = numbers.get(image.files.len() + object as usize);
                    let fd = fd.copied().unwrap_or(u64::MAX);
                    let args = [m.start, length, prot, flags as u64, fd, offset];
                    self.add(libc::SYS_mmap, &args, "map shared memory");
                }
                Backing::File { file, offset } => {
                    let fd = numbers.get(file as usize).copied().unwrap_or(u64::MAX);
                    let args = [m.start, length, prot, flags as u64, fd, offset];
                    self.add(libc::SYS_mmap, &args, "map a file");
                }
            }
            for advice in m.advice.iter().filter(|advice| **advice != NO_RESERVE) {
                let args = [m.start, length, *advice as u64];
                self.add(libc::SYS_madvise, &args, "give advice on memory");
            }
        }
        for run in &image.guards {
            let args = [run.start, run.bytes(), guard_pages::INSTALL as u64];
            self.add(libc::SYS_madvise, &args, "install guard pages");
        }
    }

    /// Attaches the System V segments of the image, each as a whole.
    fn attach_segments(&mut self, image: &Image) {
        let mut attached = BTreeSet::new();
        for m in &image.mappings {
            let Backing::Shared { object, offset } = m.backing else {
                continue;
            };
            let Some((id, is_read_only)) = segment(image, object) else {
                continue;
            };
            let at = m.start.wrapping_sub(offset);
            if attached.insert(at) {
                let mode = if is_read_only { libc::SHM_RDONLY } else { 0 };
                let executed = m.prot & libc::PROT_EXEC != 0;
                let flags = mode | if executed { libc::SHM_EXEC } else { 0 };
                let args = [id as u64, at, flags as u64];
                self.add(libc::SYS_shmat, &args, "attach a System V segment");
            }
        }
    }

    /// Maps memory that counts as a whole: the kernel allows each piece, and joins them.
    fn map_in_pieces(&mut self, m: &Mapping, flags: i32) {
        let flags = (flags | libc::MAP_ANONYMOUS) as u64;
        let none = libc::PROT_NONE as u64;
        let args = [m.start, m.end - m.start, none, flags, u64::MAX, 0];
        self.add(libc::SYS_mmap, &args, "reserve addresses");
        for start in (m.start..m.end).step_by(PIECE_BYTES as usize) {
            let args = [start, PIECE_BYTES.min(m.end - start), m.prot as u64];
            self.add(libc::SYS_mprotect, &args, "map memory");
        }
    }

    /// In mappings with missing pages `userfault` puts the contents in place: a plain write could
    /// fill neighbours with zeros.
    fn fill(
        &self,
        image: &Image,
        pages: Pages<'_>,
        userfault: Option<&Userfault>,
    ) -> Result<(), ImageError> {
        let (mut from, mut buffer) = (0, Vec::new());
        let mut mappings = image.mappings.iter().peekable();
        for run in &image.pages {
            let bytes = (run.count * PAGE_BYTES) as usize;
            while mappings.next_if(|m| m.end <= run.start).is_some() {}
            let watched = userfault.filter(|_| mappings.peek().is_some_and(|m| image.has_later(m)));
            let mut done = 0;
            while done < bytes {
                let at = run.start + done as u64;
                let chunk = pages.piece((at, from + done), bytes - done, &mut buffer);
                let chunk = chunk.map_err(ImageError::step("read its pages", self.tid))?;
                let written = match watched {
                    Some(userfault) => match userfault.copy(at, chunk) {
                        // Listing processes reads their arguments, which puts zeros there.
                        Err(error) if error.raw_os_error() == Some(libc::EEXIST) => {
                            vm::write(self.tid, at, &chunk[..PAGE_BYTES as usize])
                        }
                        copied => copied,
                    },
                    None => vm::write(self.tid, at, chunk),
                };
                match written {
                    Ok(n) if n > 0 => done += n,
                    Ok(_) => {
                        return Err(ImageError::step("fill memory", self.tid)(
                            io::Error::from_raw_os_error(libc::EFAULT),
                        ));
                    }
                    // EFAULT: past the end of a file mapping, where a native process has no memory
                    // either.
                    Err(e)
                        if e.raw_os_error() == Some(libc::EFAULT) && is_file(image, run.start) =>
                    {
                        done = bytes
                    }
                    Err(e) => return Err(ImageError::step("fill memory", self.tid)(e)),
                }
            }
            from += bytes;
        }
        Ok(())
    }

    fn protect(&mut self, image: &Image) {
        for m in image
            .mappings
            .iter()
            .filter(|m| m.prot & libc::PROT_WRITE == 0 && image.has_pages(m) && !image.has_later(m))
        {
            let args = [m.start, m.end - m.start, m.prot as u64];
            self.add(libc::SYS_mprotect, &args, "protect memory");
        }
        for m in image.mappings.iter().filter(|m| image.keys.have(m.key)) {
            let args = [m.start, m.end - m.start, m.prot as u64, u64::from(m.key)];
            self.add(
                libc::SYS_pkey_mprotect,
                &args,
                "give memory its protection key",
            );
        }
    }

    /// prctl(2) PR_SET_MM_MAP: where heap, stack, arguments are. Also sets the `auxiliary` vector,
    /// unless that is empty, and the descriptor of the `program`, which needs CAP_CHECKPOINT_RESTORE.
    pub(crate) fn set_memory_layout(
        &mut self,
        image: &Image,
        auxiliary: &[u64],
        program: Option<u32>,
    ) {
        let mm = image.mm;
        let words = [
            mm.start_code,
            mm.end_code,
            mm.start_data,
            mm.end_data,
            mm.start_brk,
            mm.brk,
            mm.start_stack,
            mm.arg_start,
            mm.arg_end,
            mm.env_start,
            mm.env_end,
            self.lend_words(auxiliary),
            u64::from(program.unwrap_or(u32::MAX)) << 32 | size_of_val(auxiliary) as u64,
        ];
        let at = self.lend_words(&words);
        let args = [PR_SET_MM, PR_SET_MM_MAP, at, words.len() as u64 * 8, 0];
        self.add(libc::SYS_prctl, &args, "set the memory layout");
    }

    /// Adds calls that set dispositions of signals, at most 64.
    pub(crate) fn set_actions(&mut self, actions: &[SignalAction]) {
        let words: Vec<u64> = actions.iter().take(64).flat_map(|a| a.action).collect();
        let at = self.lend_words(&words);
        for (index, action) in actions.iter().take(64).enumerate() {
            let args = [action.signal as u64, at + index as u64 * 32, 0, 8];
            self.add(libc::SYS_rt_sigaction, &args, "set a signal disposition");
        }
    }

    /// Adds a call that sets or disables the thread's signal stack.
    pub(crate) fn set_signal_stack(&mut self, thread: &Thread) {
        let at = self.lend_words(&thread.altstack);
        self.add(libc::SYS_sigaltstack, &[at, 0], "set the signal stack");
    }

    /// Adds calls that restore the state that the kernel keeps for a thread, which makes them itself.
    /// Its memory must be in place: the kernel writes to the thread's `rseq`.
    pub(crate) fn set_thread_state(&mut self, thread: &Thread) {
        let (head, bytes) = thread.robust_list;
        if bytes != 0 {
            let args = [head, bytes];
            self.add(libc::SYS_set_robust_list, &args, "set the robust list");
        }
        let args = [thread.clear_tid];
        self.add(
            libc::SYS_set_tid_address,
            &args,
            "set the address of the tid",
        );
        let (address, bytes, signature) = thread.rseq;
        if address != 0 {
            let args = [address, u64::from(bytes), 0, u64::from(signature)];
            self.add(libc::SYS_rseq, &args, "register restartable sequences");
        }
        thread.settings.add_to(self);
    }

    /// Unregisters restartable sequences, before memory is dropped.
    pub(crate) fn unregister_sequences(&mut self, thread: &Thread) {
        let (address, bytes, signature) = thread.rseq;
        if address != 0 {
            let flag = RSEQ_FLAG_UNREGISTER;
            let args = [address, u64::from(bytes), flag, u64::from(signature)];
            self.add(libc::SYS_rseq, &args, "unregister restartable sequences");
        }
    }
}

/// Returns the identifier of a System V segment, and whether the process may only read it, if that is what
/// `Image::shared[object]` is.
fn segment(image: &Image, object: u32) -> Option<(i32, bool)> {
    let number = *image.shared.get(object as usize)?;
    Some((segment_of(number)?, number & READ_ONLY != 0))
}

/// Loads the registers of a stopped thread. If the thread was interrupted in a call, the kernel
/// repeats the call when the thread resumes, or ends it for a signal.
pub(crate) fn load_registers(tid: i32, thread: &Thread) -> io::Result<()> {
    // The restart block stayed in the kernel that made it: the capture has replaced its code.
    let mut regs = from_words(&thread.registers);
    if !(ERESTARTNOHAND..=ERESTARTSYS).contains(&(regs.rax as i64)) {
        regs.orig_rax = u64::MAX;
    }
    extended_registers::load(tid, &thread.xstate)?;
    ptrace::set_registers(tid, &regs)?;
    ptrace::set_signal_mask(tid, thread.mask)
}

fn is_file(image: &Image, at: u64) -> bool {
    image
        .mappings
        .iter()
        .any(|m| m.start <= at && at < m.end && matches!(m.backing, Backing::File { .. }))
}
