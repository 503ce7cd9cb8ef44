//! Reads and writes of those files of `/proc/PID` that describe a body, and reads of those that [count CPUs](crate::cpus::files).
//!
//! The deputy opens such a file as any other, and all but its content stays with the kernel: the
//! descriptor, its position, its copies, the result of fstat. A read is answered here, with the
//! body's text where natively the kernel would have made it from the process's memory. Each such
//! read asks the kernel which file the descriptor refers to. To ask only about descriptors that may
//! be such files, they are noted when a file of procfs is opened, or a noted descriptor is
//! duplicated ([`open_files`]).

mod map_query;
pub(crate) mod open_files;
pub(crate) mod status;

use std::fs::{self, File};
use std::io::{Seek, SeekFrom};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use image::deputy::GEOMETRY;
use protocol::messages::map_query::{Asked, PROCMAP_QUERY};
use protocol::messages::procfs::{BodyFile, Doing, Question};
use sys::pidfd;
use sys::proc_text::stat::{Field, Stat};
use sys::thread::lock;
use sys::window::{Call, Mailbox};
use syscalls::wire::{CALL_BYTES_MAX, WireCall};

use crate::accounting::cpu_time::Accounts;
use crate::cpus::Cpus;
use crate::hosts::host::Host;
use crate::process::deputies::Deputies;
use crate::process::deputy::DeputyThread;
use crate::signals::pending::SignalWatch;
use open_files::{Named, TEXTS_MAX, Text};
use status::Circumstances;

/// `f_type` of procfs, statfs(2).
const PROC_SUPER_MAGIC: u64 = 0x9fa0;
/// Offset in a mailbox's data at which the kernel writes the `struct statfs` of an opened file, after
/// the call has read its path.
const STATFS_AT: usize = GEOMETRY.data_bytes - 128;
/// Number and interval of checks whether the tracer has seen a traced thread in a group-stop.
const STOP_LOOKS: u32 = 40;
const STOP_INTERVAL: Duration = Duration::from_micros(100);

/// Effect of a call on descriptors of procfs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Family {
    Opens,
    Duplicates,
    Reads,
    Writes,
    /// Moves data in the kernel, from the descriptor in this argument. Callers
    /// must be prepared for EINVAL, and read then.
    Moves(usize),
    /// Asks for one mapping.
    Asks,
    Other,
}

fn family(call: &WireCall<'_>) -> Family {
    match i64::from(call.nr) {
        libc::SYS_open | libc::SYS_openat | libc::SYS_openat2 => Family::Opens,
        libc::SYS_dup | libc::SYS_dup2 | libc::SYS_dup3 => Family::Duplicates,
        libc::SYS_fcntl if matches!(call.args[1] as i32, libc::F_DUPFD | libc::F_DUPFD_CLOEXEC) => {
            Family::Duplicates
        }
        libc::SYS_read
        | libc::SYS_pread64
        | libc::SYS_readv
        | libc::SYS_preadv
        | libc::SYS_preadv2 => Family::Reads,
        libc::SYS_write
        | libc::SYS_pwrite64
        | libc::SYS_writev
        | libc::SYS_pwritev
        | libc::SYS_pwritev2 => Family::Writes,
        libc::SYS_sendfile => Family::Moves(1),
        libc::SYS_splice | libc::SYS_copy_file_range => Family::Moves(0),
        libc::SYS_ioctl if call.args[1] as u32 == PROCMAP_QUERY => Family::Asks,
        _ => Family::Other,
    }
}

/// Returns the call that must follow `call` in its batch for [`note`]: fstatfs of the file that it
/// opens.
pub(crate) fn probe(call: &WireCall<'_>, base: u64) -> Option<Call> {
    let probe = || Call::new(libc::SYS_fstatfs, &[0, base + STATFS_AT as u64]).on_result();
    (family(call) == Family::Opens).then(probe)
}

/// Returns the `f_type` of the file system of the opened file, as the [`probe`] has found it.
fn file_system(mailbox: &mut Mailbox) -> Option<u64> {
    let word = mailbox.data()[STATFS_AT..].first_chunk().copied();
    word.filter(|_| mailbox.result(1) == 0)
        .map(u64::from_ne_bytes)
}

