//! Tells home which guests handle Ctrl-C, the quit key and Ctrl-Z. Shells change those dispositions all the time, so they are sampled.

use std::sync::Arc;
use std::time::Duration;

use protocol::messages::control::ToHome;

use crate::background::STACK_BYTES;
use crate::home::Home;
use crate::signals::Disposition;
use crate::threads::Threads;

const SAMPLE_EVERY: Duration = Duration::from_millis(200);
const KEYS: [i32; 3] = [libc::SIGINT, libc::SIGQUIT, libc::SIGTSTP];

/// Starts the thread that does so.
pub(crate) fn report(threads: &Arc<Threads>, home: &Arc<Home>) -> std::io::Result<()> {
    let (threads, home, mut told) = (Arc::clone(threads), Arc::clone(home), Vec::new());
    let sample = move || loop {
        std::thread::sleep(SAMPLE_EVERY);
        let mut handlers = Vec::new();
        for process in threads.processes() {
            let is_handled = |key: &i32| process.signals.disposition(*key) != Disposition::Default;
            handlers.extend(
                KEYS.into_iter()
                    .filter(is_handled)
                    .map(|key| (process.pid, key)),
            );
        }
        if handlers != told {
            told.clone_from(&handlers);
            home.tell(&ToHome::KeyHandlers { handlers });
        }
    };
    sys::thread::spawn("interrupts", STACK_BYTES, sample).map(drop)
}
