//! Contents that no guest has asked for yet. The [predictor] chooses them among the files that are delegated.

use predictor::{Entry, File, Id, Place, Predictor, Tree};

use super::prefetch::FULL_FOR_GUESSES;
use super::{FileSystem, HostId, Server};
use crate::messages::{Content, DATA_MAX, DelegationId, Inode, Kind, Need, Update, Want};
use crate::path;

/// Most entries of a directory that are delegated because the predictor asks for it.
const ENTRIES_MAX: usize = 1024;

/// The delegations of one host, as its predictor reads them.
struct Delegated<'a, F>(&'a mut Server<F>, HostId);

impl<F: FileSystem> Server<F> {
    /// Offers `host` the contents that its miss of file `id` buys. `unit`: the bytes of a round trip.
    pub(super) fn predict_after_miss(&mut self, host: HostId, id: DelegationId, unit: u64) {
        self.predict(host, |predictor, tree| {
            predictor.note_miss(tree, (Id(id), 0), unit)
        });
    }

    /// Runs ahead of the guests of `host`, which have used these `paths`.
    pub fn used(&mut self, host: HostId, paths: &[Want]) {
        let opened = paths.iter().filter(|want| want.need == Need::Open);
        let ids = Vec::from_iter(opened.filter_map(|want| self.resolve(&want.path)));
        self.predict(host, |predictor, tree| {
            // Hosts run ahead within a file by themselves.
            ids.into_iter()
                .for_each(|id| predictor.note_read(tree, (Id(id), 0), DATA_MAX));
        });
    }

    /// Whether guests of `host` have missed files with the extension of the one at this path.
    pub(super) fn expects_type(&self, host: HostId, at: &[u8]) -> bool {
        let name = path::split(at).map_or(at, |(_, name)| name);
        self.predictors
            .get(&host)
            .is_some_and(|predictor| predictor.expects_type(name))
    }

    /// Grants `host` a file with its content, if that may be prefetched. What another host has got is not offered.
    pub(super) fn offer_file(&mut self, host: HostId, id: DelegationId) {
        let is_new = |inode: &Inode| {
            matches!(
                inode.kind,
                Kind::File {
                    content: Content::Unexamined,
                    ..
                }
            )
        };
        if self.path_of(id).is_some()
            && self
                .inode(id)
                .is_some_and(|inode| inode.is_prefetched && is_new(inode))
            && self.files.is_readable(id)
        {
            self.complete(id, Need::Open);
            self.send(host, id);
            self.push(host, Update::Prefetch(id));
        }
    }

    fn predict(&mut self, host: HostId, note: impl FnOnce(&mut Predictor, &mut dyn Tree)) {
        let mut predictor = self.predictors.remove(&host).unwrap_or_default();
        note(&mut predictor, &mut Delegated(self, host));
        while let Some((id, index)) = predictor.take(&mut Delegated(self, host)) {
            // A file comes in one piece.
            if index == 0 && self.files.load() < FULL_FOR_GUESSES {
                self.offer_file(host, id.0);
            }
        }
        self.predictors.insert(host, predictor);
    }

    fn path_of(&self, id: DelegationId) -> Option<&[u8]> {
        self.granted.get(&id)?.delegation.path.as_deref()
    }

    /// Returns the file that an absolute path leads to, if all of its components are delegated.
    fn resolve(&self, text: &[u8]) -> Option<DelegationId> {
        let component = |at: &[u8]| {
            Some(
                self.granted
                    .get(self.by_path.get(at)?)?
                    .delegation
                    .component(),
            )
        };
        let found = self.by_path.get(text).or_else(|| {
            self.by_path
                .get(&path::resolve(b"", text, true, component).ok()?)
        });
        found.copied()
    }
}

impl<F: FileSystem> Tree for Delegated<'_, F> {
    fn stamp(&self, dir: Id) -> Option<u64> {
        Some(self.0.granted.get(&dir.0)?.spread.as_ref()?.offers)
    }

    fn entries(&self, dir: Id) -> Option<Vec<Entry>> {
        let names = self.0.granted.get(&dir.0)?.spread.as_ref()?.listing.names();
        let entry = |name: &[u8]| {
            let id = self.find(dir, name)?;
            let (file, inode) = (self.file(id), self.0.inode(id.0)?);
            (file.is_some() || inode.is_searchable()).then(|| Entry {
                name: name.into(),
                id,
                file,
                is_shunned: inode.is_private,
            })
        };
        Some(
            names
                .filter(|name| !name.starts_with(b"."))
                .filter_map(entry)
                .collect(),
        )
    }

    fn ask(&mut self, dir: Id) -> bool {
        if let Some(at) = self.0.path_of(dir.0).map(<[u8]>::to_vec) {
            self.0.spread(self.1, [at].into(), ENTRIES_MAX, true);
        }
        false
    }

    fn find(&self, dir: Id, name: &[u8]) -> Option<Id> {
        let at = path::join(self.0.path_of(dir.0)?, name);
        let id = *self.0.by_path.get(&at)?;
        self.0.is_held_by(self.1, id).then_some(Id(id))
    }

    fn file(&self, id: Id) -> Option<File> {
        let inode = self.0.inode(id.0)?;
        let Kind::File { size, .. } = inode.kind else {
            return None;
        };
        Some(File {
            size,
            is_executable: inode.is_executable,
            version: id.0,
            may_be_guessed: size <= DATA_MAX && inode.is_prefetched,
        })
    }

    fn place(&self, id: Id) -> Option<Place> {
        let (dir, name) = path::split(self.0.path_of(id.0)?)?;
        // No guess examines a mount that has a server.
        Some(Place {
            dir: Id(*self.0.by_path.get(dir)?),
            name: name.into(),
            is_mount_point: false,
        })
    }
}
