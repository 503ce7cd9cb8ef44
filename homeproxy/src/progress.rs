//! Shows the user the copies of files that hold up the job.

use std::sync::Arc;
use std::time::Duration;

use node::progress::{Audience, Pace};
use sys::thread::SMALL_STACK_BYTES;

use crate::accounting::report::size;
use crate::job::Job;

const LOOK_EVERY: Duration = Duration::from_millis(250);

pub(crate) fn start(job: &Arc<Job>) {
    if job.setup.audience == Audience::Nobody || job.setup.cluster.is_none() {
        return;
    }
    let (job, mut pace) = (Arc::clone(job), Pace::new(job.setup.audience));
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
