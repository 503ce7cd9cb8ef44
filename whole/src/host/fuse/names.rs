//! The requests about names. They can be [echoes](crate::host::files::watchers), and can take
//! [locks](crate::host::files::stale).

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;

use fuser::{
    Errno, FileAttr, FileHandle, FopenFlags, Generation, INodeNo, ReplyCreate, ReplyEmpty,
    ReplyEntry, Request,
};
use protocol::fault_injection;
use replica::event::Subject;
use replica::{Kind, NewMode, NodeId, Place, Refusal, Replica, Stat};
use sys::process::Ids;
use sys::thread::lock;

use super::{FOREVER, Server, answer_empty, attributes, of_entry};
use crate::host::files::watchers::Part;
use crate::host::files::{Files, pid_files, stale};
use crate::host::kernel::inodes::Inodes;
use crate::host::points;
use crate::shared::{clock, threads};

/// The pid in a request of this process, which the container lacks.
pub(super) const RUNTIME: u32 = 0;

/// The kernel's reply with a file, which the request may open, too.
pub(super) enum Made {
    Entry(ReplyEntry),
    Open(ReplyCreate),
}

impl Made {
    /// The attributes hold for the time `attr_lasts`, and the name for the time `lasts`.
    pub(super) fn send(self, attr: &FileAttr, attr_lasts: Duration, lasts: Duration) {
        let (generation, flags) = (Generation(0), FopenFlags::FOPEN_KEEP_CACHE);
        match self {
            Made::Entry(reply) => reply.entry_with_ttls(&attr_lasts, &lasts, attr, generation),
            Made::Open(reply) => {
                reply.created_with_ttls(&attr_lasts, &lasts, attr, generation, FileHandle(0), flags)
            }
        }
    }
}

/// The reply to a request for an entry.
struct Entry {
    reply: Made,
    inodes: Arc<Inodes>,
    ids: Ids,
}

impl Entry {
    /// Answers with an entry whose name holds for the time `lasts`.
    fn answer(self, result: Result<Option<Stat>, i32>, lasts: Duration) {
        match result {
            Ok(Some(stat)) => {
                self.inodes.refer(INodeNo(stat.node.0));
                self.send(&stat, lasts);
            }
            // The kernel remembers an entry with the id 0 as a missing name.
            Ok(None) => self.send(&Stat::default(), lasts),
            Err(errno) => match self.reply {
                Made::Entry(reply) => reply.error(Errno::from_i32(errno)),
                Made::Open(reply) => reply.error(Errno::from_i32(errno)),
            },
        }
    }

    /// Answers the lookup with the number `request`. Home may have changed the file since it was `found`.
    fn answer_lookup(self, files: &Files, request: u64, found: &Stat, lasts: Duration) {
        self.inodes.refer(INodeNo(found.node.0));
        let stat = lock(&files.state).replica.stat(found.node);
        let stat = stat.unwrap_or(*found);
        match self.reply {
            Made::Entry(reply)
                if matches!(stat.kind, Kind::File | Kind::Symlink) && !stat.is_provisional =>
            {
                fault_injection::pause_point("slow-entry", 300);
                let attr = attributes(&stat, self.ids);
                (self.inodes).answer((request, reply), (&stat, &attr), lasts);
            }
            _ => self.send(&stat, lasts),
        }
    }

    /// The name of a [named pipe](crate::host::fifos) never lasts.
    fn send(self, stat: &Stat, lasts: Duration) {
        let lasts = match stat.kind {
            Kind::Fifo => Duration::ZERO,
            _ => lasts,
        };
        let (attr, attr_lasts) = of_entry(stat, self.ids);
        self.reply.send(&attr, attr_lasts, lasts);
    }
}

impl Server {
    fn entry(&self, reply: Made) -> Entry {
        Entry {
            reply,
            inodes: Arc::clone(&self.inodes),
            ids: self.ids,
        }
    }

    fn part(&self, dir: INodeNo, name: &OsStr) -> Option<Part> {
        self.files.watchers.part(self.node(dir), name.as_bytes())
    }

    fn point(&self, dir: INodeNo, name: &OsStr) -> Option<Stat> {
        let points = Some(&self.files.points).filter(|points| points.have(name))?;
        points.find(&lock(&self.files.state).replica, self.node(dir), name)
    }

