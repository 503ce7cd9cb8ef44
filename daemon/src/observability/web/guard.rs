//! Who may use the web page: those who have its token, from the page itself.
//!
//! A browser on this machine also runs pages of strangers. Those may not read or move anything here:
//! a name of theirs that is resolved to this machine is no name of this node, requests of other
//! origins are refused, and none of them knows the token, which no browser sends by itself.

use std::net::{IpAddr, Ipv6Addr};

use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, ORIGIN};
use hyper::{Response, StatusCode};
use protocol::transport::key_bytes::{random_bytes, to_hex};
use ring::hmac;

use crate::observability::http::says;

/// Secret of those who may use the page: 256 random bits, which outlast the daemon.
///
/// A page goes on asking when its daemon has ended, and any user of this machine may take the port then. So the page
/// sends only a *pass*: the HMAC-SHA256 by the token of a random text that each run of the daemon has for itself.
pub(super) struct Token {
    text: String,
    run: String,
    pass: String,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token(..)")
    }
}

impl Token {
    pub(super) fn new(text: String) -> std::io::Result<Token> {
        let run = to_hex(&random_bytes()?);
        let key = hmac::Key::new(hmac::HMAC_SHA256, text.as_bytes());
        let signed = hmac::sign(&key, run.as_bytes());
        let pass = to_hex(signed.as_ref().try_into().map_err(std::io::Error::other)?);
        Ok(Token { text, run, pass })
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the text of this run of the daemon, which is no secret.
    pub(super) fn run(&self) -> &str {
        &self.run
    }

    /// Whether `text` is the token or its pass. The time that this takes tells nothing about them: hashes are
    /// compared in constant time, and a guess does not determine its hash's first bytes.
    fn is(&self, text: &[u8]) -> bool {
        let is_it = |secret: &&String| blake3::hash(secret.as_bytes()) == blake3::hash(text);
        [&self.text, &self.pass].iter().any(is_it)
    }
}

/// A request that is not answered as it wishes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    status: StatusCode,
    text: String,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, text: impl Into<String>) -> Refusal {
        let text = text.into();
        Refusal { status, text }
    }

    pub(super) fn into_response(self) -> Response<String> {
        says(self.status, self.text)
    }
}

fn forbidden(text: &str) -> Refusal {
    Refusal::new(StatusCode::FORBIDDEN, text)
}

/// The one value of a header; `Err`: there are several, or it is no text.
fn one(headers: &HeaderMap, name: HeaderName) -> Result<Option<&str>, Refusal> {
    let mut values = headers.get_all(&name).iter();
    let first = values.next();
    let wrong = || {
        Refusal::new(
            StatusCode::BAD_REQUEST,
            format!("The header {name} is wrong."),
        )
    };
    match (first, values.next()) {
        (_, Some(_)) => Err(wrong()),
        (None, None) => Ok(None),
        (Some(value), None) => value.to_str().map(Some).map_err(|_| wrong()),
    }
}

/// Refuses requests for a host that is not this node: its addresses, `localhost`, its name.
pub(super) fn check_host(headers: &HeaderMap, own_name: &str) -> Result<(), Refusal> {
    let host = one(headers, HOST)?.unwrap_or_default();
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let in_brackets = name
        .strip_prefix('[')
        .and_then(|name| name.strip_suffix(']'));
    let is_address = match in_brackets {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => name.parse::<IpAddr>().is_ok(),
    };
    let is_own = name.eq_ignore_ascii_case("localhost") || name.eq_ignore_ascii_case(own_name);
    match is_address || is_own && !name.is_empty() {
        true => Ok(()),
        false => Err(forbidden("Open this page by the node's address or name.")),
    }
}

