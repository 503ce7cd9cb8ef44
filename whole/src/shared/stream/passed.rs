//! Descriptors that are passed over the connection of a Unix socket. The receiver gets a stand-in, which a stream of
//! its own relays. What the receiver writes there precedes what it says on the connection afterwards.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::sync::Arc;

use foldhash::HashMap;
use rustix::fs::OFlags;
use socket2::{SockRef, Type};
use sys::terminal;
use sys::thread::lock;

use super::medium::Medium;
use super::{End, Stream};
use crate::shared::flow::{Flow, Passed, StreamId};
use crate::shared::job::Channel;
use crate::shared::{pty, threads};

/// Most descriptors of one connection that are relayed at once.
const DESCRIPTORS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Descriptors {
    streams: Vec<Arc<Stream>>,
    /// How many this end has passed on.
    count: u32,
    /// The numbers of the terminals among those, by their device and inode numbers.
    terminals: HashMap<(u64, u64), u32>,
    /// The descriptors for each [`Flow::Pass`] in the connection's queue.
    attached: VecDeque<Vec<OwnedFd>>,
}

impl Descriptors {
    pub(super) fn drop_attached(&mut self) {
        self.attached.clear();
    }

    fn prune(&mut self) {
        self.streams.retain(|stream| !stream.has_ended());
    }
}

/// Whether a descriptor is the first that one end of a connection has passed. Clients begin with their standard input.
pub(super) fn is_first(id: StreamId) -> bool {
    matches!(id, StreamId::Passed { number, .. } if number >> 1 == 1)
}

impl Passed {
    /// `None`: the file is more than a source or a sink of bytes, as shared memory is.
    fn of(file: &File) -> Option<Passed> {
        let kind = file.metadata().ok()?.file_type();
        let flags = rustix::fs::fcntl_getfl(file)
            .ok()
            .filter(|flags| !flags.contains(OFlags::PATH))?;
        let socket = SockRef::from(file);
        let is_connection =
            || socket.r#type().is_ok_and(|it| it == Type::STREAM) && socket.peer_addr().is_ok();
        let is_device = kind.is_char_device() || kind.is_fifo();
        match flags & OFlags::RWMODE {
            OFlags::RDWR if file.is_terminal() => Some(Passed::Terminal(
                terminal::modes(file).ok()?,
                terminal::size(file).ok()?,
            )),
            OFlags::RDWR => (is_device || is_connection()).then_some(Passed::Socket),
            _ if !is_device && !kind.is_file() => None,
            OFlags::WRONLY => Some(Passed::Output),
            _ => Some(Passed::Input),
        }
    }

    fn channel(self) -> Channel {
        match self {
            Passed::Input => Channel::Input,
            Passed::Output => Channel::Output,
            Passed::Socket | Passed::Terminal(..) => Channel::Duplex,
        }
    }

    /// Returns the file of a new stand-in, and the one that the receiver gets.
    fn ends(self) -> io::Result<(File, OwnedFd)> {
        let Passed::Terminal(modes, size) = self else {
            return super::ends(self.channel());
        };
        let master = terminal::open_master()?;
        let slave = pty::open_slave(&master, modes, size)?;
        Ok((master, slave.into()))
    }
}

impl Stream {
    /// Returns the streams of the descriptors that are still relayed.
    pub(super) fn descriptors(&self) -> Vec<Arc<Stream>> {
        let mut passed = lock(&self.passed);
        passed.prune();
        passed.streams.clone()
    }

    pub(super) fn descriptor(&self, id: StreamId) -> Option<Arc<Stream>> {
        lock(&self.passed)
            .streams
            .iter()
            .find(|stream| stream.id == id)
            .cloned()
    }

