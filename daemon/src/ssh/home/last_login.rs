//! How the last login to each host went, and the last probe of its link. With those a job need not wait for the next ones.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use cluster::link::Link;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Pause after each refusal in a row. sshd and fail2ban shut an address out after about five within minutes.
const PAUSES_S: [u64; 4] = [0, 60, 300, 900];
/// Time for which a probe serves later jobs. A laptop changes networks, and their round-trip times may be alike.
const PROBE_LASTS_S: u64 = 3600;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct LastLogin {
    /// The cores that the host has offered, or why it could not be used.
    pub(super) cores: Result<u32, String>,
    /// ssh has asked the user something, or would have had to.
    pub(super) needs_user: bool,
    /// The last login that has succeeded.
    #[serde(default)]
    pub(super) usual: Option<UsualLogin>,
    /// When the host has refused the user since, in seconds since 1970. Only the latest times are kept.
    #[serde(default)]
    pub(super) refusals: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct UsualLogin {
    pub(super) cores: u32,
    /// Time until the host's shell has answered.
    pub(super) time: Duration,
}

impl LastLogin {
    /// Whether a job that can do without the host leaves it alone, at this time in seconds since 1970.
    pub(super) fn is_pausing(&self, now: u64) -> bool {
        let last = self.refusals.iter().zip(PAUSES_S).next_back();
        last.is_some_and(|(at, pause)| (*at..at.saturating_add(pause)).contains(&now))
    }

    pub(super) fn add_refusal(&mut self, now: u64) {
        self.refusals.push(now);
        self.refusals
            .drain(..self.refusals.len().saturating_sub(PAUSES_S.len()));
    }
}

#[derive(Serialize, Deserialize)]
struct LastProbe {
    link: Link,
    /// Seconds since 1970.
    at: u64,
}

/// The directory with the files of each host; `None`: nothing is kept.
pub(super) struct LastLogins(pub(super) Option<PathBuf>);

impl LastLogins {
    pub(super) fn get(&self, host: &str) -> Option<LastLogin> {
        self.read("login", host)
    }

    pub(super) fn set(&self, host: &str, login: &LastLogin) {
        self.write("login", host, login);
    }

    /// Returns the link to `host` if that has been probed lately. `now`: in seconds since 1970.
    pub(super) fn link(&self, host: &str, now: u64) -> Option<Link> {
        let LastProbe { link, at } = self.read("link", host)?;
        (now.checked_sub(at)? < PROBE_LASTS_S).then_some(link)
    }

    pub(super) fn set_link(&self, host: &str, link: Link, at: u64) {
        self.write("link", host, &LastProbe { link, at });
    }

    fn path(&self, kind: &str, host: &str) -> Option<PathBuf> {
        let name = format!("{kind}-{}.json", host.replace('/', "+"));
        Some(self.0.as_ref()?.join(name))
    }

    fn read<T: DeserializeOwned>(&self, kind: &str, host: &str) -> Option<T> {
        serde_json::from_slice(&fs::read(self.path(kind, host)?).ok()?).ok()
    }

    fn write(&self, kind: &str, host: &str, value: &impl Serialize) {
        if let (Some(path), Ok(text)) = (self.path(kind, host), serde_json::to_vec(value)) {
            // Other jobs read it meanwhile. Without a file they only wait for the host, or probe its link.
            let new = path.with_extension(std::process::id().to_string());
            let _ = fs::write(&new, text)
                .and_then(|()| fs::rename(&new, path))
                .or_else(|_| fs::remove_file(&new));
        }
    }
}

#[test]
fn a_probe_serves_its_host_for_an_hour() {
    let directory = tempfile::tempdir().unwrap();
    let kept = LastLogins(Some(directory.path().to_owned()));
    kept.set_link("box", Link::LOOPBACK, 1000);
    let is_known = [
        ("box", 1000),
        ("box", 4599),
        ("box", 4600),
        ("box", 999),
        ("lab", 1000),
    ]
    .map(|(host, now)| kept.link(host, now).is_some());
    assert_eq!(is_known, [true, true, false, false, false]);
}

#[test]
fn a_job_each_second_makes_seven_refused_logins_in_an_hour() {
    let mut last: LastLogin =
        serde_json::from_str(r#"{"cores":{"Ok":2},"needs_user":false}"#).unwrap();
    let logins = (0..3600).filter(|now| {
        !last.is_pausing(*now) && {
            last.add_refusal(*now);
            true
        }
    });
    assert_eq!(Vec::from_iter(logins), [0, 1, 61, 361, 1261, 2161, 3061]);
}
