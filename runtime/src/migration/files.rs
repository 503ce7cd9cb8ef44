//! Mapped files of a process that is about to arrive: found on this node, or fetched, while the
//! process still runs elsewhere.

use std::sync::Arc;

use protocol::LaneError;

use crate::supervisor::Supervisor;

/// Starts to bring the files that home has given this number.
pub(crate) fn start(supervisor: &Arc<Supervisor>, number: u64) {
    let own = Arc::clone(supervisor);
    supervisor.helpers.run(Box::new(move || {
        if let Err(error) = take(&own, number) {
            // Missing files are fetched with the process.
            tracing::debug!("fetch files before their process: {error}");
        }
    }));
}

fn take(supervisor: &Supervisor, number: u64) -> Result<(), LaneError> {
    // The end of the lane tells home that all files are here.
    let mut link = supervisor.lanes.open()?;
    for (wanted, is_private) in link.files_ahead(number)? {
        supervisor.files.copy_of(&mut link, &wanted, is_private)?;
    }
    Ok(())
}
