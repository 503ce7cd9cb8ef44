//! Calls about the memory policy of the caller, mbind(2) and its like.
//!
//! Home checks the arguments, since a program sees home's NUMA nodes. Then the body makes the call
//! with the policy in the form that its host's kernel keeps:
//! [`image::process_state::memory_policy`].

use std::sync::atomic::Ordering;
use std::time::Instant;

use image::inject::finish_call;
use image::interrupted_calls::SCRATCH_BELOW;
use image::process_state::memory_policy::{ANSWER_BYTES, MPOL_F_ADDR, NODES_MAX, Place, Policy};
use reasons::HomeCall;
use sys::PAGE_BYTES;
use sys::errno::ERESTARTNOINTR;
use sys::ptrace::Registers;
use syscalls::memory::GuestMemory;
use syscalls::row;
use zerocopy::IntoBytes;

use super::inbox::Checked;
use super::stopped_call::arguments;
use super::{Result, Tracer};
use crate::forwarding::latency::Outcome;
use crate::forwarding::own_calls::{ALLOWED_NODES, BIND, NODE_OF_DEPUTY, ROOM_FOR_NODES};
use crate::forwarding::remote_call::Worker;
use crate::forwarding::trace;
use crate::guest::{HostTid, Thread};
use crate::guest_memory::{Literal, OWN, Scratch};

const MPOL_F_NODE: u64 = 1;
const MPOL_F_MEMS_ALLOWED: u64 = 4;
const MPOL_BIND: u32 = 2;
const MPOL_PREFERRED_MANY: u32 = 5;
const MODE_FLAGS: u32 = 0xe000;
/// An address at which no process has memory, nor a deputy.
const NOWHERE: u64 = 0x1000;
/// Largest capacity of a set of nodes that is sent home: more than the kernel accepts.
const CAPACITY_MAX: u64 = 1 << 16;

const EFAULT: i64 = -(libc::EFAULT as i64);
const ENOENT: i64 = -(libc::ENOENT as i64);
const EOPNOTSUPP: i64 = -(libc::EOPNOTSUPP as i64);
const ERRORS: std::ops::Range<i64> = -4095..0;

impl Tracer {
    /// Home has checked the call at which a thread is stopped.
    pub(crate) fn finish_checked_call(
        &mut self,
        outer: HostTid,
        checked: Checked,
        started: Option<Instant>,
    ) -> Result<()> {
        let Some(thread) = self.thread(outer) else {
            return Ok(());
        };
        let regs = outer.registers()?;
        let (nr, args) = (regs.orig_rax as u32, arguments(&regs));
        let result = match checked {
            Checked::Answer(ERESTARTNOINTR) => return self.repeat_call(outer, regs),
            Checked::Answer(result) => result,
            Checked::GoHome(what) => return self.park(&thread, what),
            Checked::Set(policy) => {
                let result = self.set_policy(&thread, &regs, policy)?;
                if policy.is_some() && result != 0 && result != EFAULT {
                    let what =
                        HomeCall::described("mbind", "mbind, which its host's kernel refuses");
                    outer.set_registers(&regs)?;
                    return self.park(&thread, what);
                }
                result
            }
            Checked::Tell { node } => match self.policy_at(&thread, &regs, args[3])? {
                Ok(policy) => tell(&thread, &args, policy, node),
                Err(errno) => errno,
            },
            Checked::TakesHomeNode => match self.policy_at(&thread, &regs, args[0])? {
                Ok(Some(policy)) => {
                    let mode = policy.mode() & !MODE_FLAGS;
                    let takes_one = matches!(mode, MPOL_BIND | MPOL_PREFERRED_MANY);
                    if takes_one { 0 } else { EOPNOTSUPP }
                }
                // The address has no policy, or is not mapped.
                _ => ENOENT,
            },
        };
        trace::call(&thread, nr, &args, Outcome::Result(result), started);
        self.answer_call(outer, regs, result)
    }

