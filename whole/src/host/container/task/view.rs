//! A task's files. Each path is followed here before the kernel follows it, to learn what the task depends on.
//!
//! The first path into a tree of the user has that tree *covered* by an overlay, whose upper layer is in memory. A call
//! that an overlay would answer otherwise than home drops the task.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use foldhash::HashMap;
use node::api::task::Dropped;
use replica::{Kind, Time};
use rustix::fs::{AtFlags, CWD};

use super::changes::{Original, Touch, refuse};
use super::layers::{Id, Layers, id};
use crate::host::container::root;
use crate::shared::entries::{ctime, mtime};
use crate::shared::transaction::{self, Access, Observation, Stamp};
use crate::shared::{clock, locate};

/// As in the kernel.
const LINKS_MAX: u32 = 40;
/// Most names of a task, and most searches for one that is missing: the overlay would never show its arrival.
const NAMES_MAX: usize = 100_000;
const MISSES_MAX: u32 = 50_000;
/// The names in `/dev` and `/proc` that tell nothing of processes at home.
const OF_DEVICES: &str = "null zero full random urandom tty fd stdin stdout stderr shm";
const OF_KERNEL: &str =
    "cpuinfo meminfo stat loadavg uptime version filesystems mounts cgroups sys";

/// What the replica had under a name when the task first used it.
#[derive(Default)]
struct Name {
    observed: Observation,
    target: Option<PathBuf>,
    /// Whether the user can change the file, and whether the user can change the file or its name.
    is_own: bool,
    is_changeable: bool,
    /// The index of the nearest cover, and whether that takes changes of this file.
    cover: usize,
    is_covered: bool,
    is_touched: bool,
    /// Whether home has changed the file since the start. The kernel may still have its former bytes.
    is_fresh: bool,
    misses: u32,
}

/// Where a path leads.
pub(super) enum Found {
    /// To a name without links, and the kind of its file if it has one.
    Name(PathBuf, Option<Kind>),
    /// To no name of home: the call fails, or is about a file of the kernel or one without a name.
    Other,
}

pub(super) struct View {
    names: HashMap<OsString, Name>,
    touched: BTreeMap<PathBuf, Touch>,
    pub(super) layers: Layers,
    /// For the copy of each of home's files that has been linked or renamed, the replica's file.
    copies: HashMap<Id, Id>,
    /// The options of the container's mounts, by their points.
    mounts: HashMap<PathBuf, String>,
    user: u32,
    began: Time,
    pub(super) writable: Option<Vec<OsString>>,
}

/// Whether process `pid` belongs to the task.
pub(super) fn is_of_task(pid: i32) -> bool {
    pid > 1
        && pid.cast_unsigned() != std::process::id()
        && fs::exists(format!("/proc/{pid}")).is_ok_and(|it| it)
}

/// Whether a file is the `user`'s. The files of others have the id of `nobody`, who tells them by their access.
fn is_own(path: &Path, meta: &Metadata, user: u32) -> bool {
    let flags = AtFlags::EACCESS | AtFlags::SYMLINK_NOFOLLOW;
    let is_writable =
        || rustix::fs::accessat(CWD, path, rustix::fs::Access::WRITE_OK, flags).is_ok();
    meta.uid() == user && (user != sys::confinement::NOBODY || is_writable())
}

impl View {
    pub(super) fn new(began: Time) -> io::Result<View> {
        let mounts = sys::proc_text::mountinfo::own().into_iter();
        let (top, user) = (fs::metadata("/")?, sys::process::ids().uid);
        let root = Name {
            observed: Observation {
                stamp: Some(Stamp::of(&top)),
                ..Observation::default()
            },
            is_own: is_own("/".as_ref(), &top, user),
            ..Name::default()
        };
        Ok(View {
            names: HashMap::from_iter([("/".into(), root)]),
            touched: BTreeMap::new(),
            layers: Layers::new()?,
            copies: HashMap::default(),
            mounts: mounts.map(|it| (it.point, it.options)).collect(),
            user,
            began,
            writable: None,
        })
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.touched.is_empty()
    }

