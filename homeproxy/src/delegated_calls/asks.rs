//! The delegations that come with the reply to a forwarded call, or with an image.

use std::fs::{self, File};
use std::io::Seek;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::sync::atomic::Ordering::SeqCst;

use nix::fcntl::{FcntlArg, fcntl};
use sys::limits::{self, RLIMIT_FSIZE, UNLIMITED};
use sys::pidfd;
use vfs::attrs::Attrs;
use vfs::messages::{Ask, AskFile, Content, DelegationId, Granted, Kind, Need, OpenFile, Opened};

use super::{pipes, view};
use crate::delegations::files::attrs_of;
use crate::delegations::reservations::{Credit, credit_max};
use crate::file_facts::file_systems;
use crate::job::Job;
use crate::process::deputy::{Delegable, Deputy, DeputyThread};

/// A file of up to so many bytes comes whole with its delegation, a longer one with its first bytes.
const WHOLE_BYTES_MAX: u64 = 128 << 10;
const HEAD_BYTES: u64 = 32 << 10;
/// The first bytes of a program or a library, which is mapped.
const ELF_BYTES: usize = 4096;
/// Fewest unread bytes that are worth a search of all processes for other users of an offset.
const SEARCHED_BYTES_MIN: u64 = 256 << 10;
/// Most credit for writes that home keeps in memory until a snapshot. The write that renews it causes one.
const HELD_CREDIT_MAX: u64 = 32 << 20;
/// The number of `/dev/null`, null(4).
const NULL_DEVICE: u64 = libc::makedev(1, 3);
/// Flags with which only home may read or write.
const AT_HOME: i32 = libc::O_PATH | libc::O_DIRECT | libc::O_DSYNC | libc::O_ASYNC;

/// Grants what a call of `thread` has asked for, which has returned `result`.
pub(crate) fn grant(job: &Job, thread: &DeputyThread, ask: &Ask, result: i64) -> Granted {
    let deputy = &thread.deputy;
    if !job.setup.read_ahead || deputy.delegable == Delegable::Nothing {
        return Granted::default();
    }
    let file = |asked: AskFile| {
        let fd = asked
            .fd
            .or(i32::try_from(result).ok())
            .filter(|fd| *fd >= 0)?;
        open_file(job, thread, fd, asked)
    };
    Granted {
        view: ask.view.then(|| view::of(job, thread)),
        descriptors: ask.descriptors.then(|| view::descriptors(thread)).flatten(),
        file: ask.file.and_then(file),
        seen: deputy.host.outbox.last(),
    }
}

fn path_of(file: &File) -> Option<std::path::PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}

fn open_file(job: &Job, thread: &DeputyThread, fd: i32, asked: AskFile) -> Option<OpenFile> {
    let deputy = &*thread.deputy;
    // By its name first: closing a copy would flush a file on a network file system, and consume its error.
    let link = format!("/proc/{}/fd/{fd}", deputy.pid);
    let system = file_systems::kind_at(link.as_ref())?;
    // In a container, a file that counts CPUs may be a regular one.
    job.procfs.cpus.file(thread, fd).is_none().then_some(())?;
    let may_be_written = || {
        fs::metadata(&link)
            .is_ok_and(|meta| meta.file_type().is_fifo() || meta.rdev() == NULL_DEVICE)
    };
    let is_local = sys::file_systems::is_local(system);
    (is_local || asked.writers.is_some() && may_be_written()).then_some(())?;
    let mut theirs = File::from(pidfd::getfd(deputy.pidfd.as_fd(), fd).ok()?);
    let flags = fcntl(&theirs, FcntlArg::F_GETFL)
        .ok()
        .filter(|flags| flags & AT_HOME == 0)?;
    let attrs = attrs_of(&theirs)?;
    let reads = flags & libc::O_ACCMODE == libc::O_RDONLY;
    let writes = matches!(flags & libc::O_ACCMODE, libc::O_WRONLY | libc::O_RDWR);
    let mut file = OpenFile {
        flags,
        ..OpenFile::default()
    };
    match attrs.kind() {
        libc::S_IFCHR if writes && theirs.metadata().ok()?.rdev() == NULL_DEVICE => {
            let kind = Opened::Null;
            return Some(OpenFile { kind, ..file });
        }
        libc::S_IFIFO if writes && job.setup.write_behind && !job.setup.survive => {
            return pipes::grant(job, deputy, (fd, &theirs), file, asked.writers?);
        }
        libc::S_IFREG | libc::S_IFDIR => {}
        _ => return None,
    }
    let offset = theirs.stream_position().ok()?;
    let is_worth_a_search = match reads {
        true => attrs.size().saturating_sub(offset) >= SEARCHED_BYTES_MIN,
        false => asked.is_hot && attrs.links() == 0,
    };
    let is_private = asked.is_private
        || is_worth_a_search && job.delegations.inherited.is_private(deputy.pid, fd);
    file.offset = (is_private && flags & libc::O_APPEND == 0).then_some(offset);
    let is_held = job.takes_snapshots_on(&deputy.host);
    // Held writes need an offset: others may append, too.
    let may_defer = job.setup.write_behind
        && (!is_held
            || file.offset.is_some() && deputy.recovery().can_hold_writes(deputy.subject()));
    if reads && !asked.only_close {
        file.inode = for_reading(job, deputy, &theirs, &attrs, offset);
    } else if writes && asked.credit > 0 && may_defer {
        file.credit = asked.credit.min(credit_max(&theirs, attrs.size()));
        if is_held {
            file.credit = file.credit.min(HELD_CREDIT_MAX);
        }
        for_writing(job, deputy, fd, &theirs, &attrs, file.credit)?;
    }
    // A file that has just been opened can at least be closed without home.
    Some(file).filter(|file| file.inode.is_some() || file.credit > 0 || reads && asked.fd.is_none())
}

