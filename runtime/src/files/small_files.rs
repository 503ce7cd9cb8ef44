//! Small files that a guest opens for reading. The answer to open describes the file, with the
//! whole content if that is short (`protocol::messages::small_files`). So a compiler reads and
//! closes its headers without another round trip.
//!
//! The content is valid as long as a prefetched answer ([`prefetch`](crate::forwarding::prefetch)):
//! until the process sends another call home, receives a signal, or a short time has passed. The
//! program sees what it would have read a moment earlier. Home is told what was read and closed
//! with the next call on the lane, or within [some milliseconds](super::debt). So only the thread that
//! opened a file may use the content, and only while it has the [turn](super::turn).
//!
//! More answers are known for any thread as long: the status and the position of the file that it has just opened,
//! and that this is no terminal. Python asks for them with each module.
//!
//! Assemblers and linkers jump about in small files, with other calls in between. So the content comes again with a read
//! or a write that goes home, as long as that spares further reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use image::process_state::mapped_files::FileIdentity;
use protocol::Sender;
use protocol::messages::small_files::{CONTENT_BYTES_MAX, Look, Owed, Plain, STATUS_BYTES};
use sys::thread::Ranked;
use sys::window::CLOSED_MAX;
use syscalls::memory::GuestMemory;
use syscalls::row::{Arg, Row};
use syscalls::wire::USER_END;

use crate::files::debt::Debt;
use crate::forwarding::prefetch::{Step, lifetime};

/// How often in a row the content of a file may come again without being read.
const IN_VAIN_MAX: u8 = 3;
/// Longest write that brings the content again: such a call has to be short
/// ([`GUESS_BYTES_MAX`](protocol::messages::prefetch::GUESS_BYTES_MAX)).
const WRITE_BYTES_MAX: u64 = 4096;

/// Files that the thread of a lane has opened.
pub(crate) struct Opened {
    /// Descriptors that were opened for reading and used for nothing else.
    plain: BTreeSet<i32>,
    /// Descriptors of files whose content may come again.
    small: BTreeMap<i32, Small>,
    /// The call that is being forwarded.
    call: (i64, [u64; 6]),
    /// The plain file that the answer to the last request has described.
    last: Option<Last>,
    /// Home's answer to the last request, if that was for a private mapping.
    mapped: Option<Mapped>,
    pub(crate) debt: Arc<Debt>,
}

/// A file that home lets the guest map privately. A library is mapped in four parts, one after the
/// other.
struct Mapped {
    fd: i32,
    identity: FileIdentity,
    /// Whether home has checked that it may be executed.
    is_executable: bool,
    step: Step,
    since: Instant,
}

/// How the thread has used a small file.
#[derive(Default)]
struct Small {
    is_read: bool,
    /// How often its content was asked for since a read was answered here.
    in_vain: u8,
}

/// A plain file that home has just described.
struct Last {
    fd: i32,
    status: [u8; STATUS_BYTES],
    /// The descriptor's flag, if it is known.
    closes_on_exec: Option<bool>,
    /// All of it, if home has sent that.
    content: Option<Vec<u8>>,
    position: usize,
    step: Step,
    since: Instant,
}

impl Opened {
    pub(crate) fn new(sender: &Arc<Ranked<Sender>>) -> Opened {
        Opened {
            plain: BTreeSet::new(),
            small: BTreeMap::new(),
            call: Default::default(),
            last: None,
            mapped: None,
            debt: Arc::new(Debt::new(sender)),
        }
    }

    /// Forgets all: the lane gets another thread.
    pub(crate) fn leave(&mut self) {
        self.forget_files();
        self.debt = Arc::new(self.debt.begin_anew());
    }

    /// Forgets what the descriptors are.
    pub(crate) fn forget_files(&mut self) {
        self.plain.clear();
        self.small.clear();
        self.forget_content();
    }

    /// Descriptor `fd` was opened for reading, and is that of a plain file.
    pub(crate) fn is_plain(&mut self, fd: i32) {
        if fd <= CLOSED_MAX {
            self.plain.insert(fd);
        }
    }

