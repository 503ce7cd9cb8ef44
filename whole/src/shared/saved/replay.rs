//! Makes saved changes, with the calls of an ordinary program. It runs as a job, so all rules of jobs hold for it.
//!
//! It changes or removes only a file that it recognises by its [`Marks`]. Beside any other it puts the job's version.

mod content;
pub(super) mod leftovers;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use foldhash::{HashMap, HashSet};
use replica::salvage::{Departure, IN_TRANSIT, Marks, Origin, Outcome};
use replica::{Kind, Time, is_shown_xattr};
use rustix::fs::{AtFlags, CWD, FallocateFlags, FileType, Mode, XattrFlags};

use crate::shared::clock::timestamps;
use crate::shared::entries::{kind_of, mtime, names_beside};

/// What a replay has to tell.
#[derive(Debug, Default)]
pub(crate) struct Replayed {
    /// Files that it has written or renamed, by their saved paths.
    pub(crate) files: HashSet<OsString>,
    /// Files that the job was still writing.
    pub(crate) incomplete: Vec<PathBuf>,
    /// A line for each file that home has changed meanwhile, and for each call that has failed.
    pub(crate) conflicts: Vec<String>,
    pub(crate) errors: Vec<String>,
    /// Paths that home has given to other files, and where the job's files are instead.
    pub(crate) diverted: Vec<(PathBuf, PathBuf)>,
}

struct Replay<'a> {
    root: &'a Path,
    host: &'a str,
    /// Tells its drafts from those of other changes.
    owner: &'a str,
    source: &'a File,
    /// Files that wait for their new names, by their inode numbers.
    sheltered: HashMap<u32, PathBuf>,
    /// New files that wait for their names, by those.
    drafts: HashMap<OsString, PathBuf>,
    /// Paths that home has given to other files, and where the job's files are instead.
    diverted: Vec<(PathBuf, PathBuf)>,
    told: &'a mut Replayed,
}

fn kind(meta: &Metadata) -> Kind {
    kind_of(FileType::from_raw_mode(meta.mode()))
}

fn find(path: &Path) -> Option<Metadata> {
    fs::symlink_metadata(path).ok()
}

fn is_recognised(path: &Path, marks: &Marks) -> bool {
    let is_unchanged = |meta: &Metadata| match marks.kind {
        // A time that a file system has rounded proves nothing: the user may have written in that second, too.
        Kind::File => mtime(meta) == Time::DATED_BACK || marks.mtimes.contains(&mtime(meta)),
        _ => is_alike(path, marks),
    };
    find(path).is_some_and(|meta| {
        let is_same = marks.ino.is_none_or(|ino| ino == meta.ino() as u32);
        kind(&meta) == marks.kind && is_same && is_unchanged(&meta)
    })
}

/// Whether a file without content is as good as the one with these `marks`.
fn is_alike(path: &Path, marks: &Marks) -> bool {
    let target = fs::read_link(path).unwrap_or_default();
    find(path).is_some_and(|meta| kind(&meta) == marks.kind)
        && target.as_os_str().as_bytes() == *marks.target
}

fn is_complete(meta: &Metadata, outcome: &Outcome) -> bool {
    let found = (kind(meta), meta.size(), mtime(meta));
    found == (outcome.marks.kind, outcome.size, outcome.mtime) && outcome.mtime != Time::DATED_BACK
}

fn has_part(outcome: &Outcome, origin: Origin) -> bool {
    outcome.parts.iter().any(|(by, _)| *by == origin)
}

fn make_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}

