//! The first step of a replay: it writes the job's bytes, and destroys nothing. If home has no room for them, the
//! replay ends before it has removed or replaced a file.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use foldhash::{HashMap, HashSet};
use replica::salvage::{Origin, Outcome};
use replica::{Kind, Time};

use super::{Replay, find, has_part, is_complete, is_recognised, leftovers, mtime};
use crate::shared::saved::{Contents, written_pieces};

/// Whether the file at `path` has nothing but the first bytes of an `outcome`, which are at this `offset` of `source`.
fn is_beginning(
    path: &Path,
    outcome: &Outcome,
    (source, mut offset): (&File, u64),
) -> io::Result<bool> {
    let (file, mut checked) = (File::open(path)?, 0);
    let size = file.metadata()?.len();
    // Somebody has cut off what only home had, and writing the rest would fill that with zeros.
    let is_cut =
        |(by, range): &(Origin, std::ops::Range<u64>)| *by == Origin::Home && range.end > size;
    if outcome.parts.iter().any(is_cut) {
        return Ok(false);
    }
    for (start, bytes) in written_pieces(outcome).take_while(|(start, _)| *start < size) {
        let mut both = [0, 1].map(|_| vec![0; bytes.min((size - start) as usize)]);
        file.read_exact_at(&mut both[0], start)?;
        source.read_exact_at(&mut both[1], offset)?;
        if both[0] != both[1] {
            return Ok(false);
        }
        (checked, offset) = (checked + both[0].len() as u64, offset + bytes as u64);
    }
    Ok(checked == size)
}

impl Replay<'_> {
    /// Writes the content of all files, into those that home has begun, or else into drafts.
    pub(super) fn write_contents(&mut self, contents: &mut Contents) {
        let Contents {
            departures,
            outcomes,
            ..
        } = contents;
        let leaving = HashSet::from_iter(
            departures
                .iter()
                .flat_map(|it| &it.paths)
                .map(|path| self.path(path)),
        );
        let by_ino = departures
            .iter_mut()
            .filter_map(|departure| Some((departure.marks.ino?, departure)));
        let mut by_ino = HashMap::from_iter(by_ino);
        for (outcome, offset) in outcomes
            .iter_mut()
            .filter(|(outcome, _)| outcome.marks.kind == Kind::File)
        {
            let departure = outcome.marks.ino.and_then(|ino| by_ino.get_mut(&ino));
            let former = departure.iter().flat_map(|departure| &departure.paths);
            let paths = Vec::from_iter(
                outcome
                    .paths
                    .iter()
                    .chain(former)
                    .map(|path| self.path(path)),
            );
            let has_ino = |path: &&PathBuf| {
                let is_it = |meta: fs::Metadata| {
                    outcome.marks.ino.is_none_or(|ino| ino == meta.ino() as u32)
                };
                find(path).filter(fs::Metadata::is_file).is_some_and(is_it)
            };
            let own = paths
                .iter()
                .find(has_ino)
                .and_then(|path| Some((path, find(path)?)));
            let is_done = own
                .as_ref()
                .is_some_and(|(_, meta)| is_complete(meta, outcome));
            // After a power cut nobody has dated it back.
            let begun = own.filter(|(path, meta)| {
                mtime(meta) == Time::DATED_BACK
                    || !is_done
                        && is_beginning(path, outcome, (self.source, *offset)).unwrap_or(false)
            });
            let mtimes = begun
                .iter()
                .map(|(_, meta)| mtime(meta))
                .chain([outcome.mtime]);
            departure
                .into_iter()
                .for_each(|departure| departure.marks.mtimes.extend(mtimes.clone()));
            outcome.marks.mtimes.extend(mtimes);
            let (outcome, offset) = (&*outcome, *offset);
            match begun.filter(|_| outcome.marks.ino.is_some()) {
                Some((path, _)) => self.attempt(&outcome.paths[0], |replay| {
                    replay.update(path, outcome, offset)
                }),
                None if is_done || has_part(outcome, Origin::Home) => {}
                None if outcome.marks.ino.is_some()
                    && paths.iter().any(|it| is_recognised(it, &outcome.marks)) => {}
                None => self.attempt(&outcome.paths[0], |replay| {
                    replay.draft(outcome, offset, &leaving)
                }),
            }
        }
    }

    /// Writes a file under another name, in the nearest directory that stays where it is.
    fn draft(
        &mut self,
        outcome: &Outcome,
        offset: u64,
        leaving: &HashSet<PathBuf>,
    ) -> io::Result<()> {
        let path = self.path(&outcome.paths[0]);
        let above = Vec::from_iter(path.ancestors().skip(1));
        let stays = |directory: &&Path| {
            !leaving.contains(*directory) && find(directory).is_some_and(|it| it.is_dir())
        };
        let below_root = above
            .into_iter()
            .rev()
            .skip_while(|directory| !directory.starts_with(self.root));
        let directory = below_root.take_while(stays).last().unwrap_or(self.root);
        let draft = directory.join(leftovers::draft_name(self.owner, &outcome.paths[0]));
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&draft)?;
        self.drafts.insert(outcome.paths[0].clone(), draft.clone());
        self.write(&file, outcome, offset)
            .inspect_err(|_| self.drop_draft(&outcome.paths[0]))
    }

    pub(super) fn drop_draft(&mut self, saved: &OsStr) {
        // The next fetch removes it.
        let _ = self.drafts.remove(saved).map(fs::remove_file);
    }
}
