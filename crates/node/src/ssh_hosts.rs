//! The machines that a user reaches through ssh: their names, and the list that stands for a cluster.

use anyhow::anyhow;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

use crate::api::daemon::Client;
use crate::config_file;

/// Replaces the list of the configuration.
const VARIABLE: &str = "HOMENODE_SSH_HOSTS";

/// Checks the name of a host: it must be no option to ssh, nor code to a shell that ssh's configuration hands it to.
///
/// # Errors
/// What is expected instead.
pub fn check(name: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-@:%/[]".contains(c);
    let are_parts_names = name
        .split('@')
        .all(|part| !part.is_empty() && !part.starts_with('-'));
    match are_parts_names && name.len() <= 255 && name.chars().all(is_plain) {
        true => Ok(name.to_owned()),
        false => Err("expected [USER@]HOST, of letters, digits and ._-:%/[], with no - in front; give others an alias in ~/.ssh/config".to_owned()),
    }
}

/// Reads the key `ssh` of the configuration.
///
/// # Errors
/// As [`check`].
pub fn deserialize<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<String>, D::Error> {
    let names = Vec::<String>::deserialize(value)?;
    names
        .iter()
        .map(|name| check(name.trim()).map_err(D::Error::custom))
        .collect()
}

/// Returns the user's list; none where this machine has a cluster with other members.
///
/// # Errors
/// The variable or the configuration is wrong.
pub fn listed() -> anyhow::Result<Vec<String>> {
    let status = Client::connect().and_then(Client::status);
    if status.is_ok_and(|status| status.nodes.len() > 1) {
        return Ok(Vec::new());
    }
    configured()
}

/// Returns the user's list, also where there is a cluster.
pub(crate) fn configured() -> anyhow::Result<Vec<String>> {
    #[derive(Deserialize)]
    struct File {
        #[serde(default, deserialize_with = "deserialize")]
        ssh: Vec<String>,
    }
    let Some(text) = std::env::var_os(VARIABLE) else {
        return config_file::read_if_visible(|text| Ok(toml::from_str::<File>(text)?.ssh));
    };
    let checked = |name| check(name).map_err(|why| anyhow!("{VARIABLE} has {name:?}: {why}"));
    let text = text.to_string_lossy().replace(',', " ");
    text.split_whitespace().map(checked).collect()
}