/// Makes the changes of `source` below `root`. Conflicting files are named after the `host`, and drafts after the
/// [`owner`](super::Saved::owner).
pub(crate) fn replay(source: &File, root: &Path, (host, owner): (&str, &str), told: &mut Replayed) {
    let mut contents = match super::read(source) {
        Ok(contents) => contents,
        Err(error) => return told.errors.push(format!("read the saved changes: {error}")),
    };
    let mut replay = Replay {
        root,
        host,
        owner,
        source,
        sheltered: leftovers::sweep(&contents, root, owner),
        drafts: HashMap::default(),
        diverted: Vec::new(),
        told,
    };
    let errors = replay.told.errors.len();
    replay.write_contents(&mut contents);
    let outcomes = || contents.outcomes.iter().map(|(outcome, _)| outcome);
    let has_room = replay.told.errors.len() == errors;
    if has_room {
        replay.depart(&contents.departures, outcomes());
    }
    for (outcome, offset) in &contents.outcomes {
        let saved = &outcome.paths[0];
        let is_beside_draft = |draft: &PathBuf| draft.parent() == replay.path(saved).parent();
        if has_room
            || replay.drafts.get(saved).is_some_and(is_beside_draft)
                && find(&replay.path(saved)).is_none()
        {
            replay.attempt(saved, |replay| replay.put(outcome, *offset));
        }
        replay.drop_draft(saved);
    }
    for outcome in outcomes().rev() {
        if has_room && outcome.marks.kind == Kind::Directory && outcome.has_new_attributes {
            let path = replay.path(&outcome.paths[0]);
            replay.attempt(&outcome.paths[0], |_| finish(&path, outcome));
        }
    }
    replay.told.diverted.append(&mut replay.diverted);
}

