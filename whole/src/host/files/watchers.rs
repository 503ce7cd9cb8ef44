//! Lets inotify report what processes at home have done. The kernel reports only calls, so this process repeats home's
//! call through the mount, as an *echo*. The replica has the result already. So a [`Script`] tells the FUSE server
//! which files the names have had before, and that it is to change nothing.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};

use foldhash::HashSet;
use replica::event::{Action, Event, Subject};
use replica::{Effect, Kind, Name, NodeId, Place, Time};
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use sys::seccomp::watch::{self, Row, When};
use sys::thread::lock;

use super::Files;
use crate::host::calls::{Call, Verdict};
use crate::shared::clock::timestamps;
use crate::shared::error;

pub(crate) const ROW: Row = (
    libc::SYS_inotify_add_watch,
    When::Always,
    watch::Action::Notify,
);
/// An echo sets this mtime, which the server ignores.
pub(crate) const ECHO_TIME: Time = Time {
    seconds: 0x6563_686f,
    nanos: 0x1234_5678,
};
/// The name of a directory that only a script has. Files that are moved in or out come from there, or go there.
const ELSEWHERE: &[u8] = b".homenode-elsewhere";

#[derive(Default)]
pub(crate) struct Watchers {
    /// The files and directories that have got a watch.
    watched: Mutex<HashSet<NodeId>>,
    script: Mutex<Script>,
    has_script: AtomicBool,
    /// Counts the directories that scripts have made up. Each needs an id of its own.
    made_up: Mutex<u64>,
}

/// The names of one echo.
type Script = Vec<(Place, Part)>;

/// What an echo finds at a name, and leaves there.
#[derive(Clone, Copy, Default)]
pub(crate) struct Part {
    pub(crate) before: Option<Subject>,
    /// Whether the echo takes a link from that file.
    pub(crate) is_unlinked: bool,
    pub(crate) made: Option<Subject>,
}

impl Part {
    fn found(file: Subject) -> Part {
        Part {
            before: Some(file),
            ..Part::default()
        }
    }

    fn unlinked(file: Option<Subject>) -> Part {
        Part {
            before: file,
            is_unlinked: true,
            made: None,
        }
    }
}

impl Watchers {
    /// Returns the part that a name has in the present echo.
    pub(crate) fn part(&self, dir: NodeId, name: &[u8]) -> Option<Part> {
        let script = self.has_script.load(SeqCst).then(|| lock(&self.script))?;
        let is_it = |(place, _): &&(Place, _)| place.dir == dir && place.name.as_bytes() == name;
        script.iter().find(is_it).map(|(_, part)| *part)
    }

    /// Keeps the events that a watcher may hear of.
    pub(crate) fn select(&self, events: &mut Vec<Event>) {
        let watched = lock(&self.watched);
        events.retain(|event| event.audience().any(|id| watched.contains(&id)));
    }

    /// Forgets all watches. No process is left.
    pub(crate) fn clear(&self) {
        lock(&self.watched).clear();
    }
}

/// Serves inotify_add_watch(2).
pub(crate) fn serve(call: &Call<'_>, files: &Arc<Files>) -> io::Result<Verdict> {
    let follows = call.argument(2) as u32 & libc::IN_DONT_FOLLOW == 0;
    let file = call
        .path(1)
        .and_then(|path| call.open(libc::AT_FDCWD, &path, follows));
    // The kernel finds the same error.
    if let Ok(Some(file)) = file.and_then(|file| call.identify(file)) {
        lock(&files.watchers.watched).insert(file.id);
        if file.kind == FileType::Directory {
            // Home tells only of the names that the replica knows.
            let (sender, listed) = mpsc::channel();
            files.serve(
                move |replica| replica.list(file.id, 0).map(drop),
                move |result| _ = sender.send(result),
            );
            let _ = call.await_result(&listed, false)?;
        }
    }
    Ok(Verdict::Proceed)
}

/// Makes the call that causes an event. The kernel has to show its result already.
pub(crate) fn echo(files: &Files, event: &Event) {
    // The kernel refuses it where the user may not write, or the directory is gone.
    let _ = Echo(files).make(event);
}

struct Echo<'a>(&'a Files);

