//! Whether the kernel has killed a guest for lack of memory. Home's log does not show that, and its user sees only "Killed".

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The kills of this machine that no guest's end has been blamed on begin with this number.
static UNCLAIMED: AtomicU64 = AtomicU64::new(u64::MAX);

/// Counts the victims of the OOM killer, also those within the limit of a cgroup.
fn count() -> Option<u64> {
    let text = sys::proc_text::read("/proc/vmstat").ok()?;
    text.lines()
        .find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

/// Ignores the kills so far.
pub(crate) fn begin() {
    UNCLAIMED.store(count().unwrap_or(u64::MAX), Relaxed);
}

/// Blames the SIGKILL of a guest on a kill of the OOM killer. Returns `false` if there has been no further one.
pub(crate) fn claim() -> bool {
    let is_new = count().is_some_and(|count| count > UNCLAIMED.load(Relaxed));
    UNCLAIMED.fetch_add(is_new.into(), Relaxed);
    is_new
}
