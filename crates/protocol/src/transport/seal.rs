//! Keys of one connection and the counters that make each nonce unique.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

use crate::error::LaneError;
use crate::transport::frame::{LENGTH_BYTES, TAG_BYTES};

/// The key of one direction of one connection, with the number of its next record.
///
/// The nonce of a record is its number, so no nonce is used twice and a record opens only in its
/// place. One end seals with it, the other opens; never both.
pub(crate) struct DirectionKey {
    key: LessSafeKey,
    records: u64,
}

/// Keys of both directions, named from the client's point of view.
pub(crate) struct Keys {
    pub(crate) client_to_server: DirectionKey,
    pub(crate) server_to_client: DirectionKey,
}

impl Keys {
    /// Takes the keys that a handshake has made for this connection alone.
    pub(crate) fn new(
        client_to_server: &[u8; 32],
        server_to_client: &[u8; 32],
    ) -> Result<Keys, LaneError> {
        let direction = |key: &[u8; 32]| match UnboundKey::new(&AES_256_GCM, key) {
            Ok(key) => Ok(DirectionKey {
                key: LessSafeKey::new(key),
                records: 0,
            }),
            Err(_) => Err(LaneError::Misuse("a key of another length")),
        };
        Ok(Keys {
            client_to_server: direction(client_to_server)?,
            server_to_client: direction(server_to_client)?,
        })
    }
}

impl DirectionKey {
    /// Encrypts `plain` in place and returns its tag. `length` is the record's length field.
    pub(crate) fn seal(
        &mut self,
        length: [u8; LENGTH_BYTES],
        plain: &mut [u8],
    ) -> Result<[u8; TAG_BYTES], LaneError> {
        let sealed = self
            .key
            .seal_in_place_separate_tag(self.nonce(), Aad::from(length), plain);
        let Ok(tag) = sealed else {
            return Err(LaneError::Refused("record too long for the cipher"));
        };
        self.advance()?;
        let mut bytes = [0; TAG_BYTES];
        bytes.copy_from_slice(tag.as_ref());
        Ok(bytes)
    }

    /// Decrypts `sealed` (ciphertext, then tag) in place and returns the plain part. On failure
    /// the content of `sealed` is undefined and the connection is to be dropped.
    pub(crate) fn open<'a>(
        &mut self,
        length: [u8; LENGTH_BYTES],
        sealed: &'a mut [u8],
    ) -> Result<&'a [u8], LaneError> {
        let nonce = self.nonce();
        self.advance()?;
        match self.key.open_in_place(nonce, Aad::from(length), sealed) {
            Ok(plain) => Ok(plain),
            Err(_) => Err(LaneError::Refused(
                "wrong key, or record altered, repeated or moved",
            )),
        }
    }

    fn nonce(&self) -> Nonce {
        let mut bytes = [0; 12];
        bytes[4..].copy_from_slice(&self.records.to_le_bytes());
        Nonce::assume_unique_for_key(bytes)
    }

    fn advance(&mut self) -> Result<(), LaneError> {
        match self.records.checked_add(1) {
            Some(next) => self.records = next,
            None => return Err(LaneError::Refused("this connection's nonces are used up")),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_opens_in_its_direction_only() {
        let derive = || Keys::new(&[2; 32], &[3; 32]).unwrap();
        let (mut here, mut there) = (derive(), derive());
        let mut record = b"plain".to_vec();
        let tag = here.client_to_server.seal([0; 4], &mut record).unwrap();
        record.extend_from_slice(&tag);
        let mut reflected = record.clone();
        assert_eq!(
            there.client_to_server.open([0; 4], &mut record).unwrap(),
            b"plain"
        );
        assert!(there.server_to_client.open([0; 4], &mut reflected).is_err());
    }

    #[test]
    fn a_used_up_counter_refuses() {
        let mut keys = Keys::new(&[2; 32], &[3; 32]).unwrap();
        keys.client_to_server.records = u64::MAX;
        let sealed = keys.client_to_server.seal([0; 4], &mut [0; 8]);
        assert!(matches!(sealed, Err(LaneError::Refused(_))));
    }
}
