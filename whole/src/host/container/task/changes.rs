//! Turns the last state of the names that a task has touched into steps for home.
//!
//! They have the order in which the task has finished the files, since a process at home may take one for a sign that
//! the others are there. What the task has moved into place gets its name when it is complete, too.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use foldhash::HashMap;
use node::api::task::Dropped;
use replica::Time;

use super::layers::{Id, Layers, id};
use crate::shared::entries::{ctime, mtime};
use crate::shared::transaction::{Stamp, Step};

/// A step for an inherited file, with its time and its bytes.
pub(super) type Timed = (Time, Step, Option<Content>);

/// The bytes of a step.
pub(super) enum Content {
    Bytes(Vec<u8>),
    File(PathBuf),
    /// From the offset of a file on.
    Rest(File),
}

/// A name that a call may have changed.
#[derive(Default)]
pub(super) struct Touch {
    /// The time of the last such call.
    pub(super) at: Time,
    /// Whether link(2) or rename(2) may have made it.
    pub(super) is_moved: bool,
    /// The file that home has there, until a step takes the name away.
    pub(super) original: Option<Original>,
    now: Option<Metadata>,
    is_settled: bool,
}

/// A file of home.
pub(super) struct Original {
    /// It changes when the file is copied up.
    id: Option<Id>,
    /// Whether the name is sure to have this file until the next call on the name.
    is_kept: bool,
    /// Its path and its attributes in the replica.
    lower: PathBuf,
    before: Metadata,
}

pub(super) struct Plan<'a> {
    layers: &'a Layers,
    pub(super) steps: Vec<Step>,
    pub(super) contents: Vec<Content>,
    touched: BTreeMap<PathBuf, Touch>,
    /// The name that a file has at home after these steps. `None`: it has lost its last.
    places: HashMap<Id, Option<PathBuf>>,
    /// The name that is being built, and the one that it has until it is complete.
    draft: Option<(PathBuf, PathBuf)>,
    /// The directories that get their attributes in the end, with those that home has.
    directories: Vec<(PathBuf, Metadata, Option<Metadata>)>,
}

pub(super) fn refuse<T>(verb: &str, path: &Path) -> Result<T, Dropped> {
    Err(Dropped::by_rule(format!("it {verb} {}", path.display())))
}

impl Content {
    pub(super) fn copy_to(self, stream: &mut File) -> io::Result<()> {
        match self {
            Content::Bytes(bytes) => stream.write_all(&bytes),
            Content::File(path) => io::copy(&mut File::open(path)?, stream).map(drop),
            Content::Rest(mut file) => io::copy(&mut file, stream).map(drop),
        }
    }
}

impl Original {
    pub(super) fn of(lower: PathBuf) -> io::Result<Original> {
        Ok(Original {
            id: None,
            is_kept: true,
            before: fs::symlink_metadata(&lower)?,
            lower,
        })
    }

    /// Takes in what its name has `now`, before a call that `keeps` the file there or may not.
    pub(super) fn follow(&mut self, now: Option<&Metadata>, keeps: bool) {
        if self.is_kept {
            self.id = now.map(id);
        }
        self.is_kept = keeps && self.id == now.map(id);
    }
}

impl Touch {
    /// Whether the name still has home's file.
    fn is_same(&self) -> bool {
        (self.original.as_ref()).is_some_and(|it| it.id == self.now.as_ref().map(id))
    }
}

