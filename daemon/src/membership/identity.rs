//! Identity of a node: a key pair, its signatures, and the secret shared by two nodes that know each other's public
//! key.

use std::fmt;

use anyhow::{Context, ensure};
use cluster::load::NodeId;
use curve25519_dalek::scalar::clamp_integer;
use curve25519_dalek::{EdwardsPoint, MontgomeryPoint, Scalar};
use ed25519_dalek::hazmat::{ExpandedSecretKey, raw_sign};
use ed25519_dalek::{Sha512, VerifyingKey};
use protocol::Secret;
use protocol::transport::key_bytes::{from_hex, random_bytes, to_hex};
use serde::{Deserialize, Serialize};
use x25519_dalek::StaticSecret;

/// A node's public key (X25519), by which members know each other. Hexadecimal in files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PublicKey([u8; 32]);

impl PublicKey {
    /// The key with these bytes; any 32 bytes are one.
    pub fn from_bytes(bytes: [u8; 32]) -> PublicKey {
        PublicKey(bytes)
    }

    /// Bytes of the key.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// The name of the node in gossip: a part of the key's digest.
    pub fn node_id(&self) -> NodeId {
        let digest = blake3::derive_key("homenode node id v1", &self.0);
        let mut first = [0; 8];
        first.copy_from_slice(&digest[..8]);
        NodeId(u64::from_le_bytes(first))
    }

    /// Whether the owner of this key has [signed](NodeKey::sign) `message`.
    pub(crate) fn has_signed(&self, message: &[u8], signature: &Signature) -> bool {
        let signature = ed25519_dalek::Signature::from_components(signature.0.0, signature.1.0);
        let point = MontgomeryPoint(self.0).to_edwards(0);
        point.is_some_and(|point| {
            VerifyingKey::from(point)
                .verify_strict(message, &signature)
                .is_ok()
        })
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_hex(&self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl From<PublicKey> for String {
    fn from(key: PublicKey) -> String {
        key.to_string()
    }
}

impl TryFrom<String> for PublicKey {
    type Error = &'static str;

    fn try_from(text: String) -> Result<PublicKey, &'static str> {
        from_hex(&text)
            .map(PublicKey)
            .ok_or("a key is 64 hexadecimal digits")
    }
}

/// The halves of an Ed25519 signature, each written like a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Signature(PublicKey, PublicKey);

/// A node's private key. Never leaves the node.
pub struct NodeKey(StaticSecret);

impl NodeKey {
    /// A new key.
    ///
    /// # Errors
    /// The kernel has no random bytes to give.
    pub fn generate() -> anyhow::Result<NodeKey> {
        Ok(NodeKey(StaticSecret::from(random_bytes()?)))
    }

    /// The key that [`to_hex`](Self::to_hex) wrote.
    ///
    /// # Errors
    /// It is none; the text is not part of the message.
    pub fn from_hex(text: &str) -> anyhow::Result<NodeKey> {
        let bytes = from_hex(text.trim()).context("a key is 64 hexadecimal digits")?;
        Ok(NodeKey(StaticSecret::from(bytes)))
    }

    /// For the file it is kept in.
    pub fn to_hex(&self) -> String {
        to_hex(self.0.as_bytes())
    }

    /// The public half.
    pub fn public(&self) -> PublicKey {
        PublicKey(x25519_dalek::PublicKey::from(&self.0).to_bytes())
    }

    /// Signs `message` with the Ed25519 form of this key, as XEdDSA converts it: so keys of earlier releases can sign.
    pub(crate) fn sign(&self, message: &[u8]) -> Signature {
        let mut scalar = Scalar::from_bytes_mod_order(clamp_integer(self.0.to_bytes()));
        // The public key does not tell the sign of its Edwards point: all take the positive one.
        if EdwardsPoint::mul_base(&scalar).compress().0[31] & 0x80 != 0 {
            scalar = -scalar;
        }
        let public = VerifyingKey::from(EdwardsPoint::mul_base(&scalar));
        let hash_prefix = blake3::derive_key("homenode signature nonce v1", self.0.as_bytes());
        let signature = raw_sign::<Sha512>(
            &ExpandedSecretKey {
                scalar,
                hash_prefix,
            },
            message,
            &public,
        );
        Signature(
            PublicKey(*signature.r_bytes()),
            PublicKey(*signature.s_bytes()),
        )
    }

    /// The secret that this node shares with that one, and no other (X25519, RFC 7748): whoever has
    /// the private key of either can calculate it, also for recorded traffic.
    ///
    /// # Errors
    /// The other's key is one of the few that yield no secret.
    pub fn shared_with(&self, other: &PublicKey) -> anyhow::Result<Secret> {
        let agreed = self
            .0
            .diffie_hellman(&x25519_dalek::PublicKey::from(other.0));
        ensure!(agreed.was_contributory(), "the key {other} is not usable");
        let own = self.public();
        let (low, high) = (own.min(*other), own.max(*other));
        let material = [&agreed.as_bytes()[..], &low.0, &high.0].concat();
        Ok(Secret::from_bytes(blake3::derive_key(
            "homenode pair of nodes v1",
            &material,
        )))
    }
}

/// Shows no byte of the private key.
impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey(of {})", self.public())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_have_the_same_in_common_and_others_do_not() {
        let [a, b, c] = [(); 3].map(|()| NodeKey::generate().unwrap());
        let ab = a.shared_with(&b.public()).unwrap().to_hex();
        assert_eq!(ab, b.shared_with(&a.public()).unwrap().to_hex());
        assert_ne!(ab, c.shared_with(&a.public()).unwrap().to_hex());
        assert_ne!(ab, a.shared_with(&c.public()).unwrap().to_hex());
    }

    #[test]
    fn a_signature_holds_for_its_key_and_message_only() {
        let keys: Vec<NodeKey> = (1..=16)
            .map(|byte| NodeKey(StaticSecret::from([byte * 8; 32])))
            .collect();
        for pair in keys.windows(2) {
            let signature = pair[0].sign(b"entry");
            assert!(pair[0].public().has_signed(b"entry", &signature));
            assert!(!pair[0].public().has_signed(b"other", &signature));
            assert!(!pair[1].public().has_signed(b"entry", &signature));
        }
    }

    #[test]
    fn text_and_back() {
        let key = NodeKey::generate().unwrap();
        let again = NodeKey::from_hex(&format!("{}\n", key.to_hex())).unwrap();
        assert_eq!(again.public(), key.public());
        let text = serde_json::to_string(&key.public()).unwrap();
        assert_eq!(
            serde_json::from_str::<PublicKey>(&text).unwrap(),
            key.public()
        );
        for bad in ["", "00", &"g".repeat(64), &"é".repeat(32)] {
            assert!(NodeKey::from_hex(bad).is_err(), "{bad:?}");
        }
        assert!(!format!("{key:?}").contains(&key.to_hex()));
    }

    #[test]
    fn keys_without_a_secret_are_refused() {
        let key = NodeKey::generate().unwrap();
        assert!(key.shared_with(&PublicKey([0; 32])).is_err());
    }
}
