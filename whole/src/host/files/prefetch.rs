//! The thread that fetches what the [predictor] expects jobs to read, as far as the link has room.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use foldhash::HashSet;
use foldhash::fast::FixedState;
use predictor::{Entry, File, Id, Place, Predictor, Tree};
use replica::{Kind, NodeId, Refusal, Replica, Request};
use sys::thread::lock;

use super::Files;
use super::chunks::{ChunkId, Fetches, Own};
use crate::shared::threads;

/// A burst of requests ends when so many hints wait.
const HINTS_MAX: usize = 64;
/// Entries that are read under the replica's lock at a time.
const AT_ONCE: usize = 512;

const _: () = assert!(predictor::CHUNK_BYTES == replica::CHUNK_BYTES);

pub(crate) enum Hint {
    /// A call waits for this chunk.
    Missed(ChunkId),
    /// A call has read this chunk.
    Read(ChunkId),
    /// A program is about to read these ranges of a file.
    Likely(NodeId, Vec<Range<u64>>),
    /// Home has answered the predictor's request for a listing.
    Listed(NodeId),
    /// A detached job has this file open or mapped. It gets all of a program or library, so that it can do without
    /// home.
    Open(NodeId),
}

/// The replica as the predictor reads it. No search holds its lock.
struct Replicated<'a>(&'a Arc<Files>);

pub(crate) fn start(files: &Arc<Files>) -> io::Result<()> {
    let files = Arc::clone(files);
    threads::spawn("prefetch", move || run(&files))
}

fn run(files: &Arc<Files>) {
    let (mut predictor, mut tree) = (Predictor::default(), Replicated(files));
    // The chunks of those programs, which come when nothing else is expected.
    let mut rests = VecDeque::<(NodeId, Range<u64>)>::new();
    let mut completed = HashSet::default();
    loop {
        let has_work = predictor.has_work() || !rests.is_empty();
        let is_due = |fetches: &Fetches| {
            !fetches.hints.is_empty() || has_work && fetches.window.has_room_for_many()
        };
        let mut fetches = files
            .chunks
            .fetches
            .wait(&files.chunks.prefetch_due, is_due);
        let (hints, unit) = (std::mem::take(&mut fetches.hints), fetches.window.bytes());
        drop(fetches);
        for hint in hints {
            match hint {
                Hint::Missed((id, index)) => {
                    predictor.note_miss(&mut tree, (Id(id.0), index), unit)
                }
                // Most of what a job has written is not at home yet.
                Hint::Read((id, _)) if lock(&files.state).replica.has_spool(id) => {}
                Hint::Read((id, index)) => predictor.note_read(&mut tree, (Id(id.0), index), unit),
                Hint::Likely(id, ranges) => {
                    if let Some(file) = of_program(&lock(&files.state).replica, id) {
                        for range in ranges {
                            predictor.expect((Id(id.0), file), range);
                        }
                    }
                }
                Hint::Listed(dir) => predictor.note_listed(Id(dir.0)),
                Hint::Open(id) => {
                    let program = program(&lock(&files.state).replica, id);
                    let new = program.filter(|file| completed.insert(file.version));
                    rests.extend(new.map(|file| (id, 0..file.size.div_ceil(replica::CHUNK_BYTES))));
                }
            }
        }
        let goes_on =
            |fetches: &Fetches| fetches.window.has_room() && fetches.hints.len() < HINTS_MAX;
        while goes_on(&lock(&files.chunks.fetches))
            && let Some((id, index)) = predictor.take(&mut tree)
        {
            fetch(files, (NodeId(id.0), index));
        }
        while goes_on(&lock(&files.chunks.fetches))
            && let Some((id, rest)) = rests.front_mut()
        {
            match rest.next() {
                Some(index) => fetch(files, (*id, index)),
                None => _ = rests.pop_front(),
            }
        }
        files.home.flush();
    }
}

