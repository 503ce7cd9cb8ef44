//! A replica and a mirror, with a link between them. It also plays the host's kernel, spool files and cache.

use std::collections::{HashMap, VecDeque};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rand::RngExt;
use rand::rngs::SmallRng;
use replica::salvage::Salvage;
use replica::{
    CHUNK_BYTES, Change, Effect, Extent, Handover, Kind, Name, NewMode, NodeId, Place, Refusal,
    Replica, Seq, SetAttr, SpoolId, Step, Unmade, Update, Version, Write,
};
use rustix::io::Errno;

use super::Tree;
use super::calls::{Call, DIRECTORY_MODE, FILE_MODE, Outcome, TARGET};
use crate::deputy::mirror::turns::Interleaved;
use crate::deputy::mirror::{Mirror, applying::log, serving::listing};
use crate::shared::dirty_list::DirtyList;
use crate::shared::{clock, saved};

/// Is called before home makes a change, which fails as it does.
pub(super) type Hook = Box<dyn FnMut(&Change) -> Result<(), Errno>>;

pub(super) struct Pair {
    home: PathBuf,
    dirty_list: std::fs::File,
    pub(super) hook: Hook,
    replica: Replica,
    mirror: Mirror,
    to_host: VecDeque<Update>,
    to_home: VecDeque<(Vec<Change>, Seq)>,
    spools: HashMap<SpoolId, Vec<u8>>,
    cache: HashMap<(Version, u64), Vec<u8>>,
    /// The references that the kernel holds.
    lookups: Vec<NodeId>,
    pub(super) problems: Vec<String>,
    /// The saved changes and the rest of a handover that is under way.
    handover: Option<(std::fs::File, Handover)>,
}

fn require(is_true: bool) -> Result<(), ()> {
    is_true.then_some(()).ok_or(())
}

impl Pair {
    pub(super) fn new(home: &Path) -> Pair {
        let dirty_list = DirtyList::new().unwrap();
        let shared = dirty_list.file.try_clone().unwrap();
        let (mirror, root) = Mirror::new(home, "host", dirty_list, None).unwrap();
        let replica = Replica::new(root.clone());
        Pair {
            home: home.to_owned(),
            dirty_list: shared,
            hook: Box::new(|_| Ok(())),
            replica,
            mirror,
            to_host: VecDeque::new(),
            to_home: VecDeque::new(),
            spools: HashMap::new(),
            cache: HashMap::new(),
            lookups: Vec::new(),
            problems: Vec::new(),
            handover: None,
        }
    }

    fn at_home<T>(&mut self, act: impl FnOnce(&mut Mirror) -> T) -> T {
        let result = act(&mut self.mirror);
        self.to_host.extend(self.mirror.finish());
        (self.problems).extend(
            self.mirror
                .take_problems()
                .into_iter()
                .flat_map(|(_, lines)| lines),
        );
        result
    }

    /// Lets so many updates arrive. Returns whether one says that a request has failed.
    fn deliver(&mut self, count: usize) -> bool {
        let updates = Vec::from_iter(self.to_host.drain(..count.min(self.to_host.len())));
        let has_failed = updates
            .iter()
            .any(|update| matches!(update, Update::Unlisted(..)));
        updates
            .into_iter()
            .for_each(|update| self.replica.update(update));
        for effect in self.replica.take_effects() {
            if let Effect::Unspool(spool) = effect {
                self.spools.remove(&spool);
            }
        }
        has_failed
    }

    fn send(&mut self, until: Seq, bytes_max: u64, is_open: bool) {
        let batch = self.replica.take(until, bytes_max, |_, _| is_open);
        let change = |step| match step {
            Step::Change(change) => change,
            Step::Restore { file, .. } => Change::Incomplete(file.node),
            Step::Write {
                file,
                spool,
                range,
                is_append,
            } => Change::Write {
                file,
                offset: range.start,
                is_append,
                data: self.spools[&spool][range.start as usize..range.end as usize]
                    .to_vec()
                    .into(),
            },
        };
        self.to_home
            .push_back((batch.steps.into_iter().map(change).collect(), batch.reached));
    }

