//! When a shortcut is tried: after twice as many reads at home each time.

/// Least and most reads at home between two attempts. They are odd, for threads that read two descriptors in turns.
const READS_MIN: u32 = 31;
const READS_MAX: u32 = 16_383;

/// Reads of a thread that have gone home.
#[derive(Debug, Default)]
pub(super) struct Reads {
    count: u32,
    /// Doubled by each attempt at a shortcut, and lowered by each read through one.
    count_min: u32,
}

impl Reads {
    /// Counts one. Returns whether an attempt is due.
    pub(super) fn add(&mut self) -> bool {
        self.count += 1;
        let is_due = self.count >= self.count_min.max(READS_MIN);
        if is_due {
            (self.count, self.count_min) = (0, READS_MAX.min(self.count * 2 + 1));
        }
        is_due
    }

    /// Counts a read through a shortcut.
    pub(super) fn reward(&mut self) {
        self.count_min = self.count_min.saturating_sub(1);
    }
}
