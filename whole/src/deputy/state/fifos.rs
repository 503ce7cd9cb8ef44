//! The readers by which home stands for the jobs that read a named pipe.
//!
//! A reader lets every writer's open(2) succeed, so it is closed before home hears of its job's end. And it reports a
//! hang-up for ever once a writer has come and gone, so it is replaced whenever the jobs have been told of that.

use std::collections::hash_map::Entry;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::time::Duration;

use foldhash::{HashMap, HashSet};
use nix::poll::PollFlags;
use replica::NodeId;

use crate::shared::stream::{Stream, peek};
use crate::shared::{by_proc, threads};

/// Most pipes that are held for their next reader.
const HELD_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct Fifos {
    /// The pipes that jobs have open, or are opening.
    pub(crate) used: HashSet<NodeId>,
    readers: HashMap<NodeId, Reader>,
}

struct Reader {
    file: File,
    /// What passes on the bytes of its present writers.
    relay: Option<Arc<Stream>>,
}

fn open(pipe: &impl AsRawFd, reads: bool) -> io::Result<File> {
    File::options()
        .read(reads)
        .write(!reads)
        .custom_flags(libc::O_NONBLOCK)
        .open(by_proc(pipe))
}

impl Fifos {
    /// Returns an end of the `pipe` for jobs that read it, or else write it, once the other end has been opened.
    pub(crate) fn meet(
        &mut self,
        (node, reads): (NodeId, bool),
        pipe: &impl AsRawFd,
    ) -> io::Result<Option<File>> {
        if !reads {
            self.readers.remove(&node);
            return match open(pipe, false) {
                Err(error) if error.raw_os_error() == Some(libc::ENXIO) => Ok(None),
                writer => writer.map(Some),
            };
        }
        let Reader { file, relay } = match self.readers.entry(node) {
            Entry::Occupied(held) => held.into_mut(),
            Entry::Vacant(place) => place.insert(Reader {
                file: open(pipe, true)?,
                relay: None,
            }),
        };
        let [events] = threads::poll(
            [Some((file.as_fd(), PollFlags::POLLIN))],
            Some(Duration::ZERO),
        );
        let has_had_writer = relay.is_none() && (!events.is_empty() || peek::has_writer(file));
        has_had_writer.then(|| file.try_clone()).transpose()
    }

    pub(crate) fn relay(&self, node: NodeId) -> Option<Arc<Stream>> {
        self.readers.get(&node)?.relay.clone()
    }

    pub(crate) fn begin_relay(&mut self, node: NodeId, stream: &Arc<Stream>) {
        if let Some(reader) = self.readers.get_mut(&node) {
            reader.relay = Some(Arc::clone(stream));
        }
    }

    /// Notes that a `stream` reads no more. Unless it `is_exhausted`, its writers are to get their `EPIPE`.
    pub(crate) fn end_relay(&mut self, node: NodeId, stream: &Arc<Stream>, is_exhausted: bool) {
        if self
            .relay(node)
            .is_some_and(|relay| Arc::ptr_eq(&relay, stream))
            && let Some(old) = self.readers.remove(&node)
            && is_exhausted
            && let Ok(file) = open(&old.file, true)
        {
            self.readers.insert(node, Reader { file, relay: None });
            if !self.used.contains(&node) {
                self.leave(node);
            }
        }
    }

    /// Closes a pipe that jobs have closed. If another writer has come meanwhile, the pipe is held for the next reader,
    /// for which that writer would have waited natively.
    pub(crate) fn leave(&mut self, node: NodeId) {
        self.used.remove(&node);
        let has_room = self.readers.len() <= HELD_MAX + self.used.len();
        let stays = |it: &Reader| it.relay.is_some() || has_room && peek::has_writer(&it.file);
        if !self.readers.get(&node).is_some_and(stays) {
            self.readers.remove(&node);
        }
    }
}
