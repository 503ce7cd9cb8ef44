//! The contents of a paged object at home: its file, or its System V segment.

use std::collections::HashMap;
use std::io;
use std::os::unix::fs::MetadataExt;

use image::schema::PAGE_BYTES;
use paging::shared_objects::Contents;
use protocol::messages::coherence::{Description, Pages};
use protocol::messages::shared_objects::Changes;
use sys::futex;

const PAGE: usize = PAGE_BYTES as usize;
static ZEROS: [u8; PAGE] = [0; PAGE];

/// The contents of a paged object at home.
pub(super) struct Original {
    pub(super) contents: Contents,
    /// Pages that a host may write, as they were when it got them; empty for zeros. A process at home
    /// may open the object and write before that is noticed: its bytes must survive the page's return.
    twins: HashMap<u64, Box<[u8]>>,
}

impl Original {
    pub(super) fn new(contents: Contents) -> Original {
        Original {
            contents,
            twins: HashMap::new(),
        }
    }

    /// Reads `bytes` bytes; those behind the end are zeros.
    pub(super) fn read(&self, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let mut data = vec![0; bytes];
        self.contents.read_block(&mut data, offset)?;
        Ok(data)
    }

    /// Writes `data`. What lies behind the end is lost, as in a mapping.
    pub(super) fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let room = self.contents.bytes()?.saturating_sub(offset);
        match room.min(data.len() as u64) {
            0 => Ok(()),
            fits => self.contents.write_all_at(&data[..fits as usize], offset),
        }
    }

    /// Returns the contents of pages for a host, or nothing if they are zeros. `is_watched`: both the host
    /// and processes at home may write them.
    pub(super) fn lend(&mut self, pages: &Pages, is_watched: bool) -> io::Result<Vec<u8>> {
        let mut data = self.read(pages.start * PAGE_BYTES, pages.clone().count() * PAGE)?;
        if is_watched {
            let twin = |page: &[u8]| match page == ZEROS {
                true => Box::default(),
                false => Box::from(page),
            };
            self.twins
                .extend(pages.clone().zip(data.chunks(PAGE).map(twin)));
        }
        if data.chunks(PAGE).all(|page| page == ZEROS) {
            data.clear();
        }
        Ok(data)
    }

    /// Takes the contents of pages that a host could write.
    pub(super) fn take_back(&mut self, pages: &Pages, data: &[u8]) -> io::Result<()> {
        if self.twins.is_empty() {
            return self.write(pages.start * PAGE_BYTES, data);
        }
        let present = self.read(pages.start * PAGE_BYTES, data.len())?;
        let versions = data.chunks(PAGE).zip(present.chunks(PAGE));
        for (page, (new, present)) in pages.clone().zip(versions) {
            let (twin, at) = (self.twins.remove(&page), page * PAGE_BYTES);
            let old = match twin.as_deref() {
                Some([]) => &ZEROS,
                twin => twin.unwrap_or(present),
            };
            let differs = |index: &usize| old[*index] != new[*index];
            if old != present {
                let changes = Changes::between(at, old, new).unwrap_or_default();
                changes
                    .pieces()
                    .try_for_each(|(at, piece)| self.write(at, piece))?;
            } else if let Some(first) = (0..PAGE).find(differs) {
                let last = (0..PAGE).rfind(differs).unwrap_or(first);
                self.write(at + first as u64, &new[first..=last])?;
            }
        }
        Ok(())
    }

    /// Wakes the processes at home that wait on the futex at `offset`.
    pub(super) fn wake(&self, offset: u64) -> io::Result<()> {
        let within = offset % PAGE_BYTES;
        let mut marks = ZEROS;
        marks[within as usize] = 1;
        match &self.contents {
            Contents::File(file) => futex::wake_in_part(file, offset - within, &marks)?,
            Contents::Segment(segment) if offset < segment.bytes() => {
                futex::wake_words(segment.address() + offset - within, &marks)
            }
            Contents::Segment(_) => {}
        }
        Ok(())
    }

    /// Returns a new description if `known` is not true any more.
    pub(super) fn revise(&self, known: &Description) -> Option<Description> {
        let Contents::File(file) = &self.contents else {
            return None;
        };
        let meta = file.metadata().ok()?;
        let (bytes, is_named) = (meta.len(), meta.nlink() > 0);
        let differs = (bytes, is_named) != (known.bytes, known.is_named);
        differs.then(|| Description {
            bytes,
            is_named,
            ..known.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_written_at_home_survive_the_return_of_their_page() {
        let file = sys::memfd::create(c"test").unwrap();
        file.set_len(4).unwrap();
        let mut original = Original::new(Contents::File(file.into()));
        assert_eq!(original.lend(&(0..1), true).unwrap(), [0; 0]);
        original.write(1, b"h").unwrap();
        let mut page = ZEROS;
        page[2..6].copy_from_slice(b"gggg");
        original.take_back(&(0..1), &page).unwrap();
        assert_eq!(original.read(0, 6).unwrap(), b"\0hgg\0\0");
    }
}