    /// Looks a name up in the replica. Its directory has been looked up.
    fn learn(&mut self, path: &Path) -> Result<Name, Dropped> {
        if self.names.len() >= NAMES_MAX {
            return Err(Dropped::by_rule(format!(
                "it uses more than {NAMES_MAX} names"
            )));
        }
        let directory = path.parent().unwrap_or(path);
        let above = &self.names[directory.as_os_str()];
        let mut name = Name {
            cover: above.cover,
            is_covered: above.is_covered,
            ..Name::default()
        };
        if above.observed.stamp.map(|it| it.kind) != Some(Kind::Directory) {
            return Ok(Name {
                is_own: true,
                ..name
            });
        }
        let lower = self.layers.lower(name.cover, path);
        name.is_changeable = above.is_own;
        let meta = match fs::symlink_metadata(&lower) {
            Ok(meta) => meta,
            Err(error) if error.raw_os_error() == Some(libc::EIO) => return Err(error.into()),
            Err(_) => {
                return Ok(Name {
                    is_own: above.is_own,
                    ..name
                });
            }
        };
        name.observed.stamp = Some(Stamp::of(&meta));
        name.is_own = is_own(&lower, &meta, self.user);
        name.is_fresh = ctime(&meta) >= self.began;
        name.is_changeable |= name.is_own;
        name.is_covered &= name.is_own;
        name.target = meta
            .is_symlink()
            .then(|| fs::read_link(&lower))
            .transpose()?;
        if path == Path::new("/dev") {
            return Ok(Name {
                observed: name.observed,
                ..Name::default()
            });
        }
        let is_hidden = name.cover > 0 && self.mounts.contains_key(path);
        name.is_covered &= !is_hidden;
        let has_option = |option| {
            let options = path.ancestors().find_map(|point| self.mounts.get(point));
            options.is_some_and(|all| all.split(',').any(|it| it == option))
        };
        if !name.is_covered && name.is_own && meta.is_dir() && has_option("rw") {
            let is_noexec = has_option("noexec");
            name.cover = self.layers.cover(path, locate(&lower)?, &meta, is_noexec)?;
            name.is_covered = true;
        } else if is_hidden {
            root::bind(&lower, path).map_err(io::Error::from)?;
        }
        Ok(name)
    }

    /// Returns the kind of the file with a name, and the text of a link. It `is_changed` below a name that may be.
    fn look(
        &mut self,
        path: &Path,
        is_changed: &mut bool,
    ) -> Result<(Option<Kind>, Option<PathBuf>), Dropped> {
        let name = match self.names.get_mut(path.as_os_str()) {
            Some(name) => name,
            None => {
                let name = self.learn(path)?;
                self.names.entry(path.into()).or_insert(name)
            }
        };
        *is_changed |= name.is_touched;
        if *is_changed {
            let kind = fs::symlink_metadata(path)
                .ok()
                .map(|meta| Stamp::of(&meta).kind);
            return Ok((
                kind,
                (kind == Some(Kind::Symlink))
                    .then(|| fs::read_link(path))
                    .transpose()?,
            ));
        }
        name.misses += u32::from(name.is_changeable && name.observed.stamp.is_none());
        if name.misses > MISSES_MAX {
            return refuse("waits for", path);
        }
        Ok((name.observed.stamp.map(|it| it.kind), name.target.clone()))
    }