    fn apply(&mut self) -> Option<String> {
        let (changes, reached) = self.to_home.pop_front()?;
        let said = format!("  home applies {} changes, up to {reached}", changes.len());
        // The deputy's other threads get their turns within every second batch.
        let others = |mirror: &mut Mirror| {
            if reached.is_multiple_of(2) {
                mirror.catch_up();
                listing::prefetch(mirror);
                self.to_host.extend(mirror.finish());
            }
        };
        log::apply(
            &mut Interleaved(&mut self.mirror, others),
            changes,
            reached,
            &mut self.hook,
        );
        self.at_home(|_| ());
        Some(said)
    }

    /// Does something that could happen at any time, and says what.
    pub(super) fn step(&mut self, random: &mut SmallRng) -> Option<String> {
        let what = match random.random_range(0..16) {
            0..8 if self.replica.is_alone() => return None,
            0 | 1 => {
                let until = random.random_range(self.replica.sent()..=self.replica.head());
                self.send(
                    until,
                    random.random_range(1..100_000),
                    random.random_ratio(1, 4),
                );
                "the host sends"
            }
            2 | 3 => return self.apply(),
            4 | 5 => {
                self.deliver(random.random_range(1..8));
                "updates arrive"
            }
            6 => {
                self.at_home(Mirror::catch_up);
                "home catches up"
            }
            7 => {
                self.at_home(listing::prefetch);
                "home prefetches"
            }
            8 => {
                std::mem::take(&mut self.lookups)
                    .into_iter()
                    .for_each(|id| self.replica.forget(id, 1));
                "the kernel forgets"
            }
            9 => {
                self.replica
                    .clean_spools()
                    .into_iter()
                    .for_each(|(id, ..)| self.replica.evict(id));
                "spools are evicted"
            }
            _ => return None,
        };
        Some(format!("  {what}"))
    }

    /// Lets all messages arrive, until neither side has any.
    pub(super) fn drain(&mut self) {
        for _ in 0..20 {
            let until = self.replica.barrier();
            self.send(until, u64::MAX, false);
            while self.apply().is_some() {}
            self.deliver(usize::MAX);
            if self.replica.head() == until {
                return;
            }
        }
        panic!("the two sides do not come to rest");
    }

    /// Lets the log arrive while all files are open.
    pub(super) fn drain_while_open(&mut self) {
        self.send(self.replica.head(), u64::MAX, true);
        while self.apply().is_some() {}
        self.deliver(usize::MAX);
    }

    /// Does what a host with a full disk does, while all files are open. Returns how many files with a name keep their
    /// spools.
    pub(super) fn free_disk(&mut self) -> usize {
        self.replica.settle_spools();
        self.drain_while_open();
        for (id, ..) in self.replica.clean_spools() {
            self.replica.evict(id);
        }
        let head = self.replica.head();
        (self.replica.settle_spools() - head) as usize
    }

    /// Ends both sides at once. Returns the file that the host saves. After a `power_cut` nobody repairs home's files.
    pub(super) fn crash(mut self, power_cut: bool) -> std::fs::File {
        if !power_cut {
            crate::shared::dirty_list::repair(&self.dirty_list, &self.home);
        }
        self.save(Unmade::Unconfirmed)
    }

    /// Returns a file with the changes that are `unmade`.
    pub(super) fn save(&mut self, unmade: Unmade) -> std::fs::File {
        let salvage = self.replica.salvage(unmade, &[]);
        self.write(&salvage)
    }

    fn write(&self, salvage: &Salvage) -> std::fs::File {
        let file = tempfile::tempfile().unwrap();
        let copy = |piece: saved::Piece| {
            file.write_all_at(
                &self.spools[&piece.spool][piece.offset as usize..][..piece.bytes],
                piece.at,
            )
        };
        saved::write(|bytes, at| file.write_all_at(bytes, at), salvage, &[], copy).unwrap();
        file
    }

    /// Ends the deputy of a detached job. After a `power_cut` nobody repairs home's files.
    pub(super) fn lose_deputy(&mut self, power_cut: bool) {
        if !power_cut {
            crate::shared::dirty_list::repair(&self.dirty_list, &self.home);
        }
        let new = Pair::new(&self.home);
        (self.mirror, self.dirty_list) = (new.mirror, new.dirty_list);
        (self.to_host, self.to_home, self.handover) = Default::default();
        self.replica.leave_home();
    }

