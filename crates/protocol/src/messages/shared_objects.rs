//! Shared objects: memory that guests of one host share, and whose contents belong to home, such as
//! a file. Each side has a copy, and tells the other what was written in its own.
//!
//! All messages about objects travel on the control lane, in order. A frame of
//! [`Kind::Objects`](crate::Kind::Objects) on another lane says how many of them come before its
//! next frame: so nobody learns of a change before the change is in place.

use serde::{Deserialize, Serialize};

/// Bytes of an object that are compared at once. What differs in them fits into one message.
pub const BLOCK_BYTES: usize = 16 << 10;

/// Whether the object with this `path`, as maps shows it, is a file whose time of modification and whose closing tools such as make
/// may look at. Otherwise it is only memory: it has no name, or is of shm_open(3) or sem_open(3).
pub fn is_watchable(path: &str) -> bool {
    !path.starts_with("/dev/shm/") && !path.ends_with(" (deleted)")
}

/// Bytes that one side has written in one block of an object: the other side may have written the
/// bytes between.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Changes {
    /// Offset of the block in the object.
    at: u64,
    /// For each piece, its distance from the end of the one before, and its length. Distances compress far better than offsets.
    places: Vec<(u16, u16)>,
    /// Bytes of all pieces, in the same order.
    #[serde(with = "serde_bytes")]
    data: Vec<u8>,
}

impl Changes {
    /// Compares contents of at most [`BLOCK_BYTES`] from offset `at` on. Returns `None` if they are
    /// the same.
    pub fn between(at: u64, old: &[u8], new: &[u8]) -> Option<Changes> {
        if old == new {
            return None;
        }
        let mut changes = Changes {
            at,
            ..Changes::default()
        };
        let count = |from: usize, is_equal: bool| {
            let pairs = old[from..].iter().zip(&new[from..]);
            pairs.take_while(|(a, b)| (a == b) == is_equal).count()
        };
        let (mut end, mut from) = (0, count(0, true));
        while from < new.len().min(old.len()) {
            let bytes = count(from, false);
            changes.places.push(((from - end) as u16, bytes as u16));
            end = from + bytes;
            changes.data.extend_from_slice(&new[from..end]);
            from = end + count(end, true);
        }
        Some(changes)
    }

    /// Returns the pieces: offset in the object, and bytes. They are untrusted input: what has no
    /// data is left out.
    pub fn pieces(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let (mut rest, mut end) = (self.data.as_slice(), 0u16);
        self.places.iter().map_while(move |&(distance, bytes)| {
            let (piece, after) = rest.split_at_checked(usize::from(bytes))?;
            let from = end.checked_add(distance)?;
            (rest, end) = (after, from.checked_add(bytes)?);
            Some((self.at.checked_add(u64::from(from))?, piece))
        })
    }
}

/// From home to a host, about one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromHome {
    /// A guest is about to map the object. The first such message creates it, empty.
    Share {
        /// The thread that maps it, or the leader of a process that arrives with it.
        tid: i32,
        /// Path at home.
        path: String,
        /// Device that maps shows at home, major and minor.
        device: (u32, u32),
        /// Inode that maps shows at home.
        inode: u64,
    },
    /// A process at home has written the object.
    Written {
        /// Length of the object from now on.
        bytes: u64,
        /// How many messages about objects home had received from the host: what the host has
        /// written since is newer.
        heard: u64,
        /// The bytes that were written.
        changes: Changes,
    },
    /// Nobody at home reaches it now: changes need not be sent before home asks, or a process leaves.
    Private {
        /// Whether nobody ever will: the last changes of its users are lost with them.
        is_lost: bool,
    },
    /// Somebody is about to reach it again: send what was written, then [`FromHost::Current`].
    Public,
    /// The object is not needed any more.
    Discard,
}

/// From a host to home, about one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromHost {
    /// Guests have written it.
    Written(Changes),
    /// Home has all that was written before it asked: answer to [`FromHome::Public`].
    Current,
    /// No guest has it mapped.
    Unused {
        /// How many messages about objects the host had received from home.
        heard: u64,
    },
    /// Its guests are better off at home: too much of it is compared.
    Costly,
    /// A guest has stored into the object, but only the bytes that were there: the file gets a new time.
    Touched,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_bytes_that_differ_are_told() {
        assert_eq!(Changes::between(0, b"same", b"same"), None);
        let changes = Changes::between(4096, b"abcdefgh", b"aXcdYZgh").expect("changes");
        let pieces: Vec<_> = changes.pieces().collect();
        assert_eq!(pieces, [(4097, &b"X"[..]), (4100, &b"YZ"[..])]);
        let ends = Changes::between(0, b"abc", b"Xbc").expect("changes");
        assert_eq!(ends.pieces().count(), 1);
    }

    #[test]
    fn the_worst_block_fits_into_a_message() {
        let new: Vec<u8> = (0..BLOCK_BYTES).map(|index| (index % 2) as u8).collect();
        let changes = Changes::between(u64::MAX / 2, &vec![0; BLOCK_BYTES], &new);
        let message = crate::messages::control::ToHome::Object {
            object: u64::MAX,
            news: FromHost::Written(changes.expect("changes")),
        };
        let mut bytes = Vec::new();
        crate::messages::control::encode(&message, &mut bytes).expect("a message that fits");
        assert_eq!(
            crate::messages::control::decode::<crate::messages::control::ToHome>(&bytes)
                .expect("the same message"),
            message
        );
    }

    #[test]
    fn pieces_without_data_are_left_out() {
        let hostile = Changes {
            at: u64::MAX,
            places: vec![(0, 1), (1, 1), (0, u16::MAX)],
            data: b"ab".to_vec(),
        };
        assert_eq!(
            hostile.pieces().collect::<Vec<_>>(),
            [(u64::MAX, &b"a"[..])]
        );
    }
}