/// Notes which descriptors `call` has opened or duplicated.
pub(crate) fn note(
    procfs: &Procfs,
    thread: &DeputyThread,
    call: &WireCall<'_>,
    result: i64,
    mailbox: &mut Mailbox,
) {
    let Ok(fd @ 0..) = i32::try_from(result) else {
        return;
    };
    let files = thread.deputy.proc_files();
    match family(call) {
        Family::Opens => {
            let is_proc = file_system(mailbox) == Some(PROC_SUPER_MAGIC);
            let link = || fs::read_link(format!("/proc/{}/fd/{fd}", thread.deputy.pid));
            let is_named = |link: PathBuf| Named::parse(&link.to_string_lossy()).is_some();
            let counts_cpus = || procfs.cpus.file(thread, fd).is_some();
            files.note(fd, is_proc && link().is_ok_and(is_named) || counts_cpus());
            // The text of an earlier file with this number, which was not read to its end here.
            lock(&files.texts).retain(|(of, ..)| *of != fd);
        }
        Family::Duplicates => files.note(fd, files.is_noted(call.args[0] as i32)),
        _ => {}
    }
}

/// State for reads and writes of such files.
pub(crate) struct Procfs {
    pub(crate) cpus: Arc<Cpus>,
    pub(crate) deputies: Arc<Deputies>,
    pub(crate) signals: Arc<SignalWatch>,
    pub(crate) accounts: Arc<Accounts>,
}

/// Executes `call` if it is about a file that describes a body, or lists CPUs. Returns the result; what was read
/// is in the mailbox's data, as if the deputy had read it.
pub(crate) fn execute(
    procfs: &Procfs,
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
    call: &WireCall<'_>,
) -> Option<i64> {
    let family = family(call);
    let fd = match family {
        Family::Reads | Family::Writes | Family::Asks => call.args[0] as i32,
        Family::Moves(index) => call.args[index] as i32,
        _ => return None,
    };
    // Calls with large buffers are not handled here.
    if call.wants_own_mapping() || !thread.deputy.proc_files().is_noted(fd) {
        return None;
    }
    if family == Family::Asks {
        let result = find_mapping(procfs, thread, mailbox, call)?;
        return Some(after_signals(procfs, thread, mailbox, result));
    }
    if let Some(file) = procfs.cpus.file(thread, fd) {
        let text = || {
            procfs
                .cpus
                .text(&thread.deputy, file)
                .map(String::into_bytes)
        };
        let result = match family {
            Family::Reads => read_text(thread, mailbox, call, text)?,
            Family::Moves(_) => -i64::from(libc::EINVAL),
            _ => return None,
        };
        return Some(after_signals(procfs, thread, mailbox, result));
    }
    let open = Open::of(procfs, thread, fd)?;
    let result = match family {
        // The deputy's own file would describe other memory.
        Family::Reads | Family::Writes if open.is_host_silent() => -i64::from(libc::EIO),
        Family::Reads => open.read(mailbox, call)?,
        Family::Writes if open.named.file == BodyFile::Memory => open.write(mailbox, call)?,
        Family::Moves(_) => -i64::from(libc::EINVAL),
        _ => return None,
    };
    Some(after_signals(procfs, thread, mailbox, result))
}

/// Answers a read from the text that is kept for its file, or else from a new `text`.
fn read_text(
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
    call: &WireCall<'_>,
    text: impl FnOnce() -> Option<Vec<u8>>,
) -> Option<i64> {
    let (deputy, fd) = (&thread.deputy, call.args[0] as i32);
    // By its name first: the number may be another file's by now, and closing a copy of that could flush it.
    let link = fs::read_link(format!("/proc/{}/fd/{fd}", thread.tid)).ok()?;
    let link = link
        .to_str()
        .filter(|link| link.starts_with("/proc/") || link.starts_with("/sys/"))?;
    let file = File::from(pidfd::getfd(deputy.pidfd.as_fd(), fd).ok()?);
    // EBADF if it is not open for reading.
    file.read_at(&mut [], 0).ok()?;
    mark_read(&file, link);
    let mut texts = lock(&deputy.proc_files().texts);
    let place = Place::of(call, thread, mailbox, &file)?;
    let done = place.fill_from_text(mailbox, &mut texts, (fd, link), text)?;
    place.advance(&file, done);
    Some(done as i64)
}

