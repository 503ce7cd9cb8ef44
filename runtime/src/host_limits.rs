//! Hard resource limits of this node that are lower than home's, as on the login node of a server.
//!
//! They stay in force. A guest that nears one migrates home for the rest of its program, and so never meets it.

use std::fs;

use image::capture::maps;
use protocol::messages::supervisor_setup::RuntimeSetup;
use reasons::Reason;
use sys::limits::{self, RLIMIT_AS, RLIMIT_CPU, RLIMIT_DATA, RLIMIT_STACK, Resource};
use sys::proc_text::stat::{self, Field};

use crate::host_tid::HostTid;

/// Calls by which a process gets more memory.
pub(crate) const GROWING_CALLS: [i64; 4] = [
    libc::SYS_mmap,
    libc::SYS_mremap,
    libc::SYS_brk,
    libc::SYS_mprotect,
];
/// Fraction of a limit that is left for what cannot be checked ahead: the calls of other threads, and stacks that grow.
pub(crate) const RESERVE: u64 = 10;
const PAGE_BYTES: u64 = 4096;

/// Each limit, if it is lower here.
pub(crate) struct HostLimits {
    cpu_s: Option<u64>,
    address_bytes: Option<u64>,
    data_bytes: Option<u64>,
    stack_bytes: Option<u64>,
}

impl HostLimits {
    pub(crate) fn of(setup: &RuntimeSetup) -> HostLimits {
        let lower = |resource: Resource| {
            let here = limits::get(std::process::id().cast_signed(), resource)
                .ok()?
                .hard;
            (here < *setup.hard_limits.get(resource as usize)?).then_some(here)
        };
        HostLimits {
            cpu_s: lower(RLIMIT_CPU),
            address_bytes: lower(RLIMIT_AS),
            data_bytes: lower(RLIMIT_DATA),
            stack_bytes: lower(RLIMIT_STACK),
        }
    }

    /// Returns the limit of CPU time in seconds, if it is lower here.
    pub(crate) fn cpu_s(&self) -> Option<u64> {
        self.cpu_s
    }

    /// Whether the [`GROWING_CALLS`] have to be checked.
    pub(crate) fn limit_memory(&self) -> bool {
        self.address_bytes.or(self.data_bytes).is_some()
    }

    /// Returns the limit that call `nr` of thread `outer` could meet.
    pub(crate) fn met_by_call(&self, outer: HostTid, nr: i64, args: &[u64; 6]) -> Option<Reason> {
        if !self.limit_memory() || !GROWING_CALLS.contains(&nr) {
            return None;
        }
        let statm = fs::read_to_string(format!("/proc/{}/statm", outer.raw())).ok()?;
        let used = |field| Some(statm.split(' ').nth(field)?.parse::<u64>().ok()? * PAGE_BYTES);
        let near = |limit: Option<u64>, field, more: u64| {
            let total = used(field)?.saturating_add(more);
            limit.filter(|limit| more > 0 && total > limit - limit / RESERVE)
        };
        let met = |addresses, data| {
            let of_addresses = near(self.address_bytes, 0, addresses)
                .map(|limit| in_words(limit, "address space (ulimit -v)"));
            of_addresses.or_else(|| {
                Some(in_words(
                    near(self.data_bytes, 5, data)?,
                    "data (ulimit -d)",
                ))
            })
        };
        let grown = |from: u64, to: u64| met(to.saturating_sub(from), to.saturating_sub(from));
        let writable = if args[2] as i32 & libc::PROT_WRITE != 0 {
            args[1]
        } else {
            0
        };
        match nr {
            libc::SYS_mmap => met(args[1], writable),
            libc::SYS_mprotect => met(0, writable),
            libc::SYS_mremap => grown(args[1], args[2]),
            _ => {
                // The start of the heap first, since its end is slow to find.
                let start = stat::field(outer.raw(), Field::StartBrk)?;
                grown(start, args[0])?;
                let heap = maps::read(outer.raw())
                    .ok()?
                    .into_iter()
                    .rfind(|line| line.name == "[heap]");
                grown(heap.map_or(start, |line| line.end), args[0])
            }
        }
    }

    /// Returns the limit that may have kept the stack of thread `outer` from growing. The thread is about to receive SIGSEGV.
    pub(crate) fn met_by_fault(&self, outer: HostTid) -> Option<Reason> {
        /// Code of a fault at an address without a mapping, and the place of that address in `siginfo_t`.
        const SEGV_MAPERR: i32 = 1;
        const ADDRESS: usize = 16;
        let stack = self
            .stack_bytes
            .map(|limit| in_words(limit, "stack (ulimit -s)"));
        let limit =
            stack.or_else(|| Some(in_words(self.address_bytes?, "address space (ulimit -v)")))?;
        let info = outer.signal_info().ok()?;
        let address = u64::from_ne_bytes(*info[ADDRESS..].first_chunk()?);
        let stack = outer.registers().ok()?.rsp.saturating_sub(PAGE_BYTES)
            ..stat::field(outer.raw(), Field::StartStack)?;
        (sys::ptrace::SignalFields::code(&info) == SEGV_MAPERR && stack.contains(&address))
            .then_some(limit)
    }
}

fn in_words(bytes: u64, what: &str) -> Reason {
    Reason::HostLimit(format!("{} MiB of {what}", bytes >> 20))
}
