//! Invitations: one-time tokens that let a node join.

use std::collections::HashMap;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use protocol::Secret;
use protocol::transport::key_bytes::random_bytes;

/// Most invitations that are open at once.
const OPEN_MAX: usize = 1024;
/// Time for which one is remembered that is not good any more.
const REMEMBERED: Duration = Duration::from_secs(24 * 3600);
/// Bytes of a token.
const BYTES: usize = 16;

/// Proof of an invitation: 128 random bits.
#[derive(Clone, PartialEq, Eq)]
pub struct Token([u8; BYTES]);

impl Token {
    /// Reads what [`Display`](fmt::Display) wrote.
    ///
    /// # Errors
    /// It is none.
    pub fn parse(text: &str) -> anyhow::Result<Token> {
        // Mail programs make other dashes of them, and break the line.
        let digits: String = text.chars().filter(|c| c.is_alphanumeric()).collect();
        let value = u128::from_str_radix(&digits, 16);
        let value = value.ok().filter(|_| digits.len() == 2 * BYTES);
        match value {
            Some(value) => Ok(Token(value.to_be_bytes())),
            None => bail!(
                "{text:?} is not an invitation: `mosctl invite` on a member prints one, 32 \
                 hexadecimal digits in groups"
            ),
        }
    }

    /// The secret that both ends of the joining connection prove; it cannot be guessed.
    pub(crate) fn secret(&self) -> Secret {
        Secret::from_bytes(blake3::derive_key("homenode invitation secret v1", &self.0))
    }

    /// Names the invitation to the member without revealing the secret.
    pub(crate) fn id(&self) -> [u8; 32] {
        blake3::derive_key("homenode invitation id v1", &self.0)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, pair) in self.0.chunks(2).enumerate() {
            let separator = if at > 0 { "-" } else { "" };
            write!(f, "{separator}{:02x}{:02x}", pair[0], pair[1])?;
        }
        Ok(())
    }
}

/// Shows no digit of it.
impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// An invitation that a member has made.
#[derive(Debug)]
struct Invitation {
    token: Token,
    until: Instant,
    host_only: bool,
    /// Name of the node that has used it.
    used_by: Option<String>,
}

impl Invitation {
    fn is_open(&self, now: Instant) -> bool {
        self.used_by.is_none() && self.until > now
    }
}

/// The invitations that a member has made. In memory: a restart of the daemon ends them. Those that
/// are used or over are remembered for [`REMEMBERED`], so that whoever has one learns why it is not
/// good any more.
#[derive(Debug, Default)]
pub(crate) struct Invitations(HashMap<[u8; 32], Invitation>);

impl Invitations {
    /// Creates an invitation that is valid for this time.
    pub(crate) fn invite(
        &mut self,
        valid: Duration,
        host_only: bool,
        now: Instant,
    ) -> anyhow::Result<Token> {
        self.0.retain(|_, made| now < made.until + REMEMBERED);
        if self.0.len() >= OPEN_MAX {
            self.0.retain(|_, made| made.is_open(now));
        }
        ensure!(
            self.0.len() < OPEN_MAX,
            "{OPEN_MAX} invitations are open: wait until they are used or over"
        );
        let mut bytes = [0; BYTES];
        bytes.copy_from_slice(&random_bytes()?[..BYTES]);
        let token = Token(bytes);
        let made = Invitation {
            token: token.clone(),
            until: now + valid,
            host_only,
            used_by: None,
        };
        self.0.insert(token.id(), made);
        Ok(token)
    }

    /// The secret of an invitation, also of one that is not good any more.
    pub(crate) fn secret(&self, id: &[u8; 32]) -> Option<Secret> {
        self.0.get(id).map(|made| made.token.secret())
    }

    /// Checks that an invitation is good. Returns whether it is for a host-only node.
    ///
    /// # Errors
    /// It is not, and why.
    pub(crate) fn check(&self, id: &[u8; 32], now: Instant) -> anyhow::Result<bool> {
        const AGAIN: &str = "`mosctl invite` on a member prints another";
        match self.0.get(id) {
            Some(made) if made.is_open(now) => Ok(made.host_only),
            Some(Invitation {
                used_by: Some(name),
                ..
            }) => {
                bail!("node {name} has used this invitation, which is good for one node: {AGAIN}")
            }
            _ => bail!("this invitation has expired: {AGAIN}"),
        }
    }

    /// Uses one up, for the node with this name.
    ///
    /// # Errors
    /// As [`check`](Self::check): another may have been faster.
    pub(crate) fn take(&mut self, id: &[u8; 32], by: &str, now: Instant) -> anyhow::Result<()> {
        self.check(id, now)?;
        if let Some(made) = self.0.get_mut(id) {
            made.used_by = Some(by.to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn once_and_in_time() {
        let mut invitations = Invitations::default();
        let now = Instant::now();
        let minute = Duration::from_secs(60);
        let token = invitations.invite(minute, false, now).unwrap();
        let text = token.to_string();
        for typed in [
            format!(" {text}\n"),
            text.to_uppercase(),
            text.replace('-', "–"),
        ] {
            let again = Token::parse(&typed).unwrap();
            assert!(again == token && again.id() == token.id());
        }
        invitations.check(&token.id(), now).unwrap();
        invitations.take(&token.id(), "beta", now).unwrap();
        let error = invitations.take(&token.id(), "gamma", now).unwrap_err();
        let expected = "node beta has used this invitation, which is good for one node";
        assert!(error.to_string().contains(expected), "{error}");
        let token = invitations.invite(minute, false, now).unwrap();
        let error = invitations.check(&token.id(), now + minute).unwrap_err();
        let expected = "this invitation has expired: `mosctl invite` on a member";
        assert!(error.to_string().contains(expected), "{error}");
        // Whoever has one learns that for a day.
        invitations.invite(minute, false, now + REMEMBERED).unwrap();
        assert!(invitations.secret(&token.id()).is_some());
        invitations
            .invite(minute, false, now + REMEMBERED + minute)
            .unwrap();
        assert!(invitations.secret(&token.id()).is_none());
    }

    #[test]
    fn no_tokens() {
        let digits = "0".repeat(31);
        for bad in [
            "",
            "x",
            &digits,
            &format!("{digits}g"),
            &format!("+{digits}"),
        ] {
            let parsed = Token::parse(bad);
            assert!(parsed.is_err(), "{bad}");
        }
    }
}
