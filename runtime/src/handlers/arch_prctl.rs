//! arch_prctl(2): a program does not see that its CPUID faults, and can make it fault for itself only at home.

use reasons::HomeCall;
use sys::cpuid::{ARCH_GET_CPUID, ARCH_SET_CPUID};

use crate::call::{Syscall, Verdict};
use crate::forwarding::worker::Worker;

pub(super) fn control(worker: &mut Worker, call: Syscall) -> Verdict {
    match u64::from(call.args[0] as u32) {
        _ if !worker.supervisor.processor.intercepts() => Verdict::Native,
        ARCH_GET_CPUID => Verdict::Answer(1),
        ARCH_SET_CPUID => {
            worker.migrate_home(call.thread, HomeCall::named(call.row.name).for_good())
        }
        _ => Verdict::Native,
    }
}
