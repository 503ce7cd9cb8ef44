//! Datagrams between nodes.
//!
//! A datagram is a version, a kind and a body, sealed by its sender. Everything decoded here comes
//! from the network: it is bounded, and checked by its receiver.

use std::time::Duration;

use bytes::{Buf, BufMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::load::{Load, VERSION};
use crate::load_gossip::Aged;

/// Largest datagram in bytes, before it is sealed. With all headers it fits 1280 bytes, which every
/// path takes that can have IPv6: a VPN leaves less than an Ethernet frame, and what is too long for
/// a path may vanish without notice.
pub const DATAGRAM_BYTES_MAX: usize = 1180;

/// Most memory that decoding one value may allocate, in bytes.
const DECODED_BYTES_MAX: usize = 16 * DATAGRAM_BYTES_MAX;

/// Bytes before the body: version and kind.
const HEAD_BYTES: usize = 3;

/// Largest body of a membership message in bytes.
pub const MEMBERSHIP_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - HEAD_BYTES;

const KIND_MEMBERSHIP: u8 = 1;
const KIND_LOADS: u8 = 2;
const KIND_ECHO_REQUEST: u8 = 3;
const KIND_ECHO_REPLY: u8 = 4;

/// A datagram that was taken apart.
#[derive(Debug, PartialEq)]
pub enum Datagram<'a> {
    /// For [`Membership::receive`](crate::membership::Membership::receive).
    Membership(&'a [u8]),
    /// For [`Board::hear`](crate::load_gossip::Board::hear).
    Loads(Vec<Aged>),
    /// Asks for an [`echo_reply`] with this token.
    EchoRequest(u64),
    /// Answers an [`echo_request`].
    EchoReply(u64),
}

/// A datagram or part of one that cannot be used. Nothing has changed.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum WireError {
    /// The other node speaks another protocol.
    #[error("the other node speaks version {theirs} of the protocol, this one speaks {VERSION}")]
    Version {
        /// Version of the other node.
        theirs: u16,
    },
    /// The datagram is not one that a node sends.
    #[error("malformed {0}")]
    Malformed(&'static str),
    /// The value does not fit a datagram.
    #[error("{0} does not fit a datagram")]
    TooLarge(&'static str),
}

fn head(kind: u8) -> Vec<u8> {
    let mut datagram = Vec::with_capacity(DATAGRAM_BYTES_MAX);
    datagram.extend(VERSION.to_le_bytes());
    datagram.push(kind);
    datagram
}

/// A datagram of a message of [`Membership`](crate::membership::Membership).
pub fn membership(message: &[u8]) -> Result<Vec<u8>, WireError> {
    if message.len() > MEMBERSHIP_BYTES_MAX {
        return Err(WireError::TooLarge("membership message"));
    }
    let mut datagram = head(KIND_MEMBERSHIP);
    datagram.extend(message);
    Ok(datagram)
}

/// A datagram that measures the round-trip time.
pub fn echo_request(token: u64) -> Vec<u8> {
    [head(KIND_ECHO_REQUEST), token.to_le_bytes().into()].concat()
}

/// The answer to an [`echo_request`].
pub fn echo_reply(token: u64) -> Vec<u8> {
    [head(KIND_ECHO_REPLY), token.to_le_bytes().into()].concat()
}

/// The datagrams that carry these load vectors, as few as hold them.
pub fn loads(vectors: &[Aged]) -> Result<Vec<Vec<u8>>, WireError> {
    let mut datagrams = Vec::new();
    let mut current = head(KIND_LOADS);
    for aged in vectors {
        let age_ms = u64::try_from(aged.age.as_millis()).unwrap_or(u64::MAX);
        let encoded = encode(&(aged.load, age_ms), "load vector")?;
        if current.len() + encoded.len() > DATAGRAM_BYTES_MAX {
            datagrams.push(std::mem::replace(&mut current, head(KIND_LOADS)));
        }
        current.extend(encoded);
    }
    if current.len() > HEAD_BYTES {
        datagrams.push(current);
    }
    Ok(datagrams)
}

/// Decodes a datagram. Load vectors are well-formed afterwards, but not checked for sense.
pub fn datagram(bytes: &[u8]) -> Result<Datagram<'_>, WireError> {
    let Some((&[low, high, kind], mut body)) = bytes.split_first_chunk() else {
        return Err(WireError::Malformed("datagram: too short"));
    };
    if bytes.len() > DATAGRAM_BYTES_MAX {
        return Err(WireError::Malformed("datagram: too long"));
    }
    let theirs = u16::from_le_bytes([low, high]);
    if theirs != VERSION {
        return Err(WireError::Version { theirs });
    }
    let token = body
        .try_into()
        .map(u64::from_le_bytes)
        .map_err(|_| WireError::Malformed("echo"));
    match kind {
        KIND_ECHO_REQUEST => token.map(Datagram::EchoRequest),
        KIND_ECHO_REPLY => token.map(Datagram::EchoReply),
        KIND_MEMBERSHIP => Ok(Datagram::Membership(body)),
        KIND_LOADS => {
            let mut vectors = Vec::new();
            while !body.is_empty() {
                let (load, age_ms): (Load, u64) = decode(&mut body, "load vector")?;
                vectors.push(Aged {
                    load,
                    age: Duration::from_millis(age_ms),
                });
            }
            Ok(Datagram::Loads(vectors))
        }
        _ => Err(WireError::Malformed("datagram: unknown kind")),
    }
}

fn encode<T: Serialize>(value: &T, what: &'static str) -> Result<Vec<u8>, WireError> {
    let mut bytes = Vec::new();
    encoding::encode(value, &mut bytes).or(Err(WireError::TooLarge(what)))?;
    Ok(bytes)
}

fn decode<T: DeserializeOwned>(bytes: &mut &[u8], what: &'static str) -> Result<T, WireError> {
    encoding::decode::<T, DECODED_BYTES_MAX>(bytes).or(Err(WireError::Malformed(what)))
}

/// Encoding of the membership library's values.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemberCodec;

impl MemberCodec {
    /// Writes the whole value or nothing.
    fn put<T: Serialize>(value: &T, mut into: impl BufMut) -> Result<(), WireError> {
        let encoded = encode(value, "membership entry")?;
        if into.remaining_mut() < encoded.len() {
            return Err(WireError::TooLarge("membership entry"));
        }
        into.put_slice(&encoded);
        Ok(())
    }

    fn take<T: DeserializeOwned>(mut from: impl Buf) -> Result<T, WireError> {
        let mut rest = from.chunk();
        let value = decode(&mut rest, "membership message")?;
        from.advance(from.chunk().len() - rest.len());
        Ok(value)
    }
}

impl<T: Serialize + for<'de> Deserialize<'de>> foca::Codec<T> for MemberCodec {
    type Error = WireError;

    fn encode_header(
        &mut self,
        header: &foca::Header<T>,
        into: impl BufMut,
    ) -> Result<(), WireError> {
        MemberCodec::put(header, into)
    }

    fn decode_header(&mut self, from: impl Buf) -> Result<foca::Header<T>, WireError> {
        MemberCodec::take(from)
    }

    fn encode_member(
        &mut self,
        member: &foca::Member<T>,
        into: impl BufMut,
    ) -> Result<(), WireError> {
        MemberCodec::put(member, into)
    }

    fn decode_member(&mut self, from: impl Buf) -> Result<foca::Member<T>, WireError> {
        MemberCodec::take(from)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::load::{NodeId, tests::idle};

    fn aged(node: u64, age_ms: u64) -> Aged {
        Aged {
            load: idle(node),
            age: Duration::from_millis(age_ms),
        }
    }

    #[test]
    fn a_full_window_comes_back_from_its_datagrams() {
        let window: Vec<Aged> = (0..256).map(|n| aged(u64::MAX - n, n * 1000)).collect();
        let datagrams = loads(&window).expect("vectors fit");
        assert!(datagrams.iter().all(|d| d.len() <= DATAGRAM_BYTES_MAX));
        let mut back = Vec::new();
        for bytes in &datagrams {
            match datagram(bytes) {
                Ok(Datagram::Loads(part)) => back.extend(part),
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(back, window);
        assert_eq!(loads(&[]), Ok(vec![]));
    }

    #[test]
    fn another_version_is_refused_with_both() {
        let mut bytes = membership(b"x").expect("fits");
        assert_eq!(datagram(&bytes), Ok(Datagram::Membership(b"x")));
        bytes[0] = 9;
        let refused = datagram(&bytes).expect_err("another version");
        assert_eq!(
            refused.to_string(),
            format!("the other node speaks version 9 of the protocol, this one speaks {VERSION}")
        );
        assert!(membership(&[0; DATAGRAM_BYTES_MAX]).is_err());
    }

    proptest! {
        #[test]
        fn any_bytes_are_taken_apart_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200), kind in 0u8..6) {
            let mut framed = head(kind);
            framed.extend(&bytes);
            let _ = datagram(&bytes);
            if let Ok(Datagram::Loads(vectors)) = datagram(&framed) {
                prop_assert!(vectors.len() <= bytes.len());
                let mut board = crate::load_gossip::Board::new(NodeId(0), 8, true);
                board.hear(&vectors, Duration::from_secs(1));
                prop_assert!(board.all().all(|k| k.load.check().is_ok()));
            }
        }
    }
}
