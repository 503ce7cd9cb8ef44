//! The key exchange of [`Handshake::Former`]: each side sends 32 random bytes, and HKDF derives the keys from those and
//! the secret.

use ring::hkdf::{HKDF_SHA256, Salt};

use super::{Handshake, Link};
use crate::error::LaneError;
use crate::transport::connection::Id;
use crate::transport::key_bytes::random_bytes;
use crate::transport::seal::Keys;
use crate::transport::secret::Secret;

pub(super) fn initiate(link: &mut Link, secret: &Secret) -> Result<(Id, Keys), LaneError> {
    let ours = send_random(link)?;
    link.read_greeting(&[Handshake::Former])?;
    Ok((ours, derive(secret, ours, link.read_array()?)?))
}

pub(super) fn respond(link: &mut Link, secret: &Secret) -> Result<(Id, Keys), LaneError> {
    let theirs = link.read_array()?;
    Ok((theirs, derive(secret, theirs, send_random(link)?)?))
}

fn send_random(link: &mut Link) -> Result<[u8; 32], LaneError> {
    let random = random_bytes().map_err(|source| LaneError::Io {
        doing: "making random bytes",
        source,
    })?;
    link.write(Handshake::Former, &random).map(|()| random)
}

fn derive(secret: &Secret, client: [u8; 32], server: [u8; 32]) -> Result<Keys, LaneError> {
    let extracted = Salt::new(HKDF_SHA256, [client, server].as_flattened()).extract(&secret.0);
    let key = |label: &[u8]| {
        let (version, mut key) = ((Handshake::Former as u16).to_le_bytes(), [0; 32]);
        let info = [b"homenode lane".as_slice(), &version, label];
        let filled = extracted
            .expand(&info, HKDF_SHA256)
            .and_then(|derived| derived.fill(&mut key));
        filled
            .map(|()| key)
            .map_err(|_| LaneError::Refused("key derivation failed"))
    };
    Keys::new(&key(b"client to server")?, &key(b"server to client")?)
}
