//! Under `--survive`: what guests have written into an object since their snapshots, so that a recovery can take it back.
//!
//! A snapshot has no pages of an object. Its host sends what was written before it sends the image, so the object at home
//! is that part of the snapshot. It belongs to all processes that may have written it since: they continue together or not at all.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use image::Image;
use image::schema::{PAGE_BYTES, READ_ONLY};
use paging::shared_objects::Contents;
use protocol::messages::shared_objects::Changes;
use sys::thread::lock;

use super::SharedFiles;
use super::object::Object;

const PAGE: usize = PAGE_BYTES as usize;

/// The undo log of one object.
#[derive(Default)]
pub(crate) struct Rollback {
    /// Processes that have had the object mapped since the log began.
    pub(crate) writers: BTreeSet<i32>,
    /// By offset.
    pages: BTreeMap<u64, Box<Page>>,
    /// The log has been applied: the host's copy is stale.
    pub(crate) is_applied: bool,
}

/// A byte is taken back only while it is as the guests have `written` it: a write at home has happened once and for all.
struct Page {
    former: [u8; PAGE],
    written: [u8; PAGE],
}

impl Rollback {
    /// Records `changes`, which are about to be made in the first `end` bytes of `contents`.
    pub(crate) fn note(
        &mut self,
        contents: &Contents,
        end: u64,
        changes: &Changes,
    ) -> io::Result<()> {
        let (mut now, mut read) = ([0; PAGE], None);
        for (mut at, mut piece) in changes.pieces() {
            while !piece.is_empty() && at < end {
                let (start, from) = (at - at % PAGE_BYTES, (at % PAGE_BYTES) as usize);
                let bytes = match read {
                    Some((offset, bytes)) if offset == start => bytes,
                    _ => contents.read_block(&mut now, start)?,
                };
                read = Some((start, bytes));
                if from >= bytes {
                    // Bytes behind the end are lost.
                    break;
                }
                let (part, rest) = piece.split_at(piece.len().min(PAGE - from));
                let page = self.pages.entry(start).or_insert_with(|| {
                    let (former, written) = (now, now);
                    Box::new(Page { former, written })
                });
                for (index, byte) in (from..).zip(part) {
                    if page.written[index] != now[index] {
                        page.former[index] = now[index];
                    }
                    (page.written[index], now[index]) = (*byte, *byte);
                }
                (at, piece) = (start + PAGE_BYTES, rest);
            }
        }
        Ok(())
    }

    fn apply(&mut self, contents: &Contents) -> io::Result<()> {
        self.is_applied = true;
        let mut now = [0; PAGE];
        for (start, page) in std::mem::take(&mut self.pages) {
            let bytes = contents.read_block(&mut now, start)?;
            let is_lost = |at: usize| now[at] == page.written[at] && now[at] != page.former[at];
            let mut next = 0;
            while let Some(from) = (next..bytes).find(|at| is_lost(*at)) {
                next = (from..bytes).find(|at| !is_lost(*at)).unwrap_or(bytes);
                contents.write_all_at(&page.former[from..next], start + from as u64)?;
            }
        }
        Ok(())
    }
}

impl Object {
    /// A paged object has [another way](crate::coherence) to be taken back.
    fn is_used_by(&self, group: &[i32]) -> bool {
        self.host().is_some() && group.iter().any(|pid| self.by.contains(pid))
    }

    /// Whether processes other than `group` may have written it since the last snapshot.
    fn has_writers_beside(&self, group: &[i32]) -> bool {
        !self.rollback.writers.iter().all(|pid| group.contains(pid))
    }
}

impl SharedFiles {
    /// Makes the objects of a group part of its snapshots, which have these `images`, by pid. The group is still stopped.
    pub(crate) fn commit(&self, images: &[(i32, &Image)]) {
        if !self.is_used() {
            return;
        }
        let group = Vec::from_iter(images.iter().map(|(pid, _)| *pid));
        let (mut used, mut others) = (Vec::new(), BTreeSet::new());
        for (number, object) in &lock(&self.state).objects {
            if object.is_used_by(&group) {
                used.push(*number);
                others.extend(object.by.iter().filter(|pid| !group.contains(pid)));
            }
        }
        for other in others.iter().filter_map(|pid| self.deputies.deputy(*pid)) {
            other
                .recovery()
                .expose("a process that shared its memory has a newer snapshot");
        }
        for (pid, image) in images {
            let maps = |number| image.shared.iter().any(|own| own & !READ_ONLY == number);
            self.release(*pid, |number| !maps(number));
        }
        let mut state = lock(&self.state);
        for number in used {
            if let Some(object) = state.objects.get_mut(&number) {
                object.rollback.pages.clear();
                object.rollback.writers.clone_from(&object.by);
            }
        }
    }

    /// Whether no other processes than `group` have had its objects mapped since its snapshots.
    pub(crate) fn belong_to(&self, group: &[i32]) -> bool {
        let is_foreign = |o: &Object| o.is_used_by(group) && o.has_writers_beside(group);
        !self.is_used() || !lock(&self.state).objects.values().any(is_foreign)
    }

    /// Takes back what `group` has written into its objects since its snapshots.
    pub(crate) fn roll_back(&self, group: &[i32]) -> io::Result<()> {
        let mut state = lock(&self.state);
        let objects = state.objects.values_mut();
        let used = Vec::from_iter(objects.filter(|object| object.is_used_by(group)));
        if used.iter().any(|object| object.has_writers_beside(group)) {
            return Err(io::Error::other("another process has mapped it"));
        }
        used.into_iter()
            .try_for_each(|object| object.rollback.apply(object.copy.contents()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn what_guests_have_written_is_taken_back_and_what_home_has_stays() {
        let contents = Contents::File(Arc::new(tempfile::tempfile().unwrap()));
        let (mut rollback, at) = (Rollback::default(), PAGE_BYTES - 3);
        contents.write_all_at(b"abcdef", at).unwrap();
        let mut guest = |old: &[u8], new: &[u8]| {
            let changes = Changes::between(at, old, new).unwrap();
            rollback.note(&contents, u64::MAX, &changes).unwrap();
            contents.write_all_at(&new[..6], at).unwrap();
        };
        guest(b"abcdef", b"aBCDEf");
        contents.write_all_at(b"1", at + 1).unwrap();
        guest(b"a1CDEf..", b"aXCDYf!!");
        contents.write_all_at(b"2", at + 3).unwrap();
        rollback.apply(&contents).unwrap();
        let mut read = [0; 9];
        assert_eq!(contents.read_block(&mut read, at).unwrap(), 6);
        assert_eq!(&read[..6], b"a1c2ef");
    }
}