impl Replay<'_> {
    fn path(&self, saved: &OsStr) -> PathBuf {
        let divert = |path: PathBuf, (taken, beside): &(PathBuf, PathBuf)| {
            let below = path.strip_prefix(taken).map(Path::components);
            below.map_or(path.clone(), |below| {
                beside.components().chain(below).collect()
            })
        };
        self.diverted.iter().fold(self.root.join(saved), divert)
    }

    fn attempt(&mut self, saved: &OsStr, act: impl FnOnce(&mut Self) -> io::Result<()>) {
        if let Err(error) = act(self) {
            let path = self.path(saved);
            let line = format!("cannot make {} as the job has: {error}", path.display());
            self.told.errors.push(line);
        }
    }

    /// Returns a name beside `path` that is free, or whose file `is_reused`.
    fn beside(
        &self,
        path: &Path,
        word: &str,
        is_reused: impl Fn(&Metadata) -> bool,
    ) -> io::Result<PathBuf> {
        let name = path.file_name().unwrap_or_default();
        names_beside(name.as_bytes(), word, self.host)
            .map(|name| path.with_file_name(name.as_os_str()))
            .find(|beside| find(beside).is_none_or(|meta| is_reused(&meta)))
            .ok_or(ErrorKind::AlreadyExists.into())
    }

    fn report_conflict(&mut self, path: &Path, beside: &Path) {
        self.told.conflicts.push(format!(
            "{} has been changed both at home and by the job: the job's version is {}",
            path.display(),
            beside.display()
        ));
    }

    /// Frees the names that files have lost. The deepest go first, so that the paths of the others stay valid.
    fn depart<'o>(
        &mut self,
        departures: &[Departure],
        outcomes: impl Iterator<Item = &'o Outcome> + Clone,
    ) {
        let living = HashSet::from_iter(outcomes.clone().filter_map(|outcome| outcome.marks.ino));
        let made = HashSet::from_iter(outcomes.flat_map(|outcome| &outcome.paths));
        let paths = departures
            .iter()
            .flat_map(|of| of.paths.iter().map(move |path| (path, of)));
        let mut paths = Vec::from_iter(paths);
        paths.sort_by_key(|(path, _)| Reverse(Path::new(path).components().count()));
        for departure in departures.iter().filter(|it| it.shelter.is_none()) {
            // The job has removed it since a handover that was cut short.
            let waiting = departure
                .marks
                .ino
                .and_then(|ino| self.sheltered.remove(&ino));
            if let Some(path) = waiting.filter(|path| is_recognised(path, &departure.marks)) {
                self.attempt(path.as_os_str(), |replay| {
                    replay.take_away(&path, departure)
                });
            }
        }
        let mut kept = BTreeSet::new();
        for (saved, departure) in paths {
            let (path, marks) = (self.path(saved), &departure.marks);
            let Some(meta) = find(&path) else { continue };
            let is_other = marks.ino.is_none() && living.contains(&(meta.ino() as u32));
            if !is_other && is_recognised(&path, marks) {
                self.attempt(saved, |replay| replay.take_away(&path, departure));
            }
            if marks.ino.is_some() && departure.shelter.is_none() && !made.contains(saved) {
                kept.insert(path);
            }
        }
        for path in kept.into_iter().filter(|path| find(path).is_some()) {
            self.told.conflicts.push(format!(
                "{} is not removed as the job has done: it has been changed at home meanwhile",
                path.display()
            ));
        }
    }

    /// Returns the inode number of a file that gets a new name, and where it waits for that.
    fn shelter(&self, departure: &Departure) -> Option<(u32, PathBuf)> {
        let (directory, ino) = departure.shelter.as_ref().zip(departure.marks.ino)?;
        Some((ino, self.path(directory).join(leftovers::shelter_name(ino))))
    }

    fn take_away(&mut self, path: &Path, departure: &Departure) -> io::Result<()> {
        match self.shelter(departure) {
            Some((ino, shelter)) if !self.sheltered.contains_key(&ino) => {
                make_parent(&shelter).and_then(|()| fs::rename(path, &shelter))?;
                self.sheltered.insert(ino, shelter);
                Ok(())
            }
            _ if departure.marks.kind != Kind::Directory => fs::remove_file(path),
            _ => match fs::remove_dir(path) {
                Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
                removed => removed,
            },
        }
    }

    /// Puts the job's file [beside](Self::beside) the `path` that home has taken.
    fn divert(
        &mut self,
        path: &Path,
        is_reused: impl Fn(&Metadata) -> bool,
    ) -> io::Result<PathBuf> {
        let beside = self.beside(path, "conflict", is_reused)?;
        self.report_conflict(path, &beside);
        self.diverted.push((path.to_owned(), beside.clone()));
        Ok(beside)
    }

    /// Gives a file that has waited one of its `paths`.
    fn bring_back(&mut self, shelter: &Path, paths: &[PathBuf]) -> io::Result<PathBuf> {
        let path = match paths.iter().find(|path| find(path).is_none()) {
            Some(free) => free.clone(),
            None => self.divert(&paths[0], |_| false)?,
        };
        make_parent(&path).and_then(|()| fs::rename(shelter, &path))?;
        Ok(path)
    }

    /// Makes a file with all its names. Its bytes are at this `offset` of the source.
    fn put(&mut self, outcome: &Outcome, offset: u64) -> io::Result<()> {
        let marks = &outcome.marks;
        let paths = Vec::from_iter(outcome.paths.iter().map(|path| self.path(path)));
        let is_own = |path: &&PathBuf| match marks.kind {
            Kind::File => {
                is_recognised(path, marks) || find(path).is_some_and(|it| is_complete(&it, outcome))
            }
            _ => is_alike(path, marks),
        };
        let own = match marks.ino.and_then(|ino| self.sheltered.remove(&ino)) {
            Some(shelter) => {
                self.told.files.insert(outcome.paths[0].clone());
                Some(self.bring_back(&shelter, &paths)?)
            }
            None => paths.iter().find(is_own).cloned(),
        };
        let path = match own {
            Some(own) => self.update(&own, outcome, offset).map(|()| Some(own))?,
            None => self.create(&paths[0], outcome, offset)?,
        };
        let Some(path) = path else { return Ok(()) };
        let meta = fs::symlink_metadata(&path)?;
        let name = path.file_name().unwrap_or_default().as_bytes();
        if name.starts_with(IN_TRANSIT.as_bytes()) && meta.nlink() > 1 {
            return fs::remove_file(path);
        }
        let ino = meta.ino();
        for other in &paths[usize::from(!paths.contains(&path))..] {
            match find(other) {
                Some(meta) if meta.ino() == ino => {}
                Some(_) => self.report_conflict(other, &path),
                None => make_parent(other).and_then(|()| fs::hard_link(&path, other))?,
            }
        }
        if marks.kind == Kind::File && outcome.mtime == Time::DATED_BACK {
            self.told.incomplete.push(path);
        }
        Ok(())
    }

    fn update(&mut self, path: &Path, outcome: &Outcome, offset: u64) -> io::Result<()> {
        let meta = fs::symlink_metadata(path)?;
        match outcome.marks.kind {
            Kind::Directory => return Ok(()),
            Kind::File if !is_complete(&meta, outcome) => {
                let is_read_only = meta.mode() & libc::S_IWUSR == 0;
                let set_mode = |mode| fs::set_permissions(path, Permissions::from_mode(mode));
                if is_read_only {
                    set_mode(meta.mode() | libc::S_IWUSR)?;
                }
                self.write(&File::options().write(true).open(path)?, outcome, offset)?;
                if is_read_only {
                    set_mode(meta.mode())?;
                }
            }
            _ => {}
        }
        finish(path, outcome)
    }

    /// Makes a file that home lacks. Returns its path; `None`: too little of it is known.
    fn create(
        &mut self,
        path: &Path,
        outcome: &Outcome,
        offset: u64,
    ) -> io::Result<Option<PathBuf>> {
        let (other, needs_home) = (find(path), has_part(outcome, Origin::Home));
        if needs_home && !has_part(outcome, Origin::Job) {
            self.told.conflicts.push(format!(
                "{} is not changed as the job has done: it has been changed or removed at home meanwhile",
                path.display()
            ));
            return Ok(None);
        }
        make_parent(path)?;
        let own = match other.is_some() {
            _ if needs_home => {
                let beside = self.beside(path, "fragments", |meta| is_complete(meta, outcome))?;
                self.told.conflicts.push(format!(
                    "{} has been changed both at home and by the job: {} has only what the job has written, and zeros for the rest",
                    path.display(),
                    beside.display()
                ));
                self.diverted.push((path.to_owned(), beside.clone()));
                beside
            }
            true => self.divert(path, |meta| is_complete(meta, outcome))?,
            false => path.to_owned(),
        };
        match outcome.marks.kind {
            _ if find(&own).is_some() => {}
            Kind::File if let Some(draft) = self.drafts.get(&outcome.paths[0]) => {
                fs::rename(draft, &own)?
            }
            Kind::File => {
                let mut options = File::options();
                let file = options
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(&own)?;
                self.write(&file, outcome, offset)?;
            }
            Kind::Directory => return fs::create_dir(&own).map(|()| Some(own)),
            Kind::Symlink => {
                std::os::unix::fs::symlink(OsStr::from_bytes(&outcome.marks.target), &own)?
            }
            _ => rustix::fs::mknodat(CWD, &own, FileType::Fifo, Mode::empty(), 0)?,
        }
        let outcome = Outcome {
            has_new_attributes: true,
            ..outcome.clone()
        };
        finish(&own, &outcome).map(|()| Some(own))
    }

    fn write(&mut self, file: &File, outcome: &Outcome, mut offset: u64) -> io::Result<()> {
        let of_home = outcome.parts.iter().filter(|(by, _)| *by == Origin::Home);
        let kept = of_home.map(|(_, range)| range.end).max().unwrap_or(0);
        file.set_len(kept)?;
        for (_, hole) in
            (outcome.parts.iter()).filter(|(by, it)| *by == Origin::Hole && it.start < kept)
        {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            rustix::fs::fallocate(file, flags, hole.start, hole.end.saturating_sub(hole.start))?;
        }
        let mut buffer = Vec::new();
        for (start, bytes) in super::written_pieces(outcome) {
            sys::buffer::resize(&mut buffer, bytes);
            self.source.read_exact_at(&mut buffer, offset)?;
            file.write_all_at(&buffer, start)?;
            offset += bytes as u64;
        }
        file.set_len(outcome.size)?;
        self.told.files.insert(outcome.paths[0].clone());
        Ok(())
    }
}

