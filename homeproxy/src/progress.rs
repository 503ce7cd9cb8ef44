//! Shows a user at a terminal the copies of files that hold up the job.

use std::sync::Arc;
use std::time::Duration;

use node::progress::Pace;
use sys::thread::SMALL_STACK_BYTES;

use crate::accounting::report::size;
use crate::job::Job;

const LOOK_EVERY: Duration = Duration::from_millis(250);

pub(crate) fn start(job: &Arc<Job>) {
    if !job.setup.shows_progress {
        return;
    }
    let (job, mut pace) = (Arc::clone(job), Pace::default());
    // Without a thread nothing is shown.
    let _ = sys::thread::spawn("progress", SMALL_STACK_BYTES, move || {
        loop {
            std::thread::sleep(LOOK_EVERY);
            let (lasted, bytes) = job.copies.progress().unwrap_or_default();
            if pace.advance(lasted) {
                job.narrator.show(format!(
                    "copying programs and libraries to hosts: {} in {} s",
                    size(bytes),
                    lasted.as_secs()
                ));
            }
        }
    });
}
