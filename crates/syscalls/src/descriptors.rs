//! High descriptors, which hardly any process has, and calls about them.
//!
//! Many programs close all descriptors up to their limit when they start, open or not, and that can
//! be a million. A body has no high descriptors. While its process has none at home either, the
//! kernel on the host knows the result of such calls: EBADF.

/// The first high descriptor.
pub const HIGH: u32 = 1024;

/// A process that has this descriptor may soon have high ones, because the kernel gives each new
/// descriptor the lowest free number. No single call but recvmmsg makes as many as are between.
pub const NEARLY_HIGH: u32 = 512;

/// Calls that do nothing but return EBADF if the descriptor in argument 0 is not open: number, and
/// command in argument 1. They never block for long, so a stopped thread may wait for them.
pub const CALLS: [(u32, Option<u32>); 8] = [
    (3, None),          // close
    (5, None),          // fstat
    (16, Some(0x5450)), // ioctl, FIONCLEX
    (16, Some(0x5451)), // FIOCLEX
    (32, None),         // dup
    (72, Some(1)),      // fcntl, F_GETFD
    (72, Some(2)),      // F_SETFD
    (72, Some(3)),      // F_GETFL
];

const DUP2: u32 = 33;
const DUP3: u32 = 292;
const FCNTL: u32 = 72;
/// F_DUPFD and F_DUPFD_CLOEXEC.
const DUPLICATES: [u32; 2] = [0, 1030];

/// Whether a call may make descriptors, with the lowest free numbers if it is successful.
pub fn may_make(nr: u32, args: &[u64; 6]) -> bool {
    use crate::effects::Effect::{HidesView, Makes, MakesSome, Opens};
    crate::row(nr)
        .is_none_or(|row| matches!(row.effect_of(args), Opens | Makes | MakesSome | HidesView))
}

/// Whether a call asks for a descriptor with a number of its own choice that may be high.
pub fn asks_for_high(nr: u32, args: &[u64; 6]) -> bool {
    let number = match nr {
        DUP2 | DUP3 => args[1],
        FCNTL if DUPLICATES.contains(&(args[1] as u32)) => args[2],
        _ => return false,
    };
    // Descriptors are positive integers.
    (NEARLY_HIGH..=i32::MAX as u32).contains(&(number as u32))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::Arg;
    use crate::table::row;

    #[test]
    fn calls_are_about_the_descriptor_in_their_first_argument() {
        for (nr, _) in CALLS {
            let row = row(nr).expect("a row");
            assert_eq!(row.arg(0), Arg::Fd, "{}", row.name);
        }
    }

    #[test]
    fn numbers_of_their_own_choice_are_recognised() {
        let asks = |nr, args: [u64; 3]| asks_for_high(nr, &[args[0], args[1], args[2], 0, 0, 0]);
        assert!(asks(DUP2, [3, 5000, 0]));
        // The kernel ignores the upper half.
        assert!(asks(DUP3, [3, 1 << 40 | 600, 0]));
        assert!(asks(FCNTL, [3, 1030, 1000]));
        assert!(!asks(DUP2, [5000, 3, 0]));
        assert!(!asks(DUP2, [3, u64::MAX, 0]));
        assert!(!asks(FCNTL, [3, 0, 10]));
        assert!(!asks(FCNTL, [3, 2, 5000]));
    }
}
