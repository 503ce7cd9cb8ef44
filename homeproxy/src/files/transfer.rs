//! Files that a process has mapped are copied to its next host before the process.
//!
//! A host maps files of its own with the same content, and copies those that it does not have. To
//! read, compare or fetch them can take longer than the rest of a migration. So the host is
//! notified of them while the process still runs: it opens a lane for them, receives what they are,
//! and asks for the content of those that it lacks ([`FilesAhead::serve`]). Files that have failed,
//! or have changed when the process is stopped, are handled then.

use std::collections::HashMap;
use std::fs::File;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use image::process_state::mapped_files::FileIdentity;
use node::privacy::Privacy;
use paging::PagesError;
use protocol::messages::control::ToHost;
use protocol::messages::file_parts::PART_BYTES_MAX;
use protocol::{Kind, LaneError, Receiver, Sender};
use sys::thread::lock;

use crate::files::copies::Copies;
use crate::files::parts;
use crate::hosts::host::Host;

/// Longest time that a host may be silent. After that the process migrates all the same.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Interval at which a silent host is checked.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Transfers under way, by the number that their host knows.
#[derive(Default)]
pub(crate) struct FilesAhead(Mutex<HashMap<u64, Ahead>>);

struct Ahead {
    to: Arc<Host>,
    files: Vec<(FileIdentity, Arc<File>)>,
    news: mpsc::Sender<Progress>,
}

enum Progress {
    /// The host has asked for a part.
    Part,
    /// It has all files.
    Done,
}

impl FilesAhead {
    /// Sends `files` to `to`, and waits until it has them. After a failure, the first program that needs a file fetches it.
    pub(crate) fn send(&self, number: u64, files: Vec<(FileIdentity, Arc<File>)>, to: &Arc<Host>) {
        let (news, heard) = mpsc::channel();
        let ahead = Ahead {
            to: Arc::clone(to),
            files,
            news,
        };
        lock(&self.0).insert(number, ahead);
        to.tell(&ToHost::Files { number });
        let mut last = Instant::now();
        loop {
            match heard.recv_timeout(LOOK_INTERVAL) {
                Ok(Progress::Part) => last = Instant::now(),
                Err(RecvTimeoutError::Timeout)
                    if last.elapsed() < SILENCE_MAX && to.check().is_ok() => {}
                Ok(Progress::Done) | Err(_) => break,
            }
        }
        lock(&self.0).remove(&number);
    }

    /// Serves the lane that `host` has opened by `request` for the files with this number, until it
    /// has them all.
    ///
    /// # Errors
    /// The lane has failed, or the host asks for an unknown file, or for more than there is.
    pub(crate) fn serve(
        &self,
        host: &Arc<Host>,
        copies: &Copies,
        privacy: &Privacy,
        number: u64,
        request: u64,
        (mut sender, mut receiver): (Sender, Receiver),
    ) -> Result<(), PagesError> {
        let ahead = {
            let mut all = lock(&self.0);
            let is_its = all.get(&number).is_some_and(|a| Arc::ptr_eq(&a.to, host));
            // Once, and only to this host.
            is_its.then(|| all.remove(&number)).flatten()
        };
        let Some(Ahead { files, news, .. }) = ahead else {
            return Err(PagesError::Malformed("files that nobody has sent ahead"));
        };
        for (identity, _) in &files {
            let is_private = privacy.is_private_now(identity.path.as_ref());
            protocol::messages::control::encode(&(identity, is_private), sender.begin())?;
            sender.send(Kind::FileDescribed, request)?;
        }
        // An empty frame ends the list.
        sender.begin();
        sender.send(Kind::FileDescribed, request)?;
        let parts = |(file, _): &(FileIdentity, _)| file.bytes / u64::from(PART_BYTES_MAX) + 1;
        // A file is fetched again after a failure.
        let parts_max = 2 * files.iter().map(parts).sum::<u64>();
        for fetched in 0..=parts_max {
            let frame = match receiver.recv() {
                Err(LaneError::Closed) => {
                    let count = files.len();
                    tracing::info!(
                        "{count} files have gone ahead to node {}, {fetched} parts of them copied",
                        host.name
                    );
                    let _ = news.send(Progress::Done);
                    return Ok(());
                }
                frame => frame?,
            };
            let find = |digest: &[u8; 32]| {
                let found = files.iter().find(|(file, _)| file.digest == *digest);
                found.map(|(_, file)| Arc::clone(file))
            };
            parts::send(&frame, copies, find, &mut sender)?;
            // Fails if the caller does not wait any more.
            let _ = news.send(Progress::Part);
        }
        Err(PagesError::Malformed("more parts of files than there are"))
    }
}