    /// Follows an absolute `path` for a `thread`, and a link at its end if it `follows`.
    pub(super) fn find(
        &mut self,
        thread: i32,
        path: &Path,
        follows: bool,
    ) -> Result<Found, Dropped> {
        let (mut path, mut is_changed) = (path.to_owned(), false);
        'links: for _ in 0..LINKS_MAX {
            let text = path.as_os_str().as_bytes();
            let follows = follows || text.ends_with(b"/") || text.ends_with(b"/.");
            let (mut at, mut kind) = (PathBuf::from("/"), Some(Kind::Directory));
            let mut rest = path.components();
            while let Some(component) = rest.next() {
                let word = match component {
                    _ if kind != Some(Kind::Directory) => return Ok(Found::Other),
                    Component::Normal(word) => word,
                    Component::ParentDir => {
                        at.pop();
                        continue;
                    }
                    _ => continue,
                };
                let is_last = rest.as_path().as_os_str().is_empty();
                let is_among = |all: &str| all.split(' ').any(|it| it == word);
                let directory = at.as_os_str().as_bytes();
                let (in_proc, in_dev) = (directory == b"/proc", directory == b"/dev");
                let is_of_process = directory.starts_with(b"/proc/");
                let is_own = || {
                    word.to_str()
                        .and_then(|it| it.parse().ok())
                        .is_some_and(is_of_task)
                };
                at.push(word);
                let target;
                (kind, target) = match () {
                    () if at.as_os_str() == "/sys" || in_proc && is_among(OF_KERNEL) => {
                        return Ok(Found::Other);
                    }
                    () if at.as_os_str() == "/proc" || in_proc && is_own() => (kind, None),
                    () if in_proc && is_among("self thread-self") => {
                        (kind, Some(thread.to_string().into()))
                    }
                    () if in_proc || in_dev && !is_among(OF_DEVICES) => return refuse("uses", &at),
                    () if is_of_process && word == "net" => {
                        return refuse("uses", "/proc/net".as_ref());
                    }
                    () if is_of_process || in_dev && word != "shm" => match fs::read_link(&at) {
                        Ok(target) if follows || !is_last => (kind, Some(target)),
                        _ if is_last => return Ok(Found::Other),
                        _ => (kind, None),
                    },
                    () => self.look(&at, &mut is_changed)?,
                };
                if let Some(target) = target.filter(|_| follows || !is_last) {
                    let text = target.as_os_str().as_bytes();
                    if is_of_process && text.starts_with(b"/memfd:homenode") {
                        return Err(Dropped::by_rule("it opens its output file by a path"));
                    } else if is_of_process
                        && (target.is_relative() || text.ends_with(b" (deleted)"))
                    {
                        return Ok(Found::Other);
                    }
                    at.pop();
                    path = at.join(target).components().chain(rest).collect();
                    continue 'links;
                }
            }
            let is_of_home = self.names.contains_key(at.as_os_str());
            return Ok(if is_of_home {
                Found::Name(at, kind)
            } else {
                Found::Other
            });
        }
        Ok(Found::Other)
    }

    fn name(&mut self, path: &Path) -> &mut Name {
        self.names.entry(path.into()).or_default()
    }

    /// Prepares for open(2) with these `flags`.
    pub(super) fn open(&mut self, thread: i32, path: &Path, flags: i32) -> Result<(), Dropped> {
        let has = |flag| flags & flag == flag;
        let is_exclusive = has(libc::O_CREAT | libc::O_EXCL);
        let follows = !has(libc::O_NOFOLLOW) && !is_exclusive;
        let writes = flags & libc::O_ACCMODE != libc::O_RDONLY || has(libc::O_TRUNC);
        match self.find(thread, path, follows)? {
            Found::Name(..) if has(libc::O_PATH) => Ok(()),
            Found::Name(path, None) if has(libc::O_CREAT) => self.rename(&path, false),
            Found::Name(path, Some(Kind::Directory)) if has(libc::O_TMPFILE) => {
                self.check_covered(&path)
            }
            Found::Name(path, Some(Kind::File)) if !is_exclusive => {
                let access = if writes {
                    Access::Writing
                } else {
                    Access::Reading
                };
                let name = self.name(&path);
                name.observed.opened = access.max(name.observed.opened);
                if std::mem::take(&mut name.is_fresh) {
                    let cover = name.cover;
                    self.name(&path).observed.digest =
                        transaction::digest(&self.layers.lower(cover, &path)).ok();
                }
                if writes { self.change(&path) } else { Ok(()) }
            }
            Found::Name(
                path,
                Some(Kind::Fifo | Kind::Socket | Kind::CharDevice | Kind::BlockDevice),
            ) if self.is_of_home(&path) => refuse("opens", &path),
            _ => Ok(()),
        }
    }

    /// Prepares for execve(2), in which the kernel follows the first line of a script.
    pub(super) fn execute(&mut self, thread: i32, path: &Path) -> Result<(), Dropped> {
        let mut path = path.to_owned();
        for _ in 0..LINKS_MAX {
            let Found::Name(file, Some(Kind::File)) = self.find(thread, &path, true)? else {
                break;
            };
            let (mut start, file) = (Vec::new(), File::open(file)?);
            if file.metadata()?.mode() & (libc::S_ISUID | libc::S_ISGID) != 0 {
                return refuse("gains privileges by", &path);
            }
            file.take(256).read_to_end(&mut start)?;
            let Some(line) = start.strip_prefix(b"#!") else {
                break;
            };
            let name = line
                .trim_ascii_start()
                .split(u8::is_ascii_whitespace)
                .next();
            path = Path::new(&format!("/proc/{thread}/cwd"))
                .join(std::ffi::OsStr::from_bytes(name.unwrap_or_default()));
        }
        Ok(())
    }

    /// Whether the file with this name may be one that the task has not made.
    pub(super) fn is_of_home(&self, path: &Path) -> bool {
        (self.names.get(path.as_os_str())).is_some_and(|it| it.observed.stamp.is_some())
    }

    /// Returns whether changes of a file, or of the names in it, go to an overlay.
    pub(super) fn is_covered(&mut self, path: &Path) -> bool {
        self.name(path).is_covered
    }

    /// Checks that a change goes to an overlay, or is refused as at home.
    fn check_covered(&mut self, path: &Path) -> Result<(), Dropped> {
        let is_allowed =
            (self.writable.as_ref()).is_none_or(|all| all.iter().any(|it| path.starts_with(it)));
        match self.name(path) {
            name if !is_allowed || name.is_own && !name.is_covered => refuse("changes", path),
            _ => Ok(()),
        }
    }

    /// The task may change the content or the attributes of a file.
    pub(super) fn change(&mut self, path: &Path) -> Result<(), Dropped> {
        self.check_covered(path)?;
        if self.is_covered(path) {
            self.touch(path, true)?;
        }
        Ok(())
    }

    /// The task may make or remove a name. If it `is_moved` in, its file is complete before.
    pub(super) fn rename(&mut self, path: &Path, is_moved: bool) -> Result<(), Dropped> {
        let directory = path.parent().unwrap_or(path);
        self.check_covered(directory)?;
        let (cover, is_covered) = (self.name(directory).cover, self.is_covered(directory));
        let name = self.name(path);
        if is_covered && (name.cover != cover || !name.is_covered) {
            return refuse("removes", path);
        } else if is_covered {
            self.touch(path, false)?.is_moved |= is_moved;
        }
        Ok(())
    }

    /// Notes a call on a name. Unless the call `keeps` the name's file, it may give the name to another file.
    fn touch(&mut self, path: &Path, keeps: bool) -> io::Result<&mut Touch> {
        let name = self.name(path);
        let (cover, is_first) = (name.cover, !std::mem::replace(&mut name.is_touched, true));
        let original = (is_first && self.is_of_home(path))
            .then(|| Original::of(self.layers.lower(cover, path)));
        let touch = self.touched.entry(path.to_owned()).or_default();
        touch.original = touch.original.take().or(original.transpose()?);
        if let Some(original) = &mut touch.original {
            original.follow(self.layers.status(path).ok().as_ref(), keeps);
        }
        touch.at = clock::now();
        Ok(touch)
    }

    /// Checks that the overlay can make a directory at a name, which it may have to mark.
    pub(super) fn check_directory(&self, path: &Path, is_moved: bool) -> Result<(), Dropped> {
        match self.layers.has_marks || !is_moved && !self.is_of_home(path) {
            true => Ok(()),
            false => refuse("needs Linux 6.6 on its host, for the directory", path),
        }
    }

    /// Prepares for link(2) or rename(2) of a file, which is copied up here so that its copy is known.
    pub(super) fn prepare_move(&mut self, from: &Path, to: &Path) -> Result<(), Dropped> {
        let origin = |meta: &Metadata| self.copies.get(&id(meta)).copied().unwrap_or(id(meta));
        let (before, taken) = (self.layers.status(from)?, self.layers.status(to));
        let (origin, taken) = (origin(&before), taken.as_ref().ok().map(origin));
        let is_across = self.name(from).cover != self.name(to).cover;
        if !self.is_covered(from) || is_across || taken == Some(origin) {
            return refuse("links or renames", from);
        }
        self.change(from)?;
        if self.is_of_home(from) {
            let times = clock::timestamps(None, Some(mtime(&before)));
            rustix::fs::utimensat(CWD, from, &times, AtFlags::SYMLINK_NOFOLLOW)
                .map_err(io::Error::from)?;
            self.copies.insert(id(&self.layers.status(from)?), origin);
        }
        Ok(())
    }

    /// The task depends on all names in a directory.
    pub(super) fn list(&mut self, path: &Path) -> Result<(), Dropped> {
        let name = self.name(path);
        let (cover, observed) = (name.cover, &name.observed);
        if name.is_own
            && observed.digest.is_none()
            && observed.stamp.is_some_and(|it| it.kind == Kind::Directory)
        {
            self.name(path).observed.digest =
                Some(transaction::digest(&self.layers.lower(cover, path))?);
        }
        Ok(())
    }

    /// The task depends on no process at home having a lock that excludes this `access`.
    pub(super) fn lock(&mut self, path: &Path, access: Access) {
        let name = self.name(path);
        name.is_changeable |= name.observed.stamp.is_some();
        name.observed.locked = name.observed.locked.max(access);
    }

    /// Returns what home has to check, and the names that the task may have changed.
    pub(super) fn conclude(&mut self) -> (Vec<(OsString, Observation)>, BTreeMap<PathBuf, Touch>) {
        let names = self
            .names
            .drain()
            .filter(|(_, it)| it.is_changeable || it.observed.digest.is_some());
        (
            names.map(|(path, it)| (path, it.observed)).collect(),
            std::mem::take(&mut self.touched),
        )
    }
}
