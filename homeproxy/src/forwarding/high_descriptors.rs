//! Which deputies have high descriptors, or may soon have some: their hosts must know before the
//! guests do. What for: [`syscalls::descriptors`].

use std::sync::atomic::{AtomicBool, Ordering};

use sys::window::Call;
use syscalls::descriptors::{NEARLY_HIGH, may_make};

use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part};

/// Whether a deputy was seen with high descriptors.
#[derive(Default)]
struct HasHigh(AtomicBool);

/// Each image makes home [search](find) the descriptors again.
impl Part for HasHigh {
    const FORK: Fate<Self> = Fate::Carried(|of| HasHigh(of.0.load(Ordering::SeqCst).into()));
    const EXECVE: Fate<Self> = Fate::Reset;
    const MOVE: Fate<Self> = Fate::Reset;
    const HOME: AtHome<Self> = AtHome::Dropped;
}

/// Another process with the same table may make some unseen.
pub(crate) fn has_high(deputy: &Deputy) -> bool {
    deputy.shares_descriptors || deputy.parts.get::<HasHigh>().0.load(Ordering::SeqCst)
}

/// Returns the call that must follow `made` in its batch for [`learn`].
pub(super) fn probe(deputy: &Deputy, made: &Call) -> Option<Call> {
    let asks = may_make(made.nr as u32, &made.args) && !has_high(deputy);
    let args = [NEARLY_HIGH.into(), libc::F_GETFD as u64];
    asks.then(|| Call::new(libc::SYS_fcntl, &args))
}

/// Learns from the result of that call.
pub(super) fn learn(deputy: &Deputy, probed: i64) {
    if probed >= 0 {
        let HasHigh(has_high) = deputy.parts.get();
        has_high.store(true, Ordering::SeqCst);
    }
}

/// Checks the descriptors of a deputy whose calls were not watched until now.
pub(crate) fn find(deputy: &Deputy) {
    let is_high = |fd| fd >= NEARLY_HIGH as i32;
    // An error: the process hides them.
    let has_any = sys::proc_text::descriptors(deputy.pid).map_or(true, |mut all| all.any(is_high));
    let HasHigh(has_high) = deputy.parts.get();
    has_high.fetch_or(has_any, Ordering::SeqCst);
}
