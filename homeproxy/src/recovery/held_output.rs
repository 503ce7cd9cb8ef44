//! What a process has written to files, and to standard output and error, since the last snapshot.
//!
//! Such a write returns at once, and home holds its data. They are [released](super::output_writer) with the next snapshot, or when
//! the process becomes exposed. A recovery drops them: the process writes them again, or others.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use nix::fcntl::{FcntlArg, fcntl};
use sys::limits::{self, RLIMIT_FSIZE, UNLIMITED};
use sys::pidfd;
use syscalls::row::Arg;
use syscalls::wire::WireCall;

use super::effects;
use super::observed;
use super::output_writer::{Piece, Stream};
use super::outputs::{identity, link};
use super::subject::Subject;
use crate::file_facts::file_systems::is_local_at;

/// Most bytes that are held for a file or a terminal. A pipe gets only what it has room for.
const BYTES_MAX: usize = 4 << 20;
/// Most bytes of writes from the log. Their credit keeps those of a few files below it.
const LOGGED_BYTES_MAX: usize = 256 << 20;
/// Most writes that are held.
const PIECES_MAX: usize = 64 << 10;

/// The writes of one process since its snapshot, in order.
#[derive(Default)]
pub(super) struct HeldOutput {
    pieces: Vec<Piece>,
    /// Time of the first write, or of the first close that others are waiting to notice.
    since: Option<Instant>,
    bytes: usize,
    logged_bytes: usize,
    /// The regular files among their targets, by device and inode.
    files: HashSet<(u64, u64)>,
    /// By descriptor, each with the most bytes that may be held when it is written.
    streams: HashMap<i32, (Arc<Stream>, usize)>,
}

/// Returns the descriptor of a call that writes to standard output or error.
pub(super) fn printed_to(call: &WireCall<'_>) -> Option<i32> {
    let is_write = [libc::SYS_write, libc::SYS_writev].contains(&call.nr.into());
    Some(call.args[0] as i32).filter(|fd| is_write && (1..=2).contains(fd))
}

/// Whether the effect of closing descriptor `fd` of process `pid` may be held: it is a local file, or where the process prints.
pub(super) fn may_close(pid: i32, fd: i32) -> bool {
    let link = format!("/proc/{pid}/fd/{fd}");
    std::fs::metadata(&link).is_ok_and(|meta| match meta.mode() & libc::S_IFMT {
        libc::S_IFREG => is_local_at(link.as_ref()),
        libc::S_IFIFO | libc::S_IFCHR => (1..=2).contains(&fd),
        _ => false,
    })
}

/// Returns the data of a write or writev. `None`: the kernel would not take all of them.
pub(super) fn data_of(call: &WireCall<'_>) -> Option<Vec<u8>> {
    /// Pointers that the host has not resolved lie below this.
    const BASE: u64 = 1 << 62;
    (!call.wants_own_mapping() && !call.is_internal()).then_some(())?;
    let mut space = vec![0; call.space_bytes()];
    let [_, at, count, ..] = call.place(&mut space, BASE);
    let input = |at: u64, bytes: u64| {
        let from = at.checked_sub(BASE)?;
        space[..call.input_bytes()].get(from as usize..from.checked_add(bytes)? as usize)
    };
    if i64::from(call.nr) == libc::SYS_write {
        return input(at, count).map(<[u8]>::to_vec);
    }
    (count <= libc::UIO_MAXIOV as u64).then_some(())?;
    let mut data = Vec::new();
    for [at, bytes] in input(at, count * 16)?.as_chunks().0.as_chunks().0 {
        let (at, bytes) = (u64::from_ne_bytes(*at), u64::from_ne_bytes(*bytes));
        if bytes > 0 {
            data.extend_from_slice(input(at, bytes).filter(|_| data.len() <= BYTES_MAX)?);
        }
    }
    Some(data)
}

/// Opens descriptor `fd` of `deputy`, and returns how much may be held for it. `None`: only its own write would do the same.
fn open(deputy: Subject<'_>, fd: i32) -> Option<(Arc<Stream>, usize)> {
    let link = format!("/proc/{}/fd/{fd}", deputy.pid);
    let meta = std::fs::metadata(&link).ok()?;
    let is_unlimited = |pid| limits::get(pid, RLIMIT_FSIZE).is_ok_and(|of| of.soft == UNLIMITED);
    // A file without a name may be a memfd, which can be sealed.
    let is_plain = || meta.nlink() > 0 && is_unlimited(deputy.pid) && is_unlimited(0);
    (!meta.is_file() || is_local_at(link.as_ref()) && is_plain()).then_some(())?;
    let file = File::from(pidfd::getfd(deputy.pidfd, fd).ok()?);
    let flags = fcntl(&file, FcntlArg::F_GETFL).ok()?;
    let is_special = flags & (libc::O_PATH | libc::O_DIRECT | libc::O_DSYNC) != 0;
    (flags & libc::O_ACCMODE != libc::O_RDONLY && !is_special).then_some(())?;
    let room = match meta.mode() & libc::S_IFMT {
        libc::S_IFREG => BYTES_MAX,
        libc::S_IFIFO => sys::room::of(&file).ok()?,
        libc::S_IFCHR if sys::room::of(&file).ok()? > 0 => BYTES_MAX,
        _ => return None,
    };
    let stream = Stream {
        pid: deputy.pid,
        file: Arc::new(file),
        is_file: meta.is_file(),
        errors: Arc::clone(deputy.write_errors),
    };
    Some((Arc::new(stream), room))
}

