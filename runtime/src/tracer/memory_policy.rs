//! Calls about the memory policy of the caller, mbind(2) and its like.
//!
//! Home [checks](crate::handlers::memory_policy) the arguments. Then the body makes the call
//! with the policy in the form that its host's kernel keeps:
//! [`image::process_state::memory_policy`].

use std::time::Instant;

use image::inject::finish_call;
use image::interrupted_calls::SCRATCH_BELOW;
use image::process_state::memory_policy::{ANSWER_BYTES, MPOL_F_ADDR, NODES_MAX, Place, Policy};
use reasons::HomeCall;
use sys::errno::ERESTARTNOINTR;
use sys::ptrace::Registers;
use syscalls::memory::GuestMemory;

use super::stopped_call::arguments;
use super::{Result, Tracer};
use crate::call::trace;
use crate::guest::Thread;
use crate::handlers::memory_policy::{MPOL_F_NODE, nodes_bytes};
use crate::host_tid::HostTid;
use crate::inbox::Checked;
use crate::latency::Outcome;

const MPOL_BIND: u32 = 2;
const MPOL_PREFERRED_MANY: u32 = 5;
const MODE_FLAGS: u32 = 0xe000;
const EFAULT: i64 = -(libc::EFAULT as i64);
const ENOENT: i64 = -(libc::ENOENT as i64);
const EOPNOTSUPP: i64 = -(libc::EOPNOTSUPP as i64);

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
        thread.process.memory.note_policy();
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