impl Echo<'_> {
    fn play<T>(
        &self,
        script: Script,
        call: impl FnOnce() -> rustix::io::Result<T>,
    ) -> io::Result<T> {
        let Files {
            watchers, kernel, ..
        } = self.0;
        let names = Vec::from_iter(
            script
                .iter()
                .map(|(place, _)| Effect::StaleName(place.clone())),
        );
        let files = script
            .iter()
            .filter_map(|(_, part)| part.before.filter(|_| part.is_unlinked));
        let files = Vec::from_iter(files.map(|(id, _)| Effect::StaleAttr(id)));
        *lock(&watchers.script) = script;
        watchers.has_script.store(true, SeqCst);
        kernel.invalidate(&names);
        let result = call();
        watchers.has_script.store(false, SeqCst);
        kernel.invalidate(&files);
        Ok(result?)
    }

    /// Opens a directory with `O_PATH`, also one that home has removed.
    fn open(&self, dir: NodeId) -> io::Result<OwnedFd> {
        let state = lock(&self.0.state);
        let places = Vec::from_iter(state.replica.places_upwards(dir).cloned());
        let ids = std::iter::once(dir).chain(places.iter().map(|place| place.dir));
        let is_there = |id, place: &Place| {
            state.replica.find(place.dir, place.name.as_bytes()) == Ok(Some(id))
        };
        let steps = Vec::from_iter(
            ids.zip(&places)
                .map(|(id, place)| (id, place, is_there(id, place))),
        );
        drop(state);
        let mut at = self.0.kernel.root()?;
        for (id, place, is_there) in steps.into_iter().rev() {
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let open = || rustix::fs::openat(&at, place.name.as_bytes(), flags, Mode::empty());
            at = match is_there {
                true => open()?,
                false => self.play(
                    vec![(place.clone(), Part::found((id, Kind::Directory)))],
                    open,
                )?,
            };
        }
        // In any other directory the server would take the echo for a real change.
        let found = self.0.kernel.identify(at)?.filter(|found| found.id == dir);
        found.map(|found| found.file).ok_or(error(libc::ESTALE))
    }

    fn make(
        &self,
        Event {
            file,
            place,
            action,
        }: &Event,
    ) -> io::Result<()> {
        let (dir, name, kind) = (self.open(place.dir)?, place.name.as_bytes(), file.1);
        let set_times = |atime| {
            rustix::fs::utimensat(
                &dir,
                name,
                &timestamps(atime, Some(ECHO_TIME)),
                AtFlags::SYMLINK_NOFOLLOW,
            )
        };
        match action {
            Action::Created => {
                let part = Part {
                    made: Some(*file),
                    ..Part::default()
                };
                let make = |kind| rustix::fs::mknodat(&dir, name, kind, Mode::empty(), 0);
                self.play(vec![(place.clone(), part)], || match kind {
                    Kind::Directory => rustix::fs::mkdirat(&dir, name, Mode::empty()),
                    Kind::Symlink => rustix::fs::symlinkat(".", &dir, name),
                    Kind::File => make(FileType::RegularFile),
                    Kind::Fifo => make(FileType::Fifo),
                    Kind::Socket => make(FileType::Socket),
                    Kind::CharDevice | Kind::BlockDevice => Ok(()),
                })
            }
            Action::Removed => {
                let flags = if kind == Kind::Directory {
                    AtFlags::REMOVEDIR
                } else {
                    AtFlags::empty()
                };
                let script = vec![(place.clone(), Part::unlinked(Some(*file)))];
                self.play(script, || rustix::fs::unlinkat(&dir, name, flags))
            }
            Action::MovedIn { from, replaced } => {
                let to = (&dir, place, Part::unlinked(*replaced));
                let known = from
                    .as_ref()
                    .map(|from| self.rename((&self.open(from.dir)?, from, Part::found(*file)), to));
                known.filter(Result::is_ok).unwrap_or_else(|| {
                    let (elsewhere, from) = self.elsewhere(&dir, place)?;
                    self.rename((&elsewhere, &from, Part::found(*file)), to)
                })
            }
            Action::MovedOut => {
                let (elsewhere, to) = self.elsewhere(&dir, place)?;
                self.rename(
                    (&dir, place, Part::found(*file)),
                    (&elsewhere, &to, Part::default()),
                )
            }
            // The kernel takes a new mtime alone for a write.
            Action::Written => Ok(set_times(None)?),
            Action::Touched => Ok(set_times(Some(ECHO_TIME))?),
            Action::Closed => {
                let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                Ok(rustix::fs::openat(&dir, name, flags, Mode::empty()).map(drop)?)
            }
        }
    }

    fn rename(
        &self,
        from: (&OwnedFd, &Place, Part),
        to: (&OwnedFd, &Place, Part),
    ) -> io::Result<()> {
        let script = [from, to].map(|(_, place, part)| (place.clone(), part));
        self.play(script.into(), || {
            rustix::fs::renameat(from.0, from.1.name.as_bytes(), to.0, to.1.name.as_bytes())
        })
    }

    /// Makes up a directory in `dir`, which has this `place`. Returns it, and the place of that name in it.
    fn elsewhere(&self, dir: &OwnedFd, place: &Place) -> io::Result<(OwnedFd, Place)> {
        let mut count = lock(&self.0.watchers.made_up);
        *count += 1;
        let (id, name) = (
            NodeId(u64::MAX - *count),
            Name::new(ELSEWHERE).ok_or(error(libc::EINVAL))?,
        );
        let script = vec![(
            Place {
                dir: place.dir,
                name,
            },
            Part::found((id, Kind::Directory)),
        )];
        let open = || {
            rustix::fs::openat(
                dir,
                ELSEWHERE,
                OFlags::PATH | OFlags::CLOEXEC,
                Mode::empty(),
            )
        };
        Ok((
            self.play(script, open)?,
            Place {
                dir: id,
                name: place.name.clone(),
            },
        ))
    }
}