/// Refuses requests of other pages, and those without the token.
pub(super) fn check_caller(headers: &HeaderMap, token: Option<&Token>) -> Result<(), Refusal> {
    let host = one(headers, HOST)?.unwrap_or_default();
    if let Some(origin) = one(headers, ORIGIN)? {
        // A proxy in front of this node may speak HTTPS.
        let from = origin
            .strip_prefix("http://")
            .or_else(|| origin.strip_prefix("https://"));
        if from.is_none_or(|from| !from.eq_ignore_ascii_case(host)) {
            return Err(forbidden("Requests of other pages are refused."));
        }
    }
    let site = one(headers, HeaderName::from_static("sec-fetch-site"))?;
    if site.is_some_and(|site| !matches!(site, "same-origin" | "none")) {
        return Err(forbidden("Requests of other pages are refused."));
    }
    let given = one(headers, AUTHORIZATION)?.and_then(|value| value.strip_prefix("Bearer "));
    match (given, token) {
        (Some(given), Some(token)) if token.is(given.as_bytes()) => Ok(()),
        _ => Err(Refusal::new(
            StatusCode::UNAUTHORIZED,
            "This needs the token in the address that `mosctl web` prints.",
        )),
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    fn headers(all: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in all {
            let value = HeaderValue::from_str(value).unwrap();
            headers.append(HeaderName::from_static(name), value);
        }
        headers
    }

    #[test]
    fn only_names_of_this_node_are_served() {
        for (host, is_own) in [
            ("127.0.0.1:9747", true),
            ("[::1]:9747", true),
            ("[::1]", true),
            ("localhost:1", true),
            ("LOCALHOST", true),
            ("alpha:9747", true),
            ("10.0.0.1", true),
            ("evil.example:9747", false),
            ("127.0.0.1.evil.example", false),
            ("localhost.evil.example:9747", false),
            ("[evil]", false),
            ("127.0.0.1:x", false),
            (":9747", false),
            ("", false),
        ] {
            let allowed = check_host(&headers(&[("host", host)]), "alpha").is_ok();
            assert_eq!(allowed, is_own, "{host}");
        }
        assert!(check_host(&headers(&[]), "").is_err());
        let two = headers(&[("host", "127.0.0.1"), ("host", "evil.example")]);
        assert!(check_host(&two, "alpha").is_err());
    }

    #[test]
    fn a_pass_opens_one_run_only() {
        let [first, second] = [(); 2].map(|()| Token::new("7".repeat(64)).unwrap());
        assert!(first.is(first.pass.as_bytes()));
        assert!(!second.is(first.pass.as_bytes()) && !second.is(second.run().as_bytes()));
    }

    #[test]
    fn strangers_and_other_pages_are_refused() {
        let token = Token::new("7".repeat(64)).unwrap();
        let right = format!("Bearer {}", token.text());
        let check = |more: &[(&'static str, &str)]| {
            let all = [&[("host", "127.0.0.1:9")], more].concat();
            check_caller(&headers(&all), Some(&token)).map_err(|refusal| refusal.status.as_u16())
        };
        assert_eq!(check(&[("authorization", &right)]), Ok(()));
        let own = [
            ("authorization", right.as_str()),
            ("origin", "http://127.0.0.1:9"),
        ];
        assert_eq!(check(&own), Ok(()));
        assert_eq!(check(&[]), Err(401));
        for wrong in [
            "Bearer ",
            "Bearer 00",
            &right[..70],
            &right[7..],
            &format!("{right}0"),
        ] {
            assert_eq!(check(&[("authorization", wrong)]), Err(401), "{wrong}");
        }
        for origin in [
            "http://evil.example",
            "http://127.0.0.1:8",
            "null",
            "http://127.0.0.1:9.evil.example",
        ] {
            let all = [("authorization", right.as_str()), ("origin", origin)];
            assert_eq!(check(&all), Err(403), "{origin}");
        }
        for (site, status) in [
            ("cross-site", Err(403)),
            ("same-site", Err(403)),
            ("same-origin", Ok(())),
        ] {
            let all = [("authorization", right.as_str()), ("sec-fetch-site", site)];
            assert_eq!(check(&all), status, "{site}");
        }
        let own = headers(&[("host", "a"), ("authorization", &right)]);
        assert!(check_caller(&own, None).is_err());
    }
}