/// poll(2) reports an open file of `/sys` as changed until it has been read, which a kept text would hide from the kernel.
fn mark_read(file: &File, link: &str) {
    if link.starts_with("/sys/") {
        // The guest has its text, whatever this returns.
        let _ = file.read_at(&mut [0], 0);
    }
}

/// Returns `result` after the deputy has executed a call: it stops for signals first, so that a
/// guest does not read of an event before it has the signal of it.
pub(crate) fn after_signals(
    procfs: &Procfs,
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
    result: i64,
) -> i64 {
    const ERRNO_MAX: i64 = 4095;
    match mailbox.call(Call::new(libc::SYS_getpid, &[])) {
        mark if mark < -ERRNO_MAX => mark,
        _ => {
            procfs.signals.look(&thread.deputy);
            result
        }
    }
}

/// Answers a question about a mapping: [`map_query`].
fn find_mapping(
    procfs: &Procfs,
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
    call: &WireCall<'_>,
) -> Option<i64> {
    let fd = call.args[0] as i32;
    let (file, link, named) = named(thread, fd)?;
    if named.file != BodyFile::Maps || !map_query::is_known(&file) {
        return None;
    }
    let text = match Open::of(procfs, thread, fd) {
        Some(open) => open.text()?,
        // The process is at home.
        None => fs::read(link).ok()?,
    };
    let base = thread.place.address + mailbox.data_offset();
    let at = call.place(mailbox.data(), base)[2].checked_sub(base)?;
    let room = mailbox.data().get_mut(usize::try_from(at).ok()?..)?;
    let mut asked = Asked::from_bytes(room)?;
    match map_query::answer(&mut asked, &text) {
        Ok(()) => {
            room.get_mut(..Asked::BYTES)?
                .copy_from_slice(asked.as_bytes());
            Some(0)
        }
        Err(errno) => Some(-i64::from(errno)),
    }
}

/// Returns a duplicate of descriptor `fd` of a deputy, and the link to its file, if that describes
/// a process.
fn named(thread: &DeputyThread, fd: i32) -> Option<(File, String, Named)> {
    let file = File::from(pidfd::getfd(thread.deputy.pidfd.as_fd(), fd).ok()?);
    let link = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()?;
    let link = link.to_str()?.to_owned();
    let named = Named::parse(&link)?;
    Some((file, link, named))
}

/// An open file that describes a body.
struct Open<'a> {
    procfs: &'a Procfs,
    /// The thread that uses the file.
    user: &'a DeputyThread,
    fd: i32,
    /// A duplicate of the deputy's descriptor, with the same position.
    file: File,
    link: String,
    named: Named,
    subject: Arc<DeputyThread>,
}

impl<'a> Open<'a> {
    fn of(procfs: &'a Procfs, user: &'a DeputyThread, fd: i32) -> Option<Self> {
        let (file, link, named) = named(user, fd)?;
        let subject = procfs.deputies.thread(named.tid)?;
        Some(Open {
            procfs,
            user,
            fd,
            file,
            link,
            named,
            subject,
        })
    }

    fn question(&self, doing: Doing, position: u64, bytes: usize) -> Question {
        Question {
            tid: self.named.tid,
            of_thread: self.named.of_thread,
            file: self.named.file,
            doing,
            position,
            bytes: bytes as u64,
        }
    }

    fn read(&self, mailbox: &mut Mailbox, call: &WireCall<'_>) -> Option<i64> {
        // EBADF if it is not open for reading.
        self.file.read_at(&mut [], 0).ok()?;
        // One reader at a time, as with the kernel's lock of the position.
        let mut texts = lock(&self.user.deputy.proc_files().texts);
        let place = Place::of(call, self.user, mailbox, &self.file)?;
        let wanted = place.bytes();
        let done = if self.named.file.is_positional() {
            let question = self.question(Doing::Read, place.position, wanted);
            let (answer, bytes) = self.host()?.inspector.ask(&question, &[])?;
            if answer.errno != 0 {
                return Some(-i64::from(answer.errno));
            }
            place.fill(mailbox, &bytes)
        } else {
            place.fill_from_text(mailbox, &mut texts, (self.fd, &self.link), || self.text())?
        };
        place.advance(&self.file, done);
        Some(done as i64)
    }

