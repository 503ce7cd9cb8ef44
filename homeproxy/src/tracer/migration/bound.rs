//! Processes that have come home for a call that works only there.
//!
//! They may leave again after a while, unless the effect of the call lasts, which is checked when
//! they are to leave. A process that comes back soon stays longer each time, so that one which
//! needs home again and again mostly runs there.

use std::time::{Duration, Instant};

use reasons::Reason;

/// Shortest and longest stay at home.
const STAY_MIN: Duration = Duration::from_secs(1);
const STAY_MAX: Duration = Duration::from_secs(300);
/// The stay is reset when a process needs home again only after this multiple of its last stay.
const SOON: u32 = 16;

/// Reason that keeps a process at home.
#[derive(Debug, Clone)]
pub(crate) struct Bound {
    /// Why it came.
    pub(crate) reason: Reason,
    /// When it may leave; `None`: when it executes another program.
    pub(crate) until: Option<Instant>,
    /// How long it stays.
    pub(crate) stay: Duration,
}

impl Bound {
    /// Returns that of a process that has come home for `reason` now, in a move that `took` so long, and for `before` the last
    /// time.
    pub(crate) fn now(reason: Reason, took: Duration, before: Option<&Bound>) -> Bound {
        let now = Instant::now();
        let last = before.and_then(|before| Some((before.until?, before.stay)));
        let stay = match last {
            Some((until, stay)) if now < until + stay * SOON => stay * 2,
            _ => STAY_MIN,
        };
        // As long as the way there and back: otherwise a large process would do nothing but move, and never seem to return soon.
        let stay = stay.max(took * 2).min(STAY_MAX);
        let lasts = matches!(&reason, Reason::Called(call) if call.is_for_good())
            || matches!(reason, Reason::HostLimit(_) | Reason::ClockAhead(_));
        Bound {
            reason,
            until: (!lasts).then(|| now + stay),
            stay,
        }
    }

    /// Returns whether it has to stay.
    pub(crate) fn holds(&self) -> bool {
        self.until.is_none_or(|until| Instant::now() < until)
    }

    /// Returns the seconds until it may leave; `None`: it has to execute another program first.
    pub(crate) fn rests(&self) -> Option<f64> {
        let left = self.until?.saturating_duration_since(Instant::now());
        Some(left.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use reasons::HomeCall;

    use super::*;

    #[test]
    fn a_process_that_returns_soon_stays_longer() {
        let reason = || Reason::Called(HomeCall::named("io_uring_setup"));
        let mut bound = Bound::now(reason(), Duration::ZERO, None);
        assert!(bound.holds() && bound.rests().is_some_and(|left| left <= 1.0));
        for stay in [2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
            bound = Bound::now(reason(), Duration::ZERO, Some(&bound));
            assert_eq!(bound.stay, Duration::from_secs(stay));
        }
        bound.until = Instant::now().checked_sub(STAY_MAX * SOON);
        assert!(!bound.holds());
        assert_eq!(
            Bound::now(reason(), Duration::ZERO, Some(&bound)).stay,
            STAY_MIN
        );
        let lasting = Bound::now(
            Reason::Called(HomeCall::named("iopl").for_good()),
            Duration::ZERO,
            None,
        );
        assert!(lasting.holds() && lasting.rests().is_none());
    }

    #[test]
    fn a_process_whose_moves_are_slow_stays_as_long_as_they_take() {
        let (reason, took) = (
            || Reason::Called(HomeCall::named("clone")),
            Duration::from_secs(15),
        );
        let mut bound = Bound::now(reason(), took, None);
        assert_eq!(bound.stay, 2 * took);
        bound.until = Instant::now().checked_sub(2 * took);
        assert_eq!(Bound::now(reason(), took, Some(&bound)).stay, 4 * took);
    }
}
