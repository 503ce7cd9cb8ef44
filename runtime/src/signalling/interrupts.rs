//! Tells home which guests would outlive Ctrl-C. Shells change that disposition all the time, so it is sampled.

use std::sync::Arc;
use std::time::Duration;

use protocol::messages::control::ToHome;

use crate::background::STACK_BYTES;
use crate::home::Home;
use crate::signals::Disposition;
use crate::threads::Threads;

const SAMPLE_EVERY: Duration = Duration::from_millis(200);

/// Starts the thread that does so.
pub(crate) fn report(threads: &Arc<Threads>, home: &Arc<Home>) -> std::io::Result<()> {
    let (threads, home, mut told) = (Arc::clone(threads), Arc::clone(home), Vec::new());
    let sample = move || loop {
        std::thread::sleep(SAMPLE_EVERY);
        let mut processes = threads.processes();
        processes
            .retain(|process| process.signals.disposition(libc::SIGINT) != Disposition::Default);
        let pids = Vec::from_iter(processes.iter().map(|process| process.pid));
        if pids != told {
            told.clone_from(&pids);
            home.tell(&ToHome::OutliveInterrupts { pids });
        }
    };
    sys::thread::spawn("interrupts", STACK_BYTES, sample).map(drop)
}
