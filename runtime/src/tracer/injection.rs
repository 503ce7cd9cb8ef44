//! Calls that a stopped thread of a running body makes for the tracer.

use std::io;

use image::ImageError;
use image::capture::maps;
use image::inject::{Injector, Loan};
use image::process_state::resend_signals::resend;

use crate::host_tid::HostTid;

/// Finds what calls of process `outer` need. `unfiltered`: they come from where workers and the program's filters let them pass.
pub(super) fn loan(outer: HostTid, unfiltered: bool) -> Result<Loan, ImageError> {
    let lines =
        maps::read(outer.raw()).map_err(ImageError::step("read the mappings", outer.raw()))?;
    let mut loan = Loan::of(outer.raw(), &lines)?;
    loan.from_nowhere |= unfiltered;
    Ok(loan)
}

/// Has thread `outer` make `calls`, and leaves it as it was. See [`loan`].
pub(super) fn inject<T>(
    outer: HostTid,
    unfiltered: bool,
    calls: impl FnOnce(&mut Injector) -> io::Result<T>,
) -> io::Result<T> {
    let mut injector = Injector::begin(
        outer.raw(),
        loan(outer, unfiltered).map_err(io::Error::other)?,
    )?;
    let result = calls(&mut injector);
    resend(outer.raw(), &injector.end()?)?;
    result
}

/// Changes the result of the call behind which thread `outer` is stopped.
pub(super) fn set_result(outer: HostTid, result: i64) -> io::Result<()> {
    outer.change_registers(|regs| regs.rax = result as u64)
}
