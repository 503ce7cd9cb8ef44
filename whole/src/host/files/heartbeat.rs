//! The sign of life by which home tells a busy host from one whose kernel alone still answers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::contact::BEAT_EVERY;
use sys::thread::lock;

use super::Files;
use crate::shared::threads;
use crate::shared::wire::ToHome;

/// Beats end when home has sent nothing for so long: it needs none, or would not read them.
const WANTED_FOR: Duration = Duration::from_secs(60);

/// Starts the thread. It waits for the replica's lock and for the disk as a job's calls do, so it stops when they hang.
pub(crate) fn start(files: &Arc<Files>) -> std::io::Result<()> {
    let (files, probe) = (Arc::clone(files), files.disk.new_spool());
    threads::spawn("heartbeat", move || {
        let (mut frames, mut heard) = (0, Instant::now());
        loop {
            std::thread::sleep(BEAT_EVERY);
            let state = lock(&files.state);
            let is_busy = state.is_busy;
            if std::mem::replace(&mut frames, state.heard) != state.heard {
                heard = Instant::now();
            }
            drop(state);
            if heard.elapsed() < WANTED_FOR {
                // An error is an answer, too.
                let _ = is_busy.then(|| probe.write(&[0], 0));
                files.home.send(&ToHome::Pong);
            }
        }
    })
}
