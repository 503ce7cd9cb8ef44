//! A runtime for whole jobs. The crate `whole` does the work; this program has the ways home and the right to make namespaces.

use std::io::Error;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use protocol::messages::supervisor_setup::RuntimeSetup;

use crate::home::Ways;
use crate::{closing, nobody};

/// Serves a container until home ends it.
pub(crate) fn run(mut setup: RuntimeSetup, is_root: bool) -> anyhow::Result<()> {
    // A private node serves root's own job.
    let changed =
        (is_root && setup.hosting.is_some()).then(|| nobody::change_user(&mut setup.storage));
    let directories = changed.transpose().context("change from root to nobody")?;
    let ways = Arc::new(Ways::of(&setup)?);
    let borrows_as_nobody = directories.is_some() && !setup.borrowed.directories.is_empty();
    whole::host::run(&setup, closing::ending(), || ways.first_lane()).map_err(|error| {
        // The container's init reports its errors as text.
        let is_denied =
            format!("{error:#}").contains(&Error::from_raw_os_error(libc::EACCES).to_string());
        match is_denied && borrows_as_nobody && setup.storage.lent.is_none() {
            true => {
                anyhow!("{error:#}; jobs of root's login run as nobody: log in as another user")
            }
            false => error,
        }
    })
}