/// Gives a file its attributes and its mtime.
fn finish(path: &Path, outcome: &Outcome) -> io::Result<()> {
    if outcome.has_new_attributes && outcome.marks.kind != Kind::Symlink {
        let set_mode = |mode: u16| fs::set_permissions(path, Permissions::from_mode(mode.into()));
        let mut names = vec![0; 64 << 10];
        let bytes = rustix::fs::llistxattr(path, &mut names[..]).unwrap_or(0);
        let is_gone = |name: &&[u8]| {
            is_shown_xattr(name) && !outcome.xattrs.keys().any(|kept| kept[..] == **name)
        };
        let gone = Vec::from_iter(names[..bytes].split(|byte| *byte == 0).filter(is_gone));
        if !gone.is_empty() || !outcome.xattrs.is_empty() {
            set_mode(outcome.mode | 0o200)?;
        }
        for name in gone {
            rustix::fs::lremovexattr(path, name)?;
        }
        for (name, value) in &outcome.xattrs {
            rustix::fs::lsetxattr(path, &name[..], value, XattrFlags::empty())?;
        }
        set_mode(outcome.mode)?;
    }
    let times = timestamps(None, Some(outcome.mtime));
    match rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW) {
        // It is another user's.
        Err(rustix::io::Errno::PERM) => Ok(()),
        set => Ok(set?),
    }
}