    /// Has the thread make its mbind with this policy. Returns the result.
    fn set_policy(
        &mut self,
        thread: &Thread,
        regs: &Registers,
        policy: Option<Policy>,
    ) -> Result<i64> {
        let [start, bytes, ..] = arguments(regs);
        let Some(policy) = policy else {
            return self.call_instead(thread, regs, libc::SYS_mbind, [start, bytes, 0, 0, 0, 0]);
        };
        let Some((mode, nodes)) = policy.arguments(Place::Host) else {
            return Ok(-i64::from(libc::EINVAL));
        };
        let common = &thread.process.memory_shared;
        common.has_policies.store(true, Ordering::SeqCst);
        let room = Room::take(thread, regs);
        room.put(&nodes.to_le_bytes());
        let args = [start, bytes, u64::from(mode), room.at, 65, 0];
        self.call_instead(thread, regs, libc::SYS_mbind, args)
    }

    /// Returns the policy of an address of the thread's memory, or an error.
    fn policy_at(
        &mut self,
        thread: &Thread,
        regs: &Registers,
        at: u64,
    ) -> Result<Result<Option<Policy>, i64>> {
        let room = Room::take(thread, regs);
        let args = [room.at, room.at + 8, NODES_MAX, at, MPOL_F_ADDR, 0];
        let result = self.call_instead(thread, regs, libc::SYS_get_mempolicy, args)?;
        Ok(match result {
            0 => Ok(Policy::of_answer(&room.bytes(), Place::Host)),
            errno => Err(errno),
        })
    }

    /// Has a thread that is stopped before a call with `regs` make another one. The caller sets its
    /// registers afterwards. Returns the result.
    fn call_instead(
        &mut self,
        thread: &Thread,
        regs: &Registers,
        nr: i64,
        args: [u64; 6],
    ) -> Result<i64> {
        let outer = thread.outer;
        let mut other = *regs;
        other.orig_rax = nr as u64;
        [
            other.rdi, other.rsi, other.rdx, other.r10, other.r8, other.r9,
        ] = args;
        outer.set_registers(&other)?;
        Ok(finish_call(outer.raw())?.rax as i64)
    }
}

/// Memory far below a thread's stack pointer, borrowed for one call.
struct Room<'a> {
    thread: &'a Thread,
    at: u64,
    before: [u8; ANSWER_BYTES],
}

impl<'a> Room<'a> {
    fn take(thread: &'a Thread, regs: &Registers) -> Room<'a> {
        let at = regs.rsp.wrapping_sub(SCRATCH_BELOW + ANSWER_BYTES as u64) & !7;
        let mut before = [0; ANSWER_BYTES];
        thread.memory().read_some(at, &mut before);
        let room = Room { thread, at, before };
        // The stack may have to grow. Where it cannot, the call fails.
        room.put(&[0; ANSWER_BYTES]);
        room
    }

    fn put(&self, bytes: &[u8]) {
        self.thread.memory().write_some(self.at, bytes);
    }

    fn bytes(&self) -> [u8; ANSWER_BYTES] {
        let mut bytes = [0; ANSWER_BYTES];
        self.thread.memory().read_some(self.at, &mut bytes);
        bytes
    }
}

impl Drop for Room<'_> {
    fn drop(&mut self) {
        self.put(&self.before);
    }
}

/// Answers get_mempolicy for an address.
fn tell(thread: &Thread, args: &[u64; 6], policy: Option<Policy>, node: i32) -> i64 {
    let [told_at, nodes_at, capacity, at, flags, _] = *args;
    let memory = thread.memory();
    let (mode, nodes) = policy.map_or((0, 0), |policy| (policy.mode(), policy.nodes()));
    let mut told = mode as i32;
    if flags & MPOL_F_NODE != 0 {
        // Reading makes the kernel allocate the page, as it would to find the page's node.
        if memory.read(at, &mut [0]).is_err() {
            return EFAULT;
        }
        told = match nodes {
            0 => node,
            nodes => nodes.trailing_zeros() as i32,
        };
    }
    let mut set = vec![0; nodes_bytes(capacity)];
    let known = set.len().min(8);
    set[..known].copy_from_slice(&nodes.to_le_bytes()[..known]);
    let written = (told_at == 0 || memory.write(told_at, &told.to_le_bytes()).is_ok())
        && (nodes_at == 0 || memory.write(nodes_at, &set).is_ok());
    if written { 0 } else { EFAULT }
}

/// Size in bytes of a set of nodes with this capacity.
fn nodes_bytes(capacity: u64) -> usize {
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