    /// Learns from home's answer to a call with `look`, which has succeeded for a process that was at `step`.
    pub(crate) fn learn(&mut self, look: Look, result: i64, plain: Option<Plain<'_>>, step: Step) {
        let (_, [used, _, flags, ..]) = self.call;
        let fd = match look {
            Look::No => return,
            Look::Again => used as i32,
            Look::Kind | Look::Content => result as i32,
        };
        let is_opened = look != Look::Again;
        if is_opened {
            self.plain.remove(&fd);
            self.small.insert(fd, Small::default());
        }
        // A file that is opened for writing has no content yet.
        let is_small = |plain: Plain<'_>| match look {
            Look::Kind => plain.bytes() < CONTENT_BYTES_MAX as u64,
            _ => plain.content.is_some(),
        };
        if !plain.is_some_and(is_small) {
            self.small.remove(&fd);
        }
        if plain.is_some() && look == Look::Content {
            self.is_plain(fd);
        }
        self.last = plain.map(|plain| Last {
            fd,
            status: *plain.status,
            closes_on_exec: is_opened.then_some(flags as i32 & libc::O_CLOEXEC != 0),
            content: plain
                .content
                .filter(|_| look != Look::Kind)
                .map(<[u8]>::to_vec),
            position: plain.position as usize,
            step,
            since: Instant::now(),
        });
    }

    /// Whether the call that is being forwarded is to bring the content of its file again. `is_own` tells whether only
    /// the thread moves the position of a descriptor.
    pub(crate) fn wants_again(&mut self, is_own: impl FnOnce(i32) -> bool) -> bool {
        let (nr, [fd, _, bytes, ..]) = self.call;
        let is_short = match nr {
            libc::SYS_read => bytes <= CONTENT_BYTES_MAX as u64,
            libc::SYS_write => bytes <= WRITE_BYTES_MAX,
            _ => false,
        };
        let Some(file) = self.small.get_mut(&(fd as i32)).filter(|_| is_short) else {
            return false;
        };
        file.is_read |= nr == libc::SYS_read;
        let wants = file.is_read && file.in_vain < IN_VAIN_MAX && is_own(fd as i32);
        file.in_vain += u8::from(wants);
        wants
    }

    /// Returns the last file if it is `fd`, and still valid for a process that is at `step`.
    fn fresh(&mut self, fd: i32, step: Step) -> Option<&mut Last> {
        let is_good = |last: &&mut Last| {
            last.fd == fd && last.step == step && last.since.elapsed() < lifetime()
        };
        self.last.as_mut().filter(is_good)
    }

    /// Returns the position of `fd` if home has just described that file.
    pub(crate) fn position(&mut self, fd: i32, step: Step) -> Option<i64> {
        self.fresh(fd, step).map(|last| last.position as i64)
    }

    /// Returns the inode of `fd`, if the last answer has described it.
    pub(crate) fn inode(&self, fd: i32) -> Option<u64> {
        let last = self.last.as_ref().filter(|last| last.fd == fd)?;
        Some(u64::from_le_bytes(last.status.as_chunks().0[1]))
    }

    /// Answers fstat(2) of such a file, into address `at`.
    pub(crate) fn status(
        &mut self,
        fd: i32,
        step: Step,
        memory: &dyn GuestMemory,
        at: u64,
    ) -> Option<i64> {
        memory
            .write(at, &self.fresh(fd, step)?.status)
            .ok()
            .map(|()| 0)
    }

    /// Answers `F_GETFD` and `F_SETFD` of fcntl(2) for such a file. Home is told later.
    pub(crate) fn flag(&mut self, step: Step, &[fd, command, flag, ..]: &[u64; 6]) -> Option<i64> {
        let last = self.fresh(fd as i32, step)?;
        match command as i32 {
            libc::F_GETFD => last.closes_on_exec.map(i64::from),
            libc::F_SETFD => {
                let closes_on_exec = Some(flag as i32 & libc::FD_CLOEXEC != 0);
                if std::mem::replace(&mut last.closes_on_exec, closes_on_exec) != closes_on_exec {
                    self.debt.owe(Owed {
                        fd: fd as i32,
                        closes_on_exec,
                        ..Owed::default()
                    });
                }
                Some(0)
            }
            _ => None,
        }
    }

    /// Whether `fd` is known to be a regular file of a local file system, which does not append.
    pub(crate) fn is_regular(&self, fd: i32) -> bool {
        self.plain.contains(&fd) || self.last.as_ref().is_some_and(|last| last.fd == fd)
    }

    /// Sets the position of `fd`, of which home is told later. Returns it.
    pub(crate) fn seek(&mut self, fd: i32, to: i32) -> i64 {
        if let Some(last) = self.last.as_mut().filter(|last| last.fd == fd) {
            last.position = to as usize;
        }
        self.debt.owe(Owed {
            fd,
            seeks: Some(to),
            ..Owed::default()
        });
        to.into()
    }

    /// Reads from content that is here, for a process that is at `step`; `None`: home must.
    pub(crate) fn read(
        &mut self,
        step: Step,
        memory: &dyn GuestMemory,
        args: &[u64; 6],
    ) -> Option<i64> {
        let (fd, at, wanted) = (args[0] as i32, args[1], args[2]);
        let whole = self.fresh(fd, step)?;
        if wanted == 0 || at.checked_add(wanted)? > USER_END {
            return None;
        }
        let rest = whole
            .content
            .as_ref()?
            .get(whole.position..)
            .unwrap_or_default();
        let rest = &rest[..rest.len().min(wanted as usize)];
        let wrote = memory.write_some(at, rest);
        if wrote == 0 && !rest.is_empty() {
            return Some(-i64::from(libc::EFAULT));
        }
        whole.position += wrote;
        if let Some(file) = self.small.get_mut(&fd) {
            file.in_vain = 0;
        }
        self.debt.owe(Owed {
            fd,
            consumed: wrote as u32,
            ..Owed::default()
        });
        Some(wrote as i64)
    }

    /// Whether a close of `fd` needs no answer from home. The descriptor counts as used from now
    /// on.
    pub(crate) fn takes(&mut self, fd: i32) -> bool {
        self.small.remove(&fd);
        self.plain.remove(&fd)
    }

    /// Closes `fd`, of which home is told later.
    pub(crate) fn close(&mut self, fd: i32) {
        self.last.take_if(|last| last.fd == fd);
        self.mapped = None;
        self.debt.owe(Owed {
            fd,
            closes: true,
            ..Owed::default()
        });
    }

    /// Discards the content: it is valid only until the next request.
    pub(crate) fn forget_content(&mut self) {
        self.last = None;
        self.mapped = None;
    }

    /// Home has let a process that is at `step` map descriptor `fd` privately, with protection `prot`.
    pub(crate) fn has_mapped(&mut self, fd: i32, prot: i32, step: Step, identity: &FileIdentity) {
        self.mapped = Some(Mapped {
            fd,
            identity: identity.clone(),
            is_executable: prot & libc::PROT_EXEC != 0,
            step,
            since: Instant::now(),
        });
    }

    /// Tells home that the process has unmapped `file`.
    pub(crate) fn unmap(&mut self, file: &FileIdentity) {
        self.mapped = None;
        self.debt.unmap(file.device, file.inode);
    }

    /// Returns the file for another such mapping; `None`: home must be asked.
    pub(crate) fn maps_again(&self, fd: i32, prot: i32, step: Step) -> Option<FileIdentity> {
        let last = self.mapped.as_ref()?;
        let is_fresh = last.fd == fd && last.step == step && last.since.elapsed() < lifetime();
        let is_allowed = last.is_executable || prot & libc::PROT_EXEC == 0;
        (is_fresh && is_allowed).then(|| last.identity.clone())
    }

    /// The thread makes a call: a descriptor that is used for more than reading must be closed at
    /// home, where others may see the effect.
    pub(crate) fn mind(&mut self, row: &Row, args: &[u64; 6]) {
        self.call = (row.nr.into(), *args);
        match i64::from(row.nr) {
            libc::SYS_fcntl
                if matches!(
                    args[1] as i32,
                    libc::F_GETFD | libc::F_SETFD | libc::F_GETFL
                ) => {}
            libc::SYS_close => _ = self.takes(args[0] as i32),
            libc::SYS_close_range => self.forget_files(),
            libc::SYS_dup2 | libc::SYS_dup3 => _ = self.takes(args[1] as i32),
            libc::SYS_read
            | libc::SYS_pread64
            | libc::SYS_lseek
            | libc::SYS_fstat
            | libc::SYS_newfstatat
            | libc::SYS_statx
            | libc::SYS_fadvise64 => {}
            _ => {
                let fds = args.iter().enumerate();
                for (_, fd) in fds.filter(|(index, _)| row.arg(*index) == Arg::Fd) {
                    self.plain.remove(&(*fd as i32));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

    use protocol::Lane;

    use super::*;
    use crate::files::debt::flush_interval;
    use crate::forwarding::client::tests::ends;
    use crate::lock_order::SENDER;
    use protocol::Kind;

    /// An [`Opened`], and home's end of its lane.
    fn opened() -> (Opened, Lane) {
        let (own, home) = ends();
        let (sender, _) = own.split().unwrap();
        let sender = Arc::new(Ranked::new(&SENDER, sender));
        (Opened::new(&sender), home)
    }

    fn told(home: &mut Lane) -> Owed {
        let frame = home.recv().unwrap();
        assert_eq!(frame.kind, Kind::Owed);
        Owed::decode(frame.payload).unwrap()
    }

    #[test]
    fn pending_changes_of_one_file_are_sent_together() {
        let (opened, mut home) = opened();
        let owed = |fd, consumed, closes| Owed {
            fd,
            consumed,
            closes,
            ..Owed::default()
        };
        opened.debt.owe(owed(3, 10, false));
        opened.debt.owe(owed(3, 5, false));
        // A close cannot travel with the next call if bytes have been read.
        assert_eq!(opened.debt.take_closed(), None);
        opened.debt.owe(owed(3, 0, true));
        opened.debt.owe(owed(4, 0, true));
        assert_eq!(told(&mut home), owed(3, 15, true));
        assert_eq!(opened.debt.take_closed(), Some(4));
        opened.debt.owe(owed(5, 1, false));
        assert!(!opened.debt.pay_old());
        std::thread::sleep(flush_interval());
        assert!(opened.debt.pay_old());
        assert_eq!(told(&mut home), owed(5, 1, false));
    }

    #[test]
    fn content_comes_again_only_while_it_is_read() {
        let (mut opened, _home) = opened();
        let plain = Plain {
            status: &[0; STATUS_BYTES],
            position: 0,
            content: None,
        };
        opened.learn(Look::Kind, 3, Some(plain), (1, 1));
        let mut wants = |nr: i64, fd| {
            opened.mind(syscalls::row(nr as u32).unwrap(), &[fd, 0, 9, 0, 0, 0]);
            opened.wants_again(|_| true)
        };
        assert!(!wants(libc::SYS_write, 3) && !wants(libc::SYS_read, 4));
        assert!(wants(libc::SYS_read, 3));
        let again = (0..9).filter(|_| wants(libc::SYS_write, 3)).count();
        assert_eq!(again + 1, usize::from(IN_VAIN_MAX));
    }

    #[test]
    fn a_file_is_plain_until_something_else_is_done_with_it() {
        let (mut opened, _home) = opened();
        let row = |nr: i64| syscalls::row(nr as u32).unwrap();
        for fd in 3..8 {
            opened.is_plain(fd);
        }
        opened.learn(Look::Content, 8, None, (1, 1));
        opened.is_plain(CLOSED_MAX + 1);
        opened.mind(row(libc::SYS_pread64), &[3, 0, 0, 0, 0, 0]);
        opened.mind(row(libc::SYS_fcntl), &[4, 0, 0, 0, 0, 0]);
        opened.mind(row(libc::SYS_dup2), &[3, 5, 0, 0, 0, 0]);
        assert_eq!(opened.plain, BTreeSet::from([3, 6, 7]));
        opened.mind(row(libc::SYS_close_range), &[6, 6, 0, 0, 0, 0]);
        assert!(opened.plain.is_empty());
    }
}
