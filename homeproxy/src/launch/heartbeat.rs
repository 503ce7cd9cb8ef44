//! Under `--survive` a silent host is given up sooner: a false alarm costs only the work since the last snapshots.

use std::sync::Arc;
use std::time::Duration;

use protocol::messages::control::ToHost;
use sys::thread::SMALL_STACK_BYTES;

use crate::hosts::Host;
use crate::job::Job;

const INTERVAL: Duration = Duration::from_millis(500);
/// Longest silence of a host whose guests are all covered.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// Watches `host` until it is lost.
pub(crate) fn start(job: &Job, host: &Arc<Host>) {
    let (deputies, host) = (Arc::clone(&job.deputies), Arc::clone(host));
    let started = sys::thread::spawn("heartbeat", SMALL_STACK_BYTES, move || {
        while !host.is_lost() {
            host.tell(&ToHost::Heartbeat);
            std::thread::sleep(INTERVAL);
            let guests = deputies.leaders_at(&host);
            let is_covered = guests
                .iter()
                .all(|guest| guest.deputy.recovery().exposure().is_none());
            if is_covered && !guests.is_empty() {
                host.limit_silence(SILENCE_MAX);
            }
        }
    });
    if let Err(error) = started {
        tracing::warn!("the loss of a host will be noticed late: {error}");
    }
}