    /// Begins to relay the `files` that have come with the next bytes. If one cannot cross, none does.
    pub(super) fn lend(&self, files: Vec<OwnedFd>) {
        let files = Vec::from_iter(files.into_iter().map(File::from));
        let kinds: Option<Vec<Passed>> = files.iter().map(Passed::of).collect();
        let mut passed = lock(&self.passed);
        let has_room = passed.streams.len() + files.len() <= DESCRIPTORS_MAX
            && self.channel == Channel::Connection;
        let Some(kinds) = kinds.filter(|_| has_room) else {
            drop(passed);
            return self.side.note_unpassed();
        };
        let mut numbered = Vec::new();
        let mut new: Vec<(u32, Passed, File)> = Vec::new();
        for (kind, file) in kinds.into_iter().zip(files) {
            // A terminal has one stand-in, however often it is passed.
            let inode = file.metadata().ok().map(|meta| (meta.dev(), meta.ino()));
            let inode = inode.filter(|_| matches!(kind, Passed::Terminal(..)));
            let is_relayed = |number: &u32| {
                new.iter().any(|(other, ..)| other == number)
                    || passed
                        .streams
                        .iter()
                        .any(|it| Some(it.id) == self.id.passed(*number))
            };
            let known = inode
                .and_then(|inode| passed.terminals.get(&inode).copied())
                .filter(is_relayed);
            let number = known.unwrap_or_else(|| {
                passed.count = passed.count.wrapping_add(1);
                // One end has the odd numbers.
                let number = passed.count << 1 | u32::from(self.end == End::Original);
                passed.terminals.extend(inode.map(|it| (it, number)));
                new.push((number, kind, file));
                number
            });
            numbered.push((number, kind));
        }
        self.send(Flow::Pass(numbered));
        for (number, kind, file) in new {
            passed
                .streams
                .extend(self.relay(number, Ok(file), (kind.channel(), End::Original)));
        }
    }

    fn relay(
        &self,
        number: u32,
        file: io::Result<File>,
        role: (Channel, End),
    ) -> Option<Arc<Stream>> {
        let id = self.id.passed(number)?;
        let stream = file.and_then(|file| Stream::start(id, file, role, Arc::clone(&self.side)));
        stream.inspect_err(|_| super::refuse(&*self.side, id)).ok()
    }

    /// Makes the descriptors for the other end's next bytes. `false`: that end may pass none, or not so many.
    pub(super) fn make_stand_ins(&self, all: &[(u32, Passed)]) -> bool {
        let (mut passed, mut attached) = (lock(&self.passed), Vec::new());
        passed.prune();
        let is_taken = lock(&self.state).is_writing && passed.attached.len() < DESCRIPTORS_MAX;
        for &(number, kind) in all.iter().take(DESCRIPTORS_MAX) {
            if let Some(known) = passed
                .streams
                .iter()
                .find(|it| Some(it.id) == self.id.passed(number))
            {
                let master = known
                    .file
                    .upgrade()
                    .filter(|_| matches!(known.medium, Medium::Master(_)));
                let slave = master.and_then(|master| terminal::open_slave(&master).ok());
                attached.extend(slave.map(OwnedFd::from));
                continue;
            }
            // The other end may have seen the end of some.
            let has_room = passed.streams.len() < 2 * DESCRIPTORS_MAX;
            let ends =
                match is_taken && has_room && matches!(self.medium, Medium::UnixSocket { .. }) {
                    true => kind.ends(),
                    false => Err(io::ErrorKind::QuotaExceeded.into()),
                };
            let ours = ends.map(|(ours, theirs)| {
                attached.push(theirs);
                ours
            });
            passed
                .streams
                .extend(self.relay(number, ours, (kind.channel(), End::StandIn)));
        }
        passed.attached.extend(is_taken.then_some(attached));
        all.len() <= DESCRIPTORS_MAX && self.channel == Channel::Connection
    }

    pub(super) fn take_attached(&self) -> Vec<OwnedFd> {
        lock(&self.passed).attached.pop_front().unwrap_or_default()
    }

    /// Call it before a step of the connection is sent.
    pub(super) fn let_descriptors_precede(&self) {
        for stream in self.descriptors() {
            match (stream.end, stream.file.upgrade()) {
                (End::StandIn, _) => stream.flush(),
                (End::Original, file) => {
                    let size = file.and_then(|file| stream.medium.new_size(&file));
                    size.into_iter()
                        .for_each(|size| stream.send(Flow::Size(size)));
                }
            }
        }
    }

    /// Call it before a step of the connection is carried out.
    pub(super) fn await_descriptors(&self) {
        for stream in self
            .descriptors()
            .iter()
            .filter(|stream| stream.end == End::Original)
        {
            let received = lock(&stream.state).received;
            drop(threads::wait(&stream.changed, &stream.state, |state| {
                state.written >= received || !state.is_writing
            }));
        }
    }
}