    /// Begins a handover. The job goes on meanwhile.
    pub(super) fn hand_over(&mut self) {
        let handover = self.replica.hand_over(&[]).unwrap();
        self.handover = Some((self.write(&handover.salvage), handover));
    }

    /// Makes the changes of the handover at home. Returns the paths that are diverted.
    pub(super) fn replay_handover(&mut self) -> Vec<(PathBuf, PathBuf)> {
        let mut told = saved::Replayed::default();
        (self.handover.iter())
            .for_each(|(file, _)| saved::replay(file, &self.home, ("host", "owner"), &mut told));
        self.problems
            .extend(told.conflicts.into_iter().chain(told.errors));
        let inside = |path: &Path| Path::new("/").join(path.strip_prefix(&self.home).unwrap());
        (told
            .diverted
            .iter()
            .map(|(path, beside)| (inside(path), inside(beside))))
        .collect()
    }

    /// Gives the replica a new deputy, if it has none.
    pub(super) fn rejoin(&mut self) {
        if !self.replica.is_alone() {
            return;
        } else if self.handover.is_none() {
            self.hand_over();
        }
        let diverted = self.replay_handover();
        let (_, handover) = self.handover.take().unwrap();
        let mounts = self.at_home(|mirror| mirror.adopt(handover.inventory, &diverted));
        self.replica.rejoin(handover.reached, &mounts);
        self.deliver(usize::MAX);
    }

    pub(super) fn start_job(&mut self) {
        let used = self.replica.take_used();
        self.at_home(|mirror| {
            mirror.note_used(&used);
            mirror.validate("".as_ref(), true);
        });
        self.deliver(usize::MAX);
        self.drain();
        self.replica.adopt();
    }

    fn serve<T>(&mut self, call: impl Fn(&mut Replica) -> Result<T, Refusal>) -> Result<T, ()> {
        for _ in 0..10 {
            match call(&mut self.replica) {
                Err(Refusal::Await(_)) if self.replica.is_alone() => {}
                Err(Refusal::Miss(_)) if self.replica.is_alone() => self.rejoin(),
                Err(Refusal::Miss(request)) => {
                    self.at_home(|mirror| listing::answer(mirror, &request));
                    require(!self.deliver(usize::MAX))?;
                }
                Err(Refusal::Await(_)) => self.drain_while_open(),
                answer => return answer.map_err(drop),
            }
        }
        panic!("home's answers do not help");
    }

    fn place(&mut self, path: &Path) -> Result<Place, ()> {
        let dir = path
            .parent()
            .filter(|parent| *parent != "")
            .map_or(Ok(NodeId::ROOT), |parent| {
                self.find(parent, &[Kind::Directory])
            })?;
        Ok(Place {
            dir,
            name: Name::new(path.file_name().unwrap().as_encoded_bytes()).unwrap(),
        })
    }

    fn find(&mut self, path: &Path, kinds: &[Kind]) -> Result<NodeId, ()> {
        let place = self.place(path)?;
        let stat = self
            .serve(|replica| replica.lookup(place.dir, place.name.as_bytes()))?
            .ok_or(())?;
        self.lookups.push(stat.node);
        require(kinds.contains(&stat.kind)).map(|()| stat.node)
    }

    fn create(&mut self, path: &Path, kind: Kind, mode: u16, target: &str) -> Result<(), ()> {
        let place = self.place(path)?;
        let stat = self.serve(|replica| {
            replica.create(
                &place,
                (
                    kind,
                    NewMode {
                        mode,
                        umask: 0,
                        is_exclusive: kind != Kind::File,
                    },
                ),
                target.as_bytes(),
                clock::now(),
            )
        })?;
        self.lookups.push(stat.node);
        Ok(())
    }

