//! The thread that sends the signals that shadows get to their processes, behind the sender's changes of files.

use std::sync::Arc;
use std::time::Duration;

use sys::thread::lock;

use super::mirror::Mirror;
use super::parts::Deputy;
use crate::shared::wire::ToHost;

/// A logout or a shutdown sends its signal to all processes. The deputy ends within this time, and then no detached job
/// gets the signal.
const OWN_END_WITHIN: Duration = Duration::from_millis(250);

pub(super) fn pass_on(deputy: &Arc<Deputy>) {
    let (shadows, is_detached) = (&deputy.shadows, lock(&deputy.state).jobs.record.is_some());
    while let signals @ [_, ..] = &shadows.next_signals()[..] {
        if is_detached {
            std::thread::sleep(OWN_END_WITHIN);
        }
        deputy.with_mirror(Mirror::catch_up_fully);
        for &(id, signal) in signals {
            let Some((pid, began)) = shadows.behind(id) else {
                continue;
            };
            if signal == libc::SIGKILL {
                shadows.forget(pid);
            }
            deputy.host.send(&ToHost::Signal { pid, began, signal });
        }
    }
}
