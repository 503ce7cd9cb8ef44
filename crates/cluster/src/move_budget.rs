//! The time that one home spends on moves for speed: a token bucket, which all its jobs share.
//!
//! All memory of a move passes through home's processor and link. Without a limit, a busy home makes guests look slow, and moving
//! them makes it busier.

use std::time::Duration;

/// Share of home's time for such moves.
pub const SHARE: f64 = 0.05;
/// Most seconds that can be saved up.
pub const BURST: f64 = 2.0;

/// What a home has spent.
#[derive(Debug, Clone, Copy, Default)]
pub struct MoveBudget {
    /// Time at which the bucket is full again, in seconds.
    full_at: f64,
}

impl MoveBudget {
    /// Whether another move may begin. It may overdraw the budget: otherwise a large process could never move.
    fn is_open(&self, now: Duration) -> bool {
        (self.full_at - now.as_secs_f64()) * SHARE < BURST
    }

    /// Charges a move that takes so many `seconds`. Returns whether it may begin; one that costs nothing always may.
    pub fn try_spend(&mut self, seconds: f64, now: Duration) -> bool {
        let may = seconds == 0.0 || self.is_open(now);
        if may {
            self.spend(seconds, now);
        }
        may
    }

    /// Charges `seconds` that have been used.
    pub fn spend(&mut self, seconds: f64, now: Duration) {
        self.full_at = self.full_at.max(now.as_secs_f64()) + seconds / SHARE;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_move_is_paid_off_before_the_next() {
        let (mut budget, at) = (MoveBudget::default(), Duration::from_secs);
        assert!(budget.try_spend(BURST + 1.0, at(1000)));
        assert!(!budget.try_spend(0.1, at(1019)) && budget.try_spend(0.0, at(1019)));
        assert!(budget.try_spend(0.1, at(1021)));
    }
}