    fn read(&mut self, id: NodeId) -> Result<Vec<u8>, ()> {
        'again: loop {
            let mut data = Vec::new();
            for extent in self.replica.read(id, 0..u64::MAX).map_err(drop)? {
                let (version, range) = match extent {
                    Extent::Home(version, range) => (version, range),
                    Extent::Hole(range) => {
                        data.resize(range.end as usize, 0);
                        continue;
                    }
                    Extent::Spool(spool, range) => {
                        data.extend(&self.spools[&spool][range.start as usize..range.end as usize]);
                        continue;
                    }
                };
                for index in range.start / CHUNK_BYTES..range.end.div_ceil(CHUNK_BYTES) {
                    let Some(chunk) = self.cache.get(&(version, index)) else {
                        if self.replica.is_alone() {
                            self.rejoin();
                            continue 'again;
                        }
                        let mut chunk = self
                            .at_home(|mirror| {
                                mirror
                                    .begin_read(id, index, true)
                                    .and_then(|reading| mirror.complete_read(&reading))
                            })
                            .map_err(drop)?
                            .data;
                        self.deliver(usize::MAX);
                        chunk.resize(CHUNK_BYTES as usize, 0);
                        self.cache
                            .insert((self.replica.base(id).ok_or(())?, index), chunk);
                        continue 'again;
                    };
                    let first = index * CHUNK_BYTES;
                    data.extend(
                        &chunk[(range.start.max(first) - first) as usize
                            ..(range.end - first).min(CHUNK_BYTES) as usize],
                    );
                }
            }
            return Ok(data);
        }
    }

    pub(super) fn call(&mut self, call: &Call) -> Outcome {
        const ANY: [Kind; 3] = [Kind::File, Kind::Symlink, Kind::Directory];
        match call {
            Call::Create(path) => self.create(path, Kind::File, FILE_MODE, "")?,
            Call::MakeDirectory(path) => self.create(path, Kind::Directory, DIRECTORY_MODE, "")?,
            Call::Symlink(path) => self.create(path, Kind::Symlink, 0o777, TARGET)?,
            Call::Link(from, to) => {
                let (id, place) = (self.find(from, &ANY[..2])?, self.place(to)?);
                self.serve(|replica| replica.link(id, &place, clock::now()))?;
                self.lookups.push(id);
            }
            Call::Remove(path, is_directory) => {
                let (_, place) = (self.find(path, &ANY)?, self.place(path)?);
                self.serve(|replica| replica.remove(&place, *is_directory, clock::now()))?;
            }
            Call::Rename(from, to, flags) => {
                require(from == to || !from.starts_with(to) && !to.starts_with(from))?;
                let _ = (self.find(from, &ANY)?, self.find(to, &ANY));
                if from == to {
                    // The kernel answers by itself.
                    return require(flags & libc::RENAME_NOREPLACE == 0).map(|()| None);
                }
                let (from, to) = (self.place(from)?, self.place(to)?);
                self.serve(|replica| replica.rename(&from, &to, *flags, clock::now()))?;
            }
            Call::Write(path, offset, data) => {
                let id = self.find(path, &[Kind::File])?;
                let write = Write {
                    offset: *offset,
                    bytes: data.0.len() as u64,
                    is_of_mapping: false,
                    author: replica::ANYBODY,
                };
                let (spool, start) =
                    self.serve(|replica| replica.begin_write(id, write, clock::now()))?;
                let (spool, start) = (self.spools.entry(spool).or_default(), start as usize);
                spool.resize(spool.len().max(start + data.0.len()), 0);
                spool[start..][..data.0.len()].copy_from_slice(&data.0);
                self.replica
                    .end_write(
                        id,
                        start as u64..(start + data.0.len()) as u64,
                        offset.is_none(),
                        clock::now(),
                    )
                    .unwrap();
            }
            Call::Truncate(path, size) => self.set(
                path,
                &[Kind::File],
                SetAttr {
                    size: Some(*size),
                    ..SetAttr::default()
                },
            )?,
            Call::Mode(path, mode) => self.set(
                path,
                &[Kind::File, Kind::Directory],
                SetAttr {
                    mode: Some(*mode),
                    ..SetAttr::default()
                },
            )?,
            Call::Punch(path, offset, bytes) => {
                let id = self.find(path, &[Kind::File])?;
                let flags = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
                self.serve(|replica| {
                    replica.allocate(id, *offset..offset + bytes, flags, clock::now())
                })?;
            }
            Call::Allocate(path, offset, bytes) => {
                let id = self.find(path, &[Kind::File])?;
                self.serve(|replica| {
                    replica.allocate(id, *offset..offset + bytes, 0, clock::now())
                })?;
            }
            Call::Read(path) => {
                return self
                    .find(path, &[Kind::File])
                    .and_then(|id| self.read(id))
                    .map(|data| Some(blake3::hash(&data)));
            }
        }
        Ok(None)
    }

    fn set(&mut self, path: &Path, kinds: &[Kind], set: SetAttr) -> Result<(), ()> {
        let id = self.find(path, kinds)?;
        self.serve(|replica| replica.set_attr(id, set, clock::now()))
            .map(drop)
    }

    /// Returns all paths that the job sees.
    fn walk(&mut self) -> Vec<(PathBuf, NodeId)> {
        let (mut all, mut directories) = (Vec::new(), vec![(PathBuf::new(), NodeId::ROOT)]);
        while let Some((path, dir)) = directories.pop() {
            let entries = self
                .serve(|replica| {
                    Ok(Vec::from_iter(
                        replica
                            .list(dir, 0)?
                            .map(|(_, name, id)| (path.join(name.as_os_str()), id)),
                    ))
                })
                .unwrap();
            directories.extend(
                entries
                    .iter()
                    .filter(|(_, id)| self.replica.attr(*id).unwrap().kind == Kind::Directory)
                    .cloned(),
            );
            assert!(all.len() < 10_000, "a directory is below itself");
            all.extend(entries);
        }
        all
    }

    pub(super) fn tree(&mut self) -> Tree {
        let all = self.walk();
        let describe = |(path, id): (PathBuf, NodeId)| {
            let attr = self.replica.attr(id).unwrap().clone();
            let (kind, links, content) = match attr.kind {
                Kind::Directory => (libc::S_IFDIR, 0, Vec::new()),
                Kind::Symlink => (libc::S_IFLNK, attr.nlink, attr.target.to_vec()),
                _ => (
                    libc::S_IFREG,
                    attr.nlink,
                    self.read(id).unwrap_or_else(|()| b"unreadable".to_vec()),
                ),
            };
            (path, (kind | u32::from(attr.mode), links.into(), content))
        };
        all.into_iter().map(describe).collect()
    }

    pub(super) fn assert_times_are_at_home(&mut self, history: &[String]) {
        for (path, id) in self.walk() {
            let (meta, mtime) = (
                std::fs::symlink_metadata(self.home.join(&path)).unwrap(),
                self.replica.attr(id).unwrap().mtime,
            );
            assert_eq!(
                (meta.mtime(), meta.mtime_nsec()),
                (mtime.seconds, mtime.nanos.into()),
                "{path:?} after {history:#?}"
            );
        }
    }
}