    fn write(&self, mailbox: &mut Mailbox, call: &WireCall<'_>) -> Option<i64> {
        // EBADF if it is not open for writing.
        self.file.write_at(&[], 0).ok()?;
        let place = Place::of(call, self.user, mailbox, &self.file)?;
        let question = self.question(Doing::Write, place.position, place.bytes());
        let data = place.gather(mailbox);
        let (answer, _) = self.host()?.inspector.ask(&question, &data)?;
        if answer.errno != 0 {
            return Some(-i64::from(answer.errno));
        }
        place.advance(&self.file, answer.bytes as usize);
        Some(answer.bytes as i64)
    }

    /// Returns the host of the body that the file describes.
    fn host(&self) -> Option<Arc<Host>> {
        let thread = self.procfs.deputies.thread(self.subject.tid)?;
        Some(Arc::clone(&thread.deputy.host))
    }

    /// Whether that host is there, and cannot be asked.
    fn is_host_silent(&self) -> bool {
        let host = &self.subject.deputy.host;
        !host.is_lost() && !host.inspector.is_open()
    }

    /// Returns the whole text as the guest is to see it.
    fn text(&self) -> Option<Vec<u8>> {
        let question = self.question(Doing::Text, 0, 0);
        let host = self.host();
        let asked = host.and_then(|host| host.inspector.ask(&question, &[]));
        let answer = asked.as_ref().map(|of| of.0).unwrap_or_default();
        let body = asked.filter(|_| answer.errno == 0).map(|(_, text)| text);
        let merge = match self.named.file {
            BodyFile::Stat => status::stat,
            BodyFile::Status => status::status,
            // Without a body the deputy's own text is the best there is.
            _ => return body,
        };
        let (mut deputy, is_stopped) = self.deputys_text()?;
        if matches!(self.named.file, BodyFile::Status) {
            deputy = self
                .procfs
                .accounts
                .hide_filter(self.subject.deputy.pid, deputy);
        }
        let circumstances = Circumstances {
            is_reader: self.user.tid == self.subject.tid,
            is_stopped,
            waits_at_home: answer.waits_at_home,
            runs: match answer.waits_at_home {
                true => !sleeps_in_call(&self.subject),
                // The body has not arrived, or has left.
                false => answer.errno == libc::ESRCH,
            },
            elsewhere: {
                let thread = self.named.of_thread.then_some(self.named.tid);
                self.procfs
                    .accounts
                    .in_ticks(self.subject.deputy.pid, thread)
            },
        };
        let body = body.as_deref().map(String::from_utf8_lossy);
        Some(merge(&deputy, body.as_deref(), circumstances).into_bytes())
    }

    /// Returns the deputy's own text, and whether it is in a group-stop. A traced thread shows as
    /// traced in either case; only its tracer knows.
    fn deputys_text(&self) -> Option<(String, bool)> {
        for look in 0.. {
            let bytes = fs::read(&self.link).ok()?;
            let text = String::from_utf8_lossy(&bytes).into_owned();
            let is_traced = match self.named.file {
                BodyFile::Stat => Stat::of(&text).get(Field::State) == Some('t'),
                _ => text.contains("\nState:\tt"),
            };
            let is_stopped = self.subject.is_stopped.load(Ordering::SeqCst);
            if !is_traced || is_stopped || look == STOP_LOOKS {
                return Some((text, is_traced && is_stopped));
            }
            std::thread::sleep(STOP_INTERVAL);
        }
        None
    }
}

/// Whether a deputy's `thread` sleeps in a call of its guest, and not in its wait for one.
fn sleeps_in_call(thread: &DeputyThread) -> bool {
    if !thread.is_in_call() {
        return false;
    }
    // proc_pid_syscall(5): the last word is the instruction pointer, unless the thread is running.
    let Ok(call) = sys::proc_text::read(format!("/proc/{}/syscall", thread.tid)) else {
        return true;
    };
    let calling = thread.place.address + sys::stub::calling_offset();
    call.trim_end().ends_with(&format!(" {calling:#x}"))
}

