//! Children whose parents were killed while they forked. The kernel does not report their births, so
//! they get no bodies, and home ends their deputies.

use std::time::{Duration, Instant};

use protocol::messages::control::ToHome;

use crate::guest::HostTid;
use crate::tracer::Tracer;

/// Time after which the event of a birth is lost.
const EVENT_MAX: Duration = Duration::from_secs(2);
/// Interval at which such births are checked.
pub(crate) const ORPHANS_LOOK: Duration = Duration::from_millis(500);

impl Tracer {
    /// Reports that the child with this pid at home gets no body. 0: home has not given it one.
    pub(crate) fn report_unborn(&self, pid: i32) {
        if pid > 1 {
            self.tell(&ToHome::Unborn { pid });
        }
    }

    /// Ends what the kernel has made of them.
    pub(crate) fn end_orphans(&mut self) {
        if self.births.values().any(|birth| birth.pid != 0) {
            // The event of a parent that gets no CPU may take any time.
            return;
        }
        let is_prepared = |outer: HostTid| {
            self.arrivals
                .precopy_targets()
                .any(|(_, of)| of.body.pid == outer.raw())
        };
        let is_orphan = |outer: &HostTid, since: &mut Instant| {
            since.elapsed() >= EVENT_MAX && !is_prepared(*outer)
        };
        for (outer, _) in self.early.extract_if(is_orphan) {
            outer.kill_if_alive();
        }
    }
}
