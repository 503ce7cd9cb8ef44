//! Lanes for pages that travel apart from their image.

use serde::{Deserialize, Serialize};
use zerocopy::{FromBytes, Immutable, IntoBytes, TryFromBytes};

use super::fixed::Fixed;
use crate::error::LaneError;

/// Which pages a lane is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, TryFromBytes, IntoBytes, Immutable)]
#[repr(u8)]
pub enum Which {
    /// All pages that follow the image, in order.
    All,
    /// Pages that are asked for.
    Wanted,
    /// None: they came with the image.
    None,
    /// All pages that follow the image, in order, from the side that opens the lane.
    Offered,
    /// Pages that are asked for, from the side that opens the lane.
    OfferedWanted,
    /// Pages that travel before the image, again and again, into [areas](Areas) that are sent
    /// first.
    Before,
    /// As [`Before`](Self::Before), from the side that opens the lane.
    OfferedBefore,
    /// Pages that forked processes have in common. The number is that of their template, which belongs to no process.
    Template,
}

/// How a host is to make a template.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// A pid in the guests' namespace that no guest will need.
    pub pid: i32,
    /// Number of an earlier template, from which pages are copied.
    pub base: Option<u64>,
}

/// First frame of a lane about pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, TryFromBytes, IntoBytes, Immutable)]
#[repr(C, packed)]
pub struct Opening {
    /// The process.
    pub pid: i32,
    /// Number of the process's departure: it may have come home and left again meanwhile. Where
    /// pages are offered, the number that home has given to the arrival.
    pub departure: u64,
    /// Pages that this lane carries.
    pub which: Which,
}

impl Fixed for Opening {
    const MALFORMED: &str = "a malformed start of a page transfer";
}

/// Parts of a process's memory: first address and end of each.
pub struct Areas;

impl Areas {
    /// Wire form.
    pub fn encode(areas: &[(u64, u64)], out: &mut Vec<u8>) {
        for (start, end) in areas {
            out.extend_from_slice([*start, *end].as_bytes());
        }
    }

    /// Reads the wire form; what the numbers are is not checked.
    ///
    /// # Errors
    /// [`Refused`](LaneError::Refused): drop the lane it came on.
    pub fn decode(payload: &[u8]) -> Result<Vec<(u64, u64)>, LaneError> {
        let (pairs, []) = payload.as_chunks::<16>() else {
            return Err(LaneError::Refused("malformed areas"));
        };
        let area = |pair: &[u8; 16]| {
            let [start, end]: [u64; 2] = zerocopy::transmute!(*pair);
            (start, end)
        };
        Ok(pairs.iter().map(area).collect())
    }
}

/// Pages that a process misses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Wanted {
    /// Address where they come from.
    pub start: u64,
    /// Length in bytes.
    pub bytes: u64,
}

impl Fixed for Wanted {
    const MALFORMED: &str = "a malformed page request";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_arrive_as_they_were_sent() {
        for which in [
            Which::All,
            Which::Wanted,
            Which::None,
            Which::Offered,
            Which::OfferedWanted,
            Which::Before,
            Which::OfferedBefore,
            Which::Template,
        ] {
            let opening = Opening {
                pid: 77,
                departure: 9,
                which,
            };
            let mut out = Vec::new();
            opening.encode(&mut out);
            assert_eq!(Opening::decode(&out).ok(), Some(opening));
        }
        let areas = [(0x1000, 0x5000), (0x7000, 0x8000)];
        let mut out = Vec::new();
        Areas::encode(&areas, &mut out);
        assert_eq!(Areas::decode(&out).ok(), Some(areas.to_vec()));
        assert!(Areas::decode(&out[1..]).is_err());
        let wanted = Wanted {
            start: 0x7000,
            bytes: 4096,
        };
        let mut out = Vec::new();
        wanted.encode(&mut out);
        assert_eq!(Wanted::decode(&out).ok(), Some(wanted));
        for bad in [&[][..], &[0; 4], &[8; 13], &[0; 15], &[0; 24]] {
            assert!(Opening::decode(bad).is_err() && Wanted::decode(bad).is_err());
        }
    }
}