impl HeldOutput {
    pub(super) fn is_empty(&self) -> bool {
        self.since.is_none()
    }

    pub(super) fn since(&self) -> Option<Instant> {
        self.since
    }

    /// Notes that something is held, from now on at the latest.
    pub(super) fn begin(&mut self) {
        self.since.get_or_insert_with(Instant::now);
    }

    /// Holds a write to descriptor `fd`. Returns its result; `None`: it has to be executed.
    pub(super) fn hold(
        &mut self,
        deputy: Subject<'_>,
        fd: i32,
        call: &WireCall<'_>,
    ) -> Option<i64> {
        (self.pieces.len() < PIECES_MAX && !deputy.write_errors.has_any()).then_some(())?;
        let (stream, room) = match self.streams.get(&fd) {
            Some(known) => known.clone(),
            None => open(deputy, fd)?,
        };
        let data = data_of(call).filter(|data| !data.is_empty())?;
        let bytes = data.len();
        (self.bytes + bytes <= room).then_some(())?;
        if stream.is_file {
            self.files.insert(identity(&stream.file.metadata().ok()?));
        }
        self.streams.insert(fd, (Arc::clone(&stream), room));
        self.begin();
        self.bytes += bytes;
        self.pieces.push(Piece {
            stream,
            at: None,
            data,
        });
        Some(bytes as i64)
    }

    /// Holds a write from the log. `None`: there is no room.
    pub(super) fn hold_logged(&mut self, piece: Piece) -> Option<()> {
        self.logged_bytes += piece.data.len();
        if self.pieces.len() >= PIECES_MAX || self.logged_bytes > LOGGED_BYTES_MAX {
            return None;
        }
        self.files
            .insert(identity(&piece.stream.file.metadata().ok()?));
        self.begin();
        self.pieces.push(piece);
        Some(())
    }

    pub(super) fn has_printed_to_file(&self) -> bool {
        self.pieces
            .iter()
            .any(|piece| piece.stream.is_file && piece.at.is_none())
    }

    /// Whether a call of process `pid` may name one of the files.
    fn is_named_by(&self, pid: i32, call: &WireCall<'_>) -> bool {
        let Some(row) = syscalls::row(call.nr) else {
            return true;
        };
        let is_held = |path: &Path| {
            std::fs::metadata(path).is_ok_and(|meta| self.files.contains(&identity(&meta)))
        };
        let by_path = |index| match call.path(index) {
            // Such a path means something else to us.
            Some(path) if observed::is_kernels(path) => true,
            Some(path) => is_held(&match (path.strip_prefix("/"), call.args[0] as i32) {
                (Ok(below), _) => Path::new(&format!("/proc/{pid}/root")).join(below),
                (_, fd) if index == 1 && fd >= 0 => link(pid, fd).join(path),
                _ => Path::new(&format!("/proc/{pid}/cwd")).join(path),
            }),
            None => false,
        };
        row.descriptors(&call.args)
            .any(|fd| is_held(&link(pid, fd)))
            || (0..row.args.len())
                .filter(|index| row.args[*index] == Arg::Path)
                .any(by_path)
    }

    /// Forgets what the descriptors are: a call may have replaced them.
    pub(super) fn forget_descriptors(&mut self) {
        self.streams.clear();
    }

    /// Whether `call` could miss the output, or may wait for an answer to it.
    pub(super) fn is_needed_by(&self, pid: i32, call: &WireCall<'_>) -> bool {
        // The host's own calls ask about a descriptor, or have an effect and so release all.
        !self.is_empty()
            && !call.is_internal()
            && printed_to(call).is_none()
            && i64::from(call.nr) != libc::SYS_close
            && (effects::follows_output(call.nr)
                || !self.files.is_empty() && self.is_named_by(pid, call))
    }

    pub(super) fn into_pieces(self) -> Vec<Piece> {
        self.pieces
    }
}