impl<'a> Plan<'a> {
    /// Returns the steps for the `touched` names, with those for `inherited` files among them.
    pub(super) fn of(
        layers: &'a Layers,
        touched: BTreeMap<PathBuf, Touch>,
        inherited: Vec<Timed>,
    ) -> Result<Plan<'a>, Dropped> {
        let mut plan = Plan {
            layers,
            steps: Vec::new(),
            contents: Vec::new(),
            touched: BTreeMap::new(),
            places: HashMap::default(),
            draft: None,
            directories: Vec::new(),
        };
        let mut order = Vec::new();
        for (path, mut touch) in touched {
            let is_gone = |above| {
                (plan.touched.get(above))
                    .is_some_and(|it| !it.now.as_ref().is_some_and(Metadata::is_dir))
            };
            touch.now = layers
                .status(&path)
                .ok()
                .filter(|_| !path.ancestors().any(is_gone));
            // A directory changes with each of its names, and a file with each of its links.
            let written = touch
                .now
                .as_ref()
                .filter(|it| it.is_file() && !touch.is_moved);
            let time = written.map_or(touch.at, |it| ctime(it).max(touch.at));
            if let Some(original) = &mut touch.original {
                original.follow(touch.now.as_ref(), true);
                (plan.places).extend(original.id.map(|id| (id, Some(path.clone()))));
            }
            order.push((time, Ok(path.clone())));
            plan.touched.insert(path, touch);
        }
        order.extend(
            inherited
                .into_iter()
                .map(|(time, step, content)| (time, Err((step, content)))),
        );
        order.sort_by_key(|(time, _)| *time);
        for (_, next) in order {
            match next {
                Ok(path) => plan.settle(&path)?,
                Err((step, content)) => {
                    plan.steps.push(step);
                    plan.contents.extend(content);
                }
            }
        }
        while let Some((path, now, before)) = plan.directories.pop() {
            plan.give_attributes(&path, &now, before.as_ref());
        }
        Ok(plan)
    }

    /// Returns the name that home has for a `path` at present.
    fn at(&self, path: &Path) -> OsString {
        let within = |(name, draft): &(PathBuf, PathBuf)| {
            Some(
                draft
                    .components()
                    .chain(path.strip_prefix(name).ok()?.components())
                    .collect(),
            )
        };
        (self.draft.as_ref().and_then(within))
            .unwrap_or_else(|| path.to_owned())
            .into()
    }

    /// Adds the steps that give a name its last state.
    fn settle(&mut self, path: &Path) -> Result<(), Dropped> {
        if self
            .touched
            .get(path)
            .is_some_and(|it| !it.is_settled && it.now.is_some())
        {
            self.settle(path.parent().unwrap_or("".as_ref()))?;
        }
        let Some(touch) = self.touched.get_mut(path).filter(|it| !it.is_settled) else {
            return Ok(());
        };
        touch.is_settled = true;
        let (now, is_moved) = (touch.now.clone(), touch.is_moved);
        let Some(now) = now else {
            self.vacate(path, true);
            return Ok(());
        };
        if touch.is_same()
            && let Some(original) = touch.original.take()
        {
            return self.update(path, &now, &original);
        }
        let replaces = is_moved
            && !now.is_dir()
            && touch
                .original
                .as_ref()
                .is_some_and(|it| !it.before.is_dir());
        self.vacate(path, !replaces);
        let is_known = self.places.contains_key(&id(&now));
        if !is_moved || is_known && !replaces {
            return self.build(path, &now);
        }
        let draft = path.with_file_name(format!(
            ".homenode-task-{:x}",
            RandomState::new().hash_one(0)
        ));
        self.draft = Some((path.to_owned(), draft.clone()));
        self.build(path, &now)?;
        self.draft = None;
        let step = if replaces { Step::Replace } else { Step::Move };
        self.steps.push(step(path.into(), draft.into()));
        Ok(())
    }

    /// Takes a name from home's file, and those below it. Unless it `removes` them, a later step does.
    fn vacate(&mut self, path: &Path, removes: bool) {
        if self
            .touched
            .get(path)
            .is_none_or(|it| it.original.is_none())
        {
            return;
        }
        let all = self
            .touched
            .range_mut(path.to_owned()..)
            .take_while(|(it, _)| it.starts_with(path));
        let all = Vec::from_iter(all.filter_map(|(path, it)| Some((path, it.original.take()?))));
        for (path, original) in all.into_iter().rev() {
            self.places.extend(original.id.map(|id| (id, None)));
            self.steps
                .extend(removes.then(|| Step::Remove(path.into())));
        }
    }

    /// Adds the steps that make a name, and within a draft those below it.
    fn build(&mut self, path: &Path, now: &Metadata) -> Result<(), Dropped> {
        let (at, mode) = (self.at(path), now.mode() & 0o7777);
        self.touched.entry(path.to_owned()).or_default().is_settled = true;
        match self.places.get(&id(now)).cloned() {
            Some(None) => return refuse("has moved files in a circle, among them", path),
            Some(Some(from)) => {
                let left = self.touched.get_mut(&from).filter(|it| !it.is_same());
                let Some(original) = left.and_then(|it| it.original.take()) else {
                    self.steps.push(Step::Link(at, self.at(&from)));
                    return Ok(());
                };
                self.steps.push(Step::Move(at, from.into()));
                self.update(path, now, &original)?;
            }
            None if now.is_dir() => {
                self.steps.push(Step::Directory(at, mode | 0o700));
                self.directories.push((path.to_owned(), now.clone(), None));
                if self.draft.is_some() {
                    for entry in fs::read_dir(path)? {
                        let path = entry?.path();
                        self.build(&path, &self.layers.status(&path)?)?;
                    }
                }
            }
            None if now.is_file() || now.is_symlink() => {
                self.steps.push(match now.is_file() {
                    true => Step::File(at, mode, now.len()),
                    false => Step::Symlink(at, fs::read_link(path)?.into()),
                });
                self.contents
                    .extend(now.is_file().then(|| Content::File(path.to_owned())));
                self.give_attributes(path, now, None);
            }
            None => return refuse("leaves a socket or a named pipe:", path),
        }
        self.places.insert(id(now), Some(path.to_owned()));
        Ok(())
    }

    /// Adds the steps for a file of home, which has the name `path` by now.
    fn update(&mut self, path: &Path, now: &Metadata, original: &Original) -> Result<(), Dropped> {
        let before = &original.before;
        let is_copied = ctime(now) != ctime(before);
        let is_alike = Stamp::of(now) == Stamp::of(before);
        let is_written = now.is_file()
            && is_copied
            && !(is_alike && fs::read(path)? == fs::read(&original.lower)?);
        let is_changed = is_written || !is_alike || now.mode() != before.mode();
        if is_changed && !now.is_dir() && before.nlink() > 1 {
            return refuse("changes a file that has other names:", path);
        } else if is_written && before.mode() & libc::S_IWUSR == 0 {
            return refuse("writes a file that is read-only:", path);
        } else if is_written {
            self.steps.push(Step::Rewrite(self.at(path), now.len()));
            self.contents.push(Content::File(path.to_owned()));
            self.give_times(path, now);
        }
        match now.is_dir() {
            true => self
                .directories
                .push((path.to_owned(), now.clone(), Some(before.clone()))),
            false => self.give_attributes(path, now, Some(before)),
        }
        Ok(())
    }

    /// Adds the steps for the attributes that a file has not had `before`, or has not got by its creation.
    fn give_attributes(&mut self, path: &Path, now: &Metadata, before: Option<&Metadata>) {
        let is_special = now.mode() & 0o7000 != 0 || now.is_dir() && now.mode() & 0o700 != 0o700;
        if before.map_or(is_special, |it| it.mode() != now.mode()) {
            self.steps
                .push(Step::Mode(self.at(path), now.mode() & 0o7777));
        }
        if before.is_none_or(|it| mtime(it) != mtime(now)) {
            self.give_times(path, now);
        }
    }

    fn give_times(&mut self, path: &Path, now: &Metadata) {
        let atime = Time {
            seconds: now.atime(),
            nanos: now.atime_nsec() as u32,
        };
        self.steps
            .push(Step::Times(self.at(path), atime, mtime(now)));
    }
}
