//! The first bytes of a connection to the port of a node daemon: what the connection is for.
//!
//! ```text
//!   4 bytes   "HNMD"
//!   2 bytes   version, little-endian
//!   1 byte    purpose
//!   1 byte    zero
//!  32 bytes   id: whose secret the handshake that follows proves
//! ```

/// Length of a hello.
pub const HELLO_BYTES: usize = 40;
/// Version of what daemons say. Daemons talk if theirs differ by at most one.
pub const HELLO_VERSION: u16 = 1;

const MAGIC: [u8; 4] = *b"HNMD";

/// Purpose of a connection, with the id that selects the secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Id {
    /// A member asks: its public key.
    Member([u8; 32]),
    /// A node wants to join: the id of an invitation, or of a secret that nodes share.
    Invitation([u8; 32]),
    /// A host opens a lane to a job of this node: the id that the job has given the host.
    Lane([u8; 32]),
}

/// A hello that is none of ours.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum HelloError {
    /// Another program, or a scan.
    #[error("it is not a node daemon")]
    Stranger,
    /// Another release.
    #[error("it speaks version {0} of the protocol, this node speaks {HELLO_VERSION}")]
    Version(u16),
    /// A purpose of a later release.
    #[error("it wants something unknown ({0})")]
    Purpose(u8),
}

impl Id {
    /// The hello with this purpose.
    pub fn encode(self) -> [u8; HELLO_BYTES] {
        let (purpose, id) = match self {
            Id::Member(id) => (1, id),
            Id::Invitation(id) => (2, id),
            Id::Lane(id) => (3, id),
        };
        let mut hello = [0; HELLO_BYTES];
        hello[..4].copy_from_slice(&MAGIC);
        hello[4..6].copy_from_slice(&HELLO_VERSION.to_le_bytes());
        hello[6] = purpose;
        hello[8..].copy_from_slice(&id);
        hello
    }

    /// Reads what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    /// Why it is no hello of this or an adjacent version.
    pub fn decode(hello: &[u8; HELLO_BYTES]) -> Result<Id, HelloError> {
        if hello[..4] != MAGIC {
            return Err(HelloError::Stranger);
        }
        let theirs = u16::from_le_bytes([hello[4], hello[5]]);
        if theirs.abs_diff(HELLO_VERSION) > 1 {
            return Err(HelloError::Version(theirs));
        }
        let mut id = [0; 32];
        id.copy_from_slice(&hello[8..]);
        match hello[6] {
            1 => Ok(Id::Member(id)),
            2 => Ok(Id::Invitation(id)),
            3 => Ok(Id::Lane(id)),
            other => Err(HelloError::Purpose(other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hellos() {
        for id in [
            Id::Member([7; 32]),
            Id::Invitation([8; 32]),
            Id::Lane([9; 32]),
        ] {
            assert_eq!(Id::decode(&id.encode()), Ok(id));
        }
        let hello = Id::Member([7; 32]).encode();
        for (at, value) in [(0, b'x'), (4, 3), (5, 1), (6, 9)] {
            let mut bad = hello;
            bad[at] = value;
            assert!(Id::decode(&bad).is_err(), "byte {at}");
        }
        let mut newer = hello;
        newer[4] = HELLO_VERSION as u8 + 2;
        let error = Id::decode(&newer).map_err(|error| error.to_string());
        let expected = "it speaks version 3 of the protocol, this node speaks 1";
        assert_eq!(error, Err(expected.to_owned()));
    }
}
