//! The streams that relay the stand-ins of connections.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};

use foldhash::HashMap;
use replica::Seq;
use socket2::Socket;
use sys::thread::lock;

use crate::host::files::Files;
use crate::job::Channel;
use crate::stream::{self, End, Side, Stream};
use crate::wire::{Flow, StreamId, ToHome};

pub(in crate::host) struct Connections {
    files: Arc<Files>,
    streams: Mutex<HashMap<StreamId, Arc<Stream>>>,
}

#[derive(Clone)]
struct ConnectionSide {
    files: Arc<Files>,
    id: StreamId,
    /// Whether the peer is a process at home, which can look at the job's files.
    is_local: bool,
}

impl Side for ConnectionSide {
    fn send(&self, flow: Flow) {
        self.files.home.send(&ToHome::Stream(self.id, flow));
    }

    fn mark(&self) -> Seq {
        if self.is_local {
            self.files.barrier()
        } else {
            0
        }
    }

    fn await_mark(&self, _: Seq) -> bool {
        true
    }
}

impl Connections {
    pub(super) fn new(files: &Arc<Files>) -> Connections {
        Connections {
            files: Arc::clone(files),
            streams: Mutex::default(),
        }
    }

    /// Relays a connection that home has made. `false`: it has no stand-in, and home resets it.
    pub(super) fn relay(&self, id: StreamId, stand_in: io::Result<Socket>, is_local: bool) -> bool {
        let side = ConnectionSide {
            files: Arc::clone(&self.files),
            id,
            is_local,
        };
        let start = |socket| {
            Stream::start(
                OwnedFd::from(socket).into(),
                Channel::Connection,
                End::Host,
                side.clone(),
            )
        };
        let Ok(stream) = stand_in.and_then(start) else {
            stream::refuse(&side);
            return false;
        };
        let mut streams = lock(&self.streams);
        streams.retain(|_, stream| !stream.has_ended());
        streams.insert(id, stream);
        true
    }

    pub(in crate::host) fn get(&self, id: StreamId) -> Option<Arc<Stream>> {
        lock(&self.streams).get(&id).cloned()
    }

    /// Returns those that have not ended.
    pub(in crate::host) fn all(&self) -> Vec<Arc<Stream>> {
        let mut streams = lock(&self.streams);
        streams.retain(|_, stream| !stream.has_ended());
        streams.values().cloned().collect()
    }
}