/// The call waits for home, which makes the file, and then removes or replaces it before the call is repeated.
#[test]
fn a_call_gets_the_file_that_it_has_made_whatever_home_does_next() {
    for (kind, is_replaced) in [Kind::File, Kind::Symlink, Kind::Directory]
        .into_iter()
        .flat_map(|kind| [(kind, false), (kind, true)])
    {
        let home = tempfile::tempdir().unwrap();
        let (mut pair, path) = (Pair::new(home.path()), home.path().join("lock"));
        pair.start_job();
        assert!(pair.find("lock".as_ref(), &[]).is_err());
        let place = pair.place("lock".as_ref()).unwrap();
        let mode = NewMode {
            mode: 0o700,
            umask: 0,
            is_exclusive: false,
        };
        let target = if kind == Kind::Symlink { TARGET } else { "" };
        let create = |replica: &mut Replica| {
            replica.create(&place, (kind, mode), target.as_bytes(), clock::now())
        };
        assert!(matches!(create(&mut pair.replica), Err(Refusal::Await(_))));
        pair.drain_while_open();
        std::fs::remove_file(&path)
            .or_else(|_| std::fs::remove_dir(&path))
            .unwrap();
        if is_replaced {
            std::fs::write(&path, "home's").unwrap();
        }
        pair.at_home(Mirror::catch_up);
        pair.deliver(usize::MAX);
        let made = pair.serve(create).unwrap();
        assert!(
            made.node >= NodeId::FIRST_OF_HOST && made.kind == kind,
            "{made:?}"
        );
        pair.drain();
        assert_eq!(
            std::fs::read(&path).ok(),
            is_replaced.then(|| b"home's".to_vec())
        );
    }
}
