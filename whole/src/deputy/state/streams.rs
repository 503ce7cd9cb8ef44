//! Home's ends of the container's streams: inherited files, connections and named pipes.

use std::sync::Arc;

use foldhash::HashMap;

use super::fifos::Fifos;
use crate::shared::sockets::Addresses;
use crate::shared::stream::{self, Stream};
use crate::shared::wire::{Flow, StreamId};

/// Most connections of one container, those that are being made included.
const CONNECTIONS_MAX: usize = 4096;
/// Most bytes that all streams together have not passed on, and the bytes of theirs after which that is checked.
const UNWRITTEN_BYTES_MAX: usize = 1 << 30;
const CHECK_EVERY_BYTES: usize = 16 << 20;

#[derive(Default)]
pub(crate) struct Streams {
    pub(crate) open: HashMap<StreamId, Arc<Stream>>,
    /// Connections that have no stream yet.
    pub(crate) connecting: usize,
    /// Bytes of streams since their sum was last checked.
    unchecked_bytes: usize,
    /// Whether descriptors have been passed that cannot cross, and no job has said so.
    pub(crate) has_unpassed: bool,
    pub(crate) addresses: Addresses,
    pub(crate) fifos: Fifos,
}

impl Streams {
    pub(crate) fn all(&self) -> Vec<Arc<Stream>> {
        self.open.values().cloned().collect()
    }

    pub(crate) fn forget_ended(&mut self) {
        self.open.retain(|_, stream| !stream.has_ended());
    }

    /// Counts a connection that is being made, unless there are too many.
    pub(crate) fn reserve(&mut self) -> bool {
        self.forget_ended();
        let has_room = self.open.len() + self.connecting < CONNECTIONS_MAX;
        self.connecting += usize::from(has_room);
        has_room
    }

    /// Counts a step from the host. Returns whether all streams together still have room.
    pub(crate) fn admit(&mut self, flow: &Flow) -> bool {
        if let Flow::Data { bytes, .. } = flow {
            self.unchecked_bytes += bytes.len() + stream::STEP_BYTES;
        }
        if self.unchecked_bytes <= CHECK_EVERY_BYTES {
            return true;
        }
        self.unchecked_bytes = 0;
        self.open
            .values()
            .map(|stream| stream.queued_bytes())
            .sum::<usize>()
            <= UNWRITTEN_BYTES_MAX
    }
}
