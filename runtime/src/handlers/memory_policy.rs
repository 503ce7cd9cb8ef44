//! Home checks the arguments of mbind(2) and its like, since a program sees home's NUMA nodes. These calls stop their thread for
//! the tracer, which does the rest (`tracer/memory_policy.rs`).

use image::process_state::memory_policy::{MPOL_F_ADDR, NODES_MAX, Place, Policy};
use reasons::HomeCall;
use sys::PAGE_BYTES;
use syscalls::memory::GuestMemory;
use syscalls::row;
use zerocopy::IntoBytes;

use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::guest_memory::{Literal, OWN, Scratch};
use crate::inbox::Checked;
use crate::own_calls::{ALLOWED_NODES, BIND, NODE_OF_DEPUTY, ROOM_FOR_NODES};

pub(crate) const MPOL_F_NODE: u64 = 1;
const MPOL_F_MEMS_ALLOWED: u64 = 4;
/// An address at which no process has memory, nor a deputy.
const NOWHERE: u64 = 0x1000;
/// Largest capacity of a set of nodes that is sent home: more than the kernel accepts.
const CAPACITY_MAX: u64 = 1 << 16;

const EFAULT: i64 = -(libc::EFAULT as i64);
const ENOENT: i64 = -(libc::ENOENT as i64);
const ERRORS: std::ops::Range<i64> = -4095..0;

/// Size in bytes of a set of nodes with this capacity.
pub(crate) fn nodes_bytes(capacity: u64) -> usize {
    (capacity.min(CAPACITY_MAX).saturating_sub(1).div_ceil(64) * 8) as usize
}

/// Reads the first 64 nodes of a set; `None`: it has others, too.
fn read_nodes(thread: &Thread, at: u64, capacity: u64) -> Result<Option<u64>, i64> {
    let bytes = nodes_bytes(capacity);
    if at == 0 || bytes == 0 {
        return Ok(Some(0));
    }
    let mut words = vec![0u64; bytes / 8];
    thread
        .memory()
        .read(at, words.as_mut_bytes())
        .map_err(|_| EFAULT)?;
    // The kernel ignores the rest of the last word.
    let rest = (capacity - 1) % 64;
    if let Some(last) = words.last_mut()
        && rest != 0
    {
        *last &= (1 << rest) - 1;
    }
    let others = words[1..].iter().any(|word| *word != 0);
    Ok((!others).then_some(words[0]))
}

/// Returns an unmapped range for which the home kernel finds the same errors as for this one.
fn nowhere(start: u64, bytes: u64) -> (u64, u64) {
    let whole = bytes.wrapping_add(PAGE_BYTES - 1) & !(PAGE_BYTES - 1);
    let bytes = match start.checked_add(whole) {
        _ if whole == 0 => 0,
        Some(_) => PAGE_BYTES,
        // Beyond the end of the address space.
        None => u64::MAX - PAGE_BYTES + 1,
    };
    (NOWHERE | (start % PAGE_BYTES), bytes)
}

/// Has home check a call. `None`: the thread is gone.
pub(crate) fn check(
    worker: &mut Worker,
    thread: &Thread,
    nr: u64,
    args: &[u64; 6],
) -> Option<Checked> {
    match nr as i64 {
        libc::SYS_mbind => check_bind(worker, thread, args),
        libc::SYS_get_mempolicy => check_get(worker, thread, args),
        _ => {
            let (start, bytes) = nowhere(args[0], args[1]);
            let asked = [start, bytes, args[2], args[3], 0, 0];
            match at_home(worker, thread, nr, &asked)? {
                // The kernel accesses the memory only when all else is right.
                ENOENT => Some(Checked::TakesHomeNode),
                result => Some(Checked::Answer(result)),
            }
        }
    }
}

/// Makes the call at home as the table describes it.
fn at_home(worker: &mut Worker, thread: &Thread, nr: u64, args: &[u64; 6]) -> Option<i64> {
    let row = row(nr as u32)?;
    worker
        .internal_call(thread, row, args, &thread.memory())
        .result()
}

fn check_bind(worker: &mut Worker, thread: &Thread, args: &[u64; 6]) -> Option<Checked> {
    let [start, bytes, mode, nodes_at, capacity, flags] = *args;
    let (start, bytes) = nowhere(start, bytes);
    let capacity = capacity.min(CAPACITY_MAX);
    let asked = [start, bytes, mode, nodes_at, capacity, flags];
    let result = worker
        .internal_call(thread, &BIND, &asked, &thread.memory())
        .result()?;
    // The kernel accesses the memory only when all else is right.
    if result != EFAULT {
        return Some(Checked::Answer(result));
    }
    let nodes = match read_nodes(thread, nodes_at, capacity) {
        Err(errno) => return Some(Checked::Answer(errno)),
        Ok(nodes) => nodes,
    };
    let mut allowed = 0;
    if nodes != Some(0) {
        let room = Scratch::new([0u64; 16]);
        let asked = [0, OWN, NODES_MAX, 0, MPOL_F_MEMS_ALLOWED, 0];
        let result = worker
            .internal_call(thread, &ALLOWED_NODES, &asked, &room)
            .result()?;
        if ERRORS.contains(&result) {
            return Some(Checked::Answer(result));
        }
        allowed = room.into_inner()[0];
    }
    let policy = nodes.map(|nodes| Policy::of_arguments(mode as u32, nodes, allowed));
    let fits = |policy: &Option<Policy>| policy.is_none_or(|p| p.arguments(Place::Host).is_some());
    Some(match policy.filter(fits) {
        Some(policy) => Checked::Set(policy),
        None => Checked::GoHome(HomeCall::described(
            "mbind",
            "mbind to more nodes than a host can remember",
        )),
    })
}

fn check_get(worker: &mut Worker, thread: &Thread, args: &[u64; 6]) -> Option<Checked> {
    let [_, nodes_at, capacity, _, flags, _] = *args;
    if flags & !MPOL_F_NODE != MPOL_F_ADDR {
        // The thread's own policy, which its deputy has as well, or an error.
        let result = at_home(worker, thread, libc::SYS_get_mempolicy as u64, args)?;
        return Some(Checked::Answer(result));
    }
    if nodes_at != 0 {
        let capacity = capacity.min(CAPACITY_MAX);
        let asked = [0, OWN, capacity, 0, MPOL_F_MEMS_ALLOWED, 0];
        let nothing = Literal(&[]);
        let result = worker
            .internal_call(thread, &ROOM_FOR_NODES, &asked, &nothing)
            .result()?;
        if result != 0 {
            return Some(Checked::Answer(result));
        }
    }
    if flags & MPOL_F_NODE == 0 {
        return Some(Checked::Tell { node: 0 });
    }
    let node = node_of_home(worker, thread)?;
    Some(Checked::Tell { node })
}

/// Returns the node that has memory of the thread's deputy. `None`: the thread is gone.
pub(crate) fn node_of_home(worker: &mut Worker, thread: &Thread) -> Option<i32> {
    let room = Scratch::new([0i32; 4]);
    let flags = MPOL_F_NODE | MPOL_F_ADDR;
    let asked = [OWN, 0, 0, OWN + 8, flags, 0];
    worker
        .internal_call(thread, &NODE_OF_DEPUTY, &asked, &room)
        .result()?;
    Some(room.into_inner()[0])
}