fn fetch(files: &Files, chunk: ChunkId) {
    let Some(version) = lock(&files.state).replica.base(chunk.0) else {
        return;
    };
    let fetches = lock(&files.chunks.fetches);
    if !fetches.is_under_way(chunk) && !files.chunks.has(&fetches, &version, chunk.1) {
        drop(fetches);
        let own = Own::of(files, chunk, &version);
        lock(&files.chunks.fetches).begin(files, chunk, &version, own, false);
    }
}

/// Describes a file if it is a program or a library.
fn program(replica: &Replica, id: NodeId) -> Option<File> {
    let name = replica.place(id)?.name.as_os_str().to_string_lossy();
    let is_library = name.ends_with(".so") || name.contains(".so.");
    of_program(replica, id).filter(|file| file.is_executable || is_library)
}

/// Describes a file that a program needs, unless home is sure to refuse it. Home recognises programs by their content.
fn of_program(replica: &Replica, id: NodeId) -> Option<File> {
    describe(replica, id)
        .filter(|_| replica.attr(id).is_ok_and(|attr| !attr.is_private) && !replica.has_spool(id))
}

fn describe(replica: &Replica, id: NodeId) -> Option<File> {
    let attr = replica
        .attr(id)
        .ok()
        .filter(|attr| attr.kind == Kind::File)?;
    let version = replica.base(id)?;
    Some(File {
        size: version.size,
        is_executable: attr.mode & 0o111 != 0,
        version: FixedState::default().hash_one(version),
        may_be_guessed: attr.is_prefetched && !replica.has_spool(id),
    })
}

impl Tree for Replicated<'_> {
    fn stamp(&self, dir: Id) -> Option<u64> {
        let changed = lock(&self.0.state).replica.attr(NodeId(dir.0)).ok()?.ctime;
        Some(FixedState::default().hash_one(changed))
    }

    fn entries(&self, dir: Id) -> Option<Vec<Entry>> {
        let (dir, mut entries, mut position) = (NodeId(dir.0), Vec::new(), 0);
        loop {
            let (replica, before) = (&lock(&self.0.state).replica, position);
            let mount = replica.attr(dir).ok()?.mount;
            for (at, name, id) in replica.list(dir, position).ok()?.take(AT_ONCE) {
                position = at;
                let (attr, file) = (replica.attr(id).ok()?, describe(replica, id));
                entries.extend(
                    (attr.kind == Kind::Directory || file.is_some()).then(|| Entry {
                        name: name.as_bytes().into(),
                        id: Id(id.0),
                        file,
                        is_shunned: attr.mount != mount || attr.is_private || attr.denied.reading,
                    }),
                );
            }
            if position == before {
                return Some(entries);
            }
        }
    }

    fn ask(&mut self, dir: Id) -> bool {
        let (dir, mut state) = (NodeId(dir.0), lock(&self.0.state));
        let is_missing =
            matches!(state.replica.list(dir, 0), Err(Refusal::Miss(_))) && !state.is_lost;
        if is_missing {
            let listed = move |files: &Arc<Files>, _| files.chunks.hint(Hint::Listed(dir));
            self.0
                .ask(&mut state, Request::List(dir))
                .push(Box::new(listed));
        }
        is_missing
    }

    fn find(&self, dir: Id, name: &[u8]) -> Option<Id> {
        let found = lock(&self.0.state).replica.find(NodeId(dir.0), name);
        found.ok()?.map(|id| Id(id.0))
    }

    fn file(&self, id: Id) -> Option<File> {
        describe(&lock(&self.0.state).replica, NodeId(id.0))
    }

    fn place(&self, id: Id) -> Option<Place> {
        let (id, replica) = (NodeId(id.0), &lock(&self.0.state).replica);
        let (place, mount) = (replica.place(id)?, |id| {
            replica.attr(id).ok().map(|attr| attr.mount)
        });
        Some(Place {
            dir: Id(place.dir.0),
            name: place.name.as_bytes().into(),
            is_mount_point: mount(id) != mount(place.dir),
        })
    }
}
