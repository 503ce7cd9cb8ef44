//! How the last login to each host went. With that a job need not wait for the next one.

use std::fs;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct LastLogin {
    /// The cores that the host has offered, or why it could not be used.
    pub(super) cores: Result<u32, String>,
    /// ssh has asked the user something, or would have had to.
    pub(super) needs_user: bool,
}

/// The directory with a file for each host; `None`: nothing is kept.
pub(super) struct LastLogins(pub(super) Option<PathBuf>);

impl LastLogins {
    fn path(&self, host: &str) -> Option<PathBuf> {
        Some(
            self.0
                .as_ref()?
                .join(format!("login-{}.json", host.replace('/', "+"))),
        )
    }

    pub(super) fn get(&self, host: &str) -> Option<LastLogin> {
        serde_json::from_slice(&fs::read(self.path(host)?).ok()?).ok()
    }

    pub(super) fn set(&self, host: &str, login: &LastLogin) {
        if self.get(host).as_ref() != Some(login)
            && let (Some(path), Ok(text)) = (self.path(host), serde_json::to_vec(login))
        {
            // A job that finds no whole file only waits for the host.
            let _ = fs::write(path, text);
        }
    }
}