    /// Returns home's name for a `name`, and the time for which its entry holds: nothing invalidates an alias.
    fn without_alias<'a>(&self, name: &'a OsStr) -> (&'a OsStr, Duration) {
        (self.files.points.behind(name)).map_or((name, FOREVER), |hidden| (hidden, Duration::ZERO))
    }

    /// Returns the part of a name, if the request is an echo.
    fn echo(&self, request: &Request, dir: INodeNo, name: &OsStr) -> Option<Part> {
        self.part(dir, name).filter(|_| request.pid() == RUNTIME)
    }

    /// Answers an echo with a `file` that has so many `more_links` than in the replica.
    fn answer_echo(&self, reply: Made, file: Option<Subject>, more_links: u32) {
        let stat = file.map(|(node, kind)| {
            let made_up = Stat {
                node,
                ino: node.0,
                kind,
                mode: 0o700,
                has_own_user: true,
                has_own_group: true,
                ..Stat::default()
            };
            let stat = self
                .files
                .call(|replica| replica.refer(node))
                .unwrap_or(made_up);
            Stat {
                nlink: (stat.nlink + more_links).max(1),
                ..stat
            }
        });
        self.entry(reply).answer(Ok(stat), Duration::ZERO);
    }

    pub(super) fn look_up(
        &self,
        request: &Request,
        (parent, name): (INodeNo, &OsStr),
        reply: ReplyEntry,
    ) {
        let reply = Made::Entry(reply);
        (self.files.stale).note_lookup(self.node(parent), name.as_bytes());
        let point = self.point(parent, name);
        if point.is_some() || self.files.points.stat(self.node(parent)).is_some() {
            return self.entry(reply).answer(Ok(point), FOREVER);
        } else if let Some(part) = self.echo(request, parent, name) {
            return self.answer_echo(reply, part.before, part.is_unlinked.into());
        }
        let (name, lasts) = self.without_alias(name);
        // An echo must not find the present file in the kernel's cache.
        let lasts = self.part(parent, name).map_or(lasts, |_| Duration::ZERO);
        let shortcut = points::wanted_file(request.pid(), name);
        let (dir, name) = (self.node(parent), name.to_owned());
        let (number, entry) = (request.request_id().0, self.entry(reply));
        let find = move |replica: &mut Replica| match shortcut {
            Some(id) => replica.refer(id).map(Some),
            None => replica.lookup(dir, name.as_bytes()),
        };
        let (files, fifos, thread) = (
            Arc::clone(&self.files),
            Arc::clone(&self.fifos),
            request.pid(),
        );
        self.files.serve(find, move |result| {
            if let Ok(Some(found)) = &result
                && found.kind == Kind::Fifo
            {
                fifos.note_lookup(found.node, thread.cast_signed());
            }
            match result {
                Ok(Some(found)) => entry.answer_lookup(&files, number, &found, lasts),
                _ => entry.answer(result, lasts),
            }
        });
    }

    /// Makes a `call` that gives a file the name at `place`. If `may_find` is set, the caller may be content with a
    /// file that home has given that name meanwhile.
    fn name<T: Send + 'static>(
        &self,
        (thread, place, may_find): (u32, Result<Place, Refusal>, bool),
        mut call: impl FnMut(&mut Replica, &Place) -> Result<T, Refusal> + Send + 'static,
        done: impl FnOnce(Result<T, i32>) + Send + 'static,
    ) {
        self.files.make_room(0);
        let caller = place
            .clone()
            .ok()
            .filter(|_| may_find)
            .map(|place| (thread, place));
        let (files, repeated, mut has_asked) =
            (Arc::clone(&self.files), Arc::clone(&self.repeated), false);
        let author = files.actors.author(thread);
        let call = move |replica: &mut Replica| {
            let place = place.as_ref().map_err(Refusal::clone)?;
            let result = replica.by(author, |replica| call(replica, place));
            has_asked |= matches!(result, Err(Refusal::Await(_)));
            result.map(|value| (value, has_asked))
        };
        self.files.serve(call, move |result| match result {
            Ok((value, true)) => stale::fence(&files, || done(Ok(value))),
            Ok((value, false)) => done(Ok(value)),
            // After ESTALE the kernel looks the name up again, and repeats the call once. It knows the flags.
            Err(libc::EEXIST) if caller.is_some() => {
                let mut last = lock(&repeated);
                *last = caller.filter(|caller| last.as_ref() != Some(caller));
                done(Err(if last.is_some() {
                    libc::ESTALE
                } else {
                    libc::EEXIST
                }));
            }
            Err(errno) => done(Err(errno)),
        });
    }

    pub(super) fn make(
        &self,
        request: &Request,
        (parent, name): (INodeNo, &OsStr),
        (kind, mode, target): (Kind, NewMode, Vec<u8>),
        reply: Made,
    ) {
        if let Some(part) = self.echo(request, parent, name) {
            return self.answer_echo(reply, part.made, 0);
        }
        let (name, lasts) = self.without_alias(name);
        let (entry, files, thread) = (self.entry(reply), Arc::clone(&self.files), request.pid());
        let place = self.place(parent, name);
        let is_lock = |place: &Place| lock(&files.state).replica.purpose(place, kind).is_some();
        if kind == Kind::Symlink && thread != RUNTIME && place.as_ref().is_ok_and(is_lock) {
            return self.apart(move |server| {
                server.make_lock_link((thread, place), (mode, target), entry)
            });
        }
        self.name(
            (thread, place, kind == Kind::File),
            move |replica, place| replica.create(place, (kind, mode), &target, clock::now()),
            move |result| entry.answer(result.map(Some), lasts),
        );
    }

    /// Serves a request that waits for home in a thread of its own.
    fn apart(&self, serve: impl FnOnce(&Server) + Send + 'static) {
        let server = self.clone();
        // Without a thread the reply is dropped, which fails the call.
        let _ = threads::spawn("pid-file", move || serve(&server));
    }

    fn make_lock_link(
        &self,
        (thread, place): (u32, Result<Place, Refusal>),
        (mode, text): (NewMode, Vec<u8>),
        entry: Entry,
    ) {
        let link = self.files.lock_link(text, thread);
        let make = move |replica: &mut Replica, place: &Place| {
            let id =
                (replica.create(place, (Kind::Symlink, mode), &link.at_home(), clock::now()))?.node;
            replica.set_pid_file(id, (!link.pids.is_empty()).then(|| link.clone()));
            replica.stat(id)
        };
        self.name((thread, place, false), make, |result| {
            entry.answer(result.map(Some), FOREVER)
        });
    }

    /// Lets `serve` give a `file` a further name at `place`. If that makes it a pid file, it is translated first.
    fn before_naming(
        &self,
        (thread, place): (u32, Result<Place, Refusal>),
        file: impl FnOnce(&Replica) -> Option<NodeId>,
        serve: impl FnOnce(&Server, (u32, Result<Place, Refusal>)) + Send + 'static,
    ) {
        let state = lock(&self.files.state);
        let written =
            file(&state.replica).filter(|id| thread != RUNTIME && state.replica.has_spool(*id));
        let purpose =
            written.and_then(|id| pid_files::purpose(&state.replica, id, place.as_ref().ok()?));
        drop(state);
        match written.zip(purpose) {
            Some((id, purpose)) => self.apart(move |server| {
                // A file that cannot be written gets the name as it is.
                let _ = server.files.make_pid_file(id, purpose, thread);
                serve(server, (thread, place))
            }),
            None => serve(self, (thread, place)),
        }
    }

    pub(super) fn add_link(
        &self,
        request: &Request,
        ino: INodeNo,
        (parent, name): (INodeNo, &OsStr),
        reply: ReplyEntry,
    ) {
        let (id, entry) = (self.node(ino), self.entry(Made::Entry(reply)));
        let to = (request.pid(), self.place(parent, name));
        self.before_naming(
            to,
            |_| Some(id),
            move |server, (thread, place)| {
                server.name(
                    (thread, place, false),
                    move |replica, place| replica.link(id, place, clock::now()),
                    move |result| entry.answer(result.map(Some), FOREVER),
                )
            },
        );
    }

    pub(super) fn remove(
        &self,
        request: &Request,
        (parent, name): (INodeNo, &OsStr),
        is_directory: bool,
        reply: ReplyEmpty,
    ) {
        if self.point(parent, name).is_some() {
            return reply.error(Errno::EBUSY);
        } else if self.echo(request, parent, name).is_some() {
            return reply.ok();
        }
        let place = self.place(parent, name);
        self.change(request, reply, move |replica, now| {
            replica.remove(&place.clone()?, is_directory, now)
        });
    }

    pub(super) fn move_name(
        &self,
        request: &Request,
        [from, to]: [(INodeNo, &OsStr); 2],
        flags: u32,
        reply: ReplyEmpty,
    ) {
        if self
            .point(from.0, from.1)
            .or(self.point(to.0, to.1))
            .is_some()
        {
            return reply.error(Errno::EBUSY);
        } else if self.echo(request, from.0, from.1).is_some() {
            return reply.ok();
        }
        let file = |replica: &Replica| replica.find(self.node(from.0), from.1.as_bytes()).ok()?;
        let (from, to) = (
            self.place(from.0, from.1),
            (request.pid(), self.place(to.0, to.1)),
        );
        self.before_naming(to, file, move |server, (thread, place)| {
            server.name(
                (thread, place, flags == 0),
                move |replica, to| replica.rename(&from.clone()?, to, flags, clock::now()),
                |result| answer_empty(reply, result),
            )
        });
    }
}
