//! process_vm_readv(2), process_vm_writev(2): executed here between two bodies of this host, after
//! home has checked the permission. With any other process, at home.

use reasons::HomeCall;
use syscalls::memory::GuestMemory;
use zerocopy::IntoBytes;

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;
use crate::guest_memory::{Literal, OWN};
use crate::own_calls::PROBE_MEMORY;

/// Longest array of ranges.
const RANGES_MAX: u64 = 1024;
/// Most bytes that one call moves (`MAX_RW_COUNT`).
const MOVED_BYTES_MAX: u64 = 0x7fff_f000;
/// Bytes that are moved at a time.
const PIECE_BYTES: u64 = 256 << 10;
/// An address at which no process has memory, nor a deputy.
const NOWHERE: u64 = 0x1000;

const EFAULT: i64 = -(libc::EFAULT as i64);
const EINVAL: i64 = -(libc::EINVAL as i64);

pub(super) fn copy(worker: &mut Worker, call: Syscall) -> Verdict {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let [pid, own_at, own_count, other_at, other_count, flags] = *args;
    let Some(other) = worker.supervisor.threads.at_home(pid as i32) else {
        return worker.migrate_home(thread, HomeCall::named(row.name));
    };
    if other.process.is_leaving()
        || worker.supervisor.settings.survive && other.process.pid != thread.process.pid
    {
        return worker.migrate_home(thread, HomeCall::named(row.name));
    }
    if flags != 0 {
        return Verdict::Answer(EINVAL);
    }
    let memory = thread.memory();
    let ranges = |at, count| Ranges::read(&memory, at, count);
    let own = match ranges(own_at, own_count) {
        Ok(own) if own.bytes() == 0 => return Verdict::Answer(0),
        Ok(own) => own,
        Err(errno) => return Verdict::Answer(errno),
    };
    let others = match ranges(other_at, other_count) {
        Ok(others) if others.bytes() == 0 => return Verdict::Answer(0),
        Ok(others) => others,
        Err(errno) => return Verdict::Answer(errno),
    };
    // MPI makes such a call for each message.
    let credentials = [thread, &other].map(|of| of.process.memory.credentials());
    if !thread.permissions.has(other.tid, credentials) {
        // EFAULT: the home kernel has granted access, for it accesses the memory only after that.
        let (probe, range) = ([pid, OWN, 1, OWN, 1, 0], [NOWHERE, 1]);
        match worker.internal_call(thread, &PROBE_MEMORY, &probe, &Literal(range.as_bytes())) {
            Verdict::Answer(EFAULT) => {}
            answer => return answer,
        }
        thread.permissions.add(other.tid, credentials);
    }
    worker.supervisor.files.share_memory(thread, &other);
    let theirs = other.memory();
    let moved = if i64::from(row.nr) == libc::SYS_process_vm_readv {
        move_bytes(others, &theirs, own, &memory)
    } else {
        move_bytes(own, &memory, others, &theirs)
    };
    Verdict::Answer(if moved == 0 { EFAULT } else { moved as i64 })
}

/// Copies until one side has no more bytes, or cannot be accessed. Returns the number of bytes.
fn move_bytes(
    mut from: Ranges,
    source: &dyn GuestMemory,
    mut to: Ranges,
    target: &dyn GuestMemory,
) -> u64 {
    let mut piece = Vec::new();
    let mut moved = 0;
    while let (Some([from_at, there]), Some([to_at, room])) = (from.next(), to.next()) {
        let bytes = there
            .min(room)
            .min(PIECE_BYTES)
            .min(MOVED_BYTES_MAX - moved);
        sys::buffer::resize(&mut piece, bytes as usize);
        let got = source.read_some(from_at, &mut piece);
        let put = target.write_some(to_at, &piece[..got]) as u64;
        moved += put;
        if put < bytes || moved == MOVED_BYTES_MAX {
            break;
        }
        from.skip(bytes);
        to.skip(bytes);
    }
    moved
}

/// The rest of an array of ranges, in reverse order.
struct Ranges(Vec<[u64; 2]>);

impl Ranges {
    /// Reads an array of ranges as the kernel does, or returns the kernel's error.
    fn read(memory: &dyn GuestMemory, at: u64, count: u64) -> Result<Ranges, i64> {
        if count > RANGES_MAX {
            return Err(EINVAL);
        }
        let mut ranges = vec![[0u64; 2]; count as usize];
        memory.read(at, ranges.as_mut_bytes()).map_err(|_| EFAULT)?;
        if ranges.iter().any(|[_, length]| *length > i64::MAX as u64) {
            return Err(EINVAL);
        }
        ranges.reverse();
        Ok(Ranges(ranges))
    }

    fn bytes(&self) -> u64 {
        let lengths = self.0.iter().map(|[_, length]| *length);
        lengths.fold(0, u64::saturating_add)
    }

    /// The address of the next bytes, and their number.
    fn next(&mut self) -> Option<[u64; 2]> {
        while self.0.last().is_some_and(|[_, length]| *length == 0) {
            self.0.pop();
        }
        self.0.last().copied()
    }

    fn skip(&mut self, bytes: u64) {
        if let Some([at, length]) = self.0.last_mut() {
            *at = at.wrapping_add(bytes);
            *length -= bytes;
        }
    }
}