/// Delegates a file that a guest reads, by its path if possible, and sends its content from `offset` on.
fn for_reading(
    job: &Job,
    deputy: &Deputy,
    theirs: &File,
    attrs: &Attrs,
    offset: u64,
) -> Option<DelegationId> {
    let host = &deputy.host;
    let path = path_of(theirs).filter(|path| path.is_absolute());
    let resolves = job.setup.path_cache && host.may_resolve.load(SeqCst);
    let (id, ours, is_hashed) = job.delegations.grant(host, |server| {
        let named = (path.as_ref().filter(|_| resolves))
            .and_then(|path| server.grant(host.number, path.as_os_str().as_bytes(), Need::Open));
        let named =
            named.filter(|id| server.files.is_same(*id, attrs) && server.files.file(*id).is_some());
        let id = named.or_else(|| {
            (attrs.kind() == libc::S_IFREG).then_some(())?;
            server.grant_open(host.number, |files, id| {
                files.examine_read(id, theirs, attrs, path.as_deref())
            })
        })?;
        let is_hashed = matches!(
            server.inode(id)?.kind,
            Kind::File {
                content: Content::Hashed(_),
                ..
            }
        );
        let ours = server.files.file(id)?;
        Some((id, ours, is_hashed))
    })?;
    // A file with a digest is fetched whole or not at all, so that the host can store it.
    let bytes = match attrs.size().saturating_sub(offset) {
        rest @ ..=WHOLE_BYTES_MAX => rest,
        _ if is_hashed => ELF_BYTES as u64,
        _ => HEAD_BYTES,
    };
    let mut data = vec![0; bytes as usize];
    if attrs.kind() == libc::S_IFREG && bytes > 0 && ours.read_exact_at(&mut data, offset).is_ok() {
        if is_hashed && data.starts_with(b"\x7fELF") {
            data.truncate(ELF_BYTES);
        }
        job.delegations.grant(host, |server| {
            server.offer_content(host.number, id, offset, data)
        });
    }
    Some(id)
}

/// Reserves room for so many `bytes` of writes to descriptor `fd`.
fn for_writing(
    job: &Job,
    deputy: &Deputy,
    fd: i32,
    theirs: &File,
    attrs: &Attrs,
    bytes: u64,
) -> Option<()> {
    let is_unlimited =
        |pid| limits::get(pid, RLIMIT_FSIZE).is_ok_and(|limit| limit.soft == UNLIMITED);
    let meta = theirs.metadata().ok()?;
    (!job.mapped.shared.has(&meta) && is_unlimited(deputy.pid) && is_unlimited(0)).then_some(())?;
    // A memfd, which could be sealed, has no mount that is known.
    let is_lasting = job.delegations.grant(&deputy.host, |server| {
        let mounts = &mut server.files.mounts;
        mounts.get(attrs.mount())?;
        Some(mounts.is_busy(attrs.mount()))
    })?;

    let credit = Credit {
        host: deputy.host.number,
        bytes,
        path: path_of(theirs)?,
        meta,
        is_lasting,
    };
    job.delegations
        .reservations
        .reserve((deputy.pid, fd), theirs, credit)
}
