//! The streams that relay the stand-ins of connections, and named pipes.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};

use foldhash::HashMap;
use replica::Seq;
use socket2::Socket;
use sys::thread::lock;

use crate::host::files::Files;
use crate::shared::job::Channel;
use crate::shared::stream::{self, End, Side, Stream};
use crate::shared::wire::{Flow, StreamId, ToHome};

pub(in crate::host) struct Connections {
    files: Arc<Files>,
    streams: Mutex<HashMap<StreamId, Arc<Stream>>>,
}

struct ConnectionSide {
    files: Arc<Files>,
    /// Whether the peer is a process at home, which can look at the job's files.
    is_local: bool,
}

impl Side for ConnectionSide {
    fn send(&self, id: StreamId, flow: Flow) {
        self.files.home.send(&ToHome::Stream(id, flow));
    }

    fn note_unpassed(&self) {
        self.files.home.send(&ToHome::Unpassed);
    }

    fn mark(&self) -> Seq {
        if self.is_local {
            self.files.barrier()
        } else {
            self.files.promised()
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
        self.start(
            id,
            stand_in.map(OwnedFd::from),
            Channel::Connection,
            is_local,
        )
        .is_some()
    }

    /// The same for any `channel`.
    pub(in crate::host) fn start(
        &self,
        id: StreamId,
        file: io::Result<OwnedFd>,
        channel: Channel,
        is_local: bool,
    ) -> Option<Arc<Stream>> {
        let side = Arc::new(ConnectionSide {
            files: Arc::clone(&self.files),
            is_local,
        });
        let stream = file.and_then(|file| {
            Stream::start(
                id,
                file.into(),
                (channel, End::StandIn),
                Arc::clone(&side) as _,
            )
        });
        let stream = stream.inspect_err(|_| stream::refuse(&*side, id)).ok()?;
        let mut streams = lock(&self.streams);
        streams.retain(|_, stream| !stream.has_ended());
        streams.insert(id, Arc::clone(&stream));
        Some(stream)
    }

    /// Returns the stream that takes in the steps with this `id`.
    pub(in crate::host) fn get(&self, id: StreamId) -> Option<Arc<Stream>> {
        lock(&self.streams).get(&id.carrier()).cloned()
    }

    /// Ends all of them: their other ends are lost.
    pub(in crate::host) fn abandon(&self) {
        let streams = std::mem::take(&mut *lock(&self.streams));
        streams.values().for_each(|stream| stream.abandon());
    }

    /// Returns those that have not ended.
    pub(in crate::host) fn all(&self) -> Vec<Arc<Stream>> {
        let mut streams = lock(&self.streams);
        streams.retain(|_, stream| !stream.has_ended());
        streams.values().cloned().collect()
    }
}
