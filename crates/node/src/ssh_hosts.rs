//! The machines that a user reaches through ssh: their names, and the list that stands for a cluster.

use crate::api::daemon::Client;
use crate::defaults::Defaults;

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
    Ok(Defaults::read(None)?.hosts())
}