/// Position of a read or write: in the file, and in the mailbox's data.
struct Place {
    position: u64,
    /// Whether the call uses the file's own position, and moves it.
    moves: bool,
    buffers: Vec<Range<usize>>,
}

impl Place {
    /// Returns `None` for arguments that the deputy's kernel would refuse, too.
    fn of(
        call: &WireCall<'_>,
        thread: &DeputyThread,
        mailbox: &mut Mailbox,
        file: &File,
    ) -> Option<Place> {
        let base = thread.place.address + mailbox.data_offset();
        let args = call.place(mailbox.data(), base);
        let given = match i64::from(call.nr) {
            libc::SYS_read | libc::SYS_write | libc::SYS_readv | libc::SYS_writev => None,
            libc::SYS_preadv2 | libc::SYS_pwritev2 if args[3] == u64::MAX => None,
            _ => Some(args[3]),
        };
        let position = match given {
            Some(position) => position,
            None => { file }.stream_position().ok()?,
        };
        let data = mailbox.data();
        let range = |at: u64, bytes: u64| {
            let start = usize::try_from(at.checked_sub(base)?).ok()?;
            let end = start.checked_add(usize::try_from(bytes).ok()?)?;
            data.get(start..end).map(|_| start..end)
        };
        let buffers = match i64::from(call.nr) {
            libc::SYS_read | libc::SYS_write | libc::SYS_pread64 | libc::SYS_pwrite64 => {
                match args[2] {
                    0 => Vec::new(),
                    bytes => vec![range(args[1], bytes)?],
                }
            }
            _ => {
                let vectors = range(args[1], args[2].checked_mul(16)?)?;
                let word = |bytes: &[u8]| bytes.iter().rev().fold(0, |n, b| n << 8 | u64::from(*b));
                data[vectors]
                    .chunks_exact(16)
                    .map(|vector| (word(&vector[..8]), word(&vector[8..])))
                    .filter(|(_, bytes)| *bytes > 0)
                    .map(|(at, bytes)| range(at, bytes))
                    .collect::<Option<_>>()?
            }
        };
        Some(Place {
            position,
            moves: given.is_none(),
            buffers,
        })
    }

    fn bytes(&self) -> usize {
        let bytes: usize = self.buffers.iter().map(Range::len).sum();
        bytes.min(CALL_BYTES_MAX)
    }

    /// Copies `from` into the buffers. Returns how many bytes fitted.
    fn fill(&self, mailbox: &mut Mailbox, from: &[u8]) -> usize {
        let mut done = 0;
        for buffer in &self.buffers {
            let part = buffer.len().min(from.len() - done);
            mailbox.data()[buffer.start..buffer.start + part]
                .copy_from_slice(&from[done..done + part]);
            done += part;
        }
        done
    }

    /// Copies from the text of a file into the buffers. A text that was read in part is among `texts`.
    fn fill_from_text(
        &self,
        mailbox: &mut Mailbox,
        texts: &mut Vec<Text>,
        (fd, link): (i32, &str),
        make: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Option<usize> {
        let known = texts.iter().position(|of| (of.0, &*of.1) == (fd, link));
        let known = known.map(|at| texts.swap_remove(at).2);
        let text = match known.filter(|_| self.position > 0) {
            Some(text) => text,
            None => make()?,
        };
        let rest = usize::try_from(self.position).ok();
        let rest = rest.and_then(|at| text.get(at..)).unwrap_or(&[]);
        let done = self.fill(mailbox, rest);
        if done > 0 && texts.len() < TEXTS_MAX {
            texts.push((fd, link.to_owned(), text));
        }
        Some(done)
    }

    fn gather(&self, mailbox: &mut Mailbox) -> Vec<u8> {
        let mut all = Vec::with_capacity(self.bytes());
        for buffer in &self.buffers {
            all.extend_from_slice(&mailbox.data()[buffer.clone()]);
        }
        all.truncate(CALL_BYTES_MAX);
        all
    }

    fn advance(&self, mut file: &File, done: usize) {
        if self.moves && done > 0 {
            // Fails only beyond the highest position, where nothing is read.
            let _ = file.seek(SeekFrom::Start(self.position + done as u64));
        }
    }
}
