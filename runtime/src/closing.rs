//! The planned end of a runtime: a signal that would end it has home take its guests back first.

use std::io;
use std::sync::Arc;

use nix::sys::signal::{SigSet, Signal};
use protocol::messages::control::ToHome;

use crate::background::STACK_BYTES;
use crate::supervisor::Supervisor;

/// Those of a shutdown and of a terminal, and those that batch systems send as a notice.
pub(crate) fn ending() -> SigSet {
    use Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGXCPU};
    SigSet::from_iter([SIGTERM, SIGHUP, SIGINT, SIGQUIT, SIGUSR1, SIGUSR2, SIGXCPU])
}

/// Blocks these signals. Call this before there are threads, and before init: a body that is being made has its mask.
pub(crate) fn hold_signals() -> io::Result<()> {
    Ok(ending().thread_block()?)
}

/// Starts the thread that waits for one of them. Home ends the runtime when it has no guests any more.
pub(crate) fn watch(supervisor: &Arc<Supervisor>) -> io::Result<()> {
    let supervisor = Arc::clone(supervisor);
    let wait = move || {
        if let Ok(signal) = ending().wait() {
            tracing::info!("the guests leave, because of {signal}");
            supervisor.home.tell(&ToHome::Closing);
        }
    };
    sys::thread::spawn("closing", STACK_BYTES, wait).map(drop)
}
