//! The image of a process that migrates home, as it arrives in parts.

use std::sync::Arc;

use image::Image;
use image::process_state::clocks::Clocks;
use image::schema::{IMAGE_BYTES_MAX, PAGES_BYTES_MAX};
use protocol::Fixed;
use protocol::messages::calls::ReturnHeader;

use crate::checkpoint::spool::Intake;

/// Most bytes for which room is made beforehand.
const RESERVED_BYTES_MAX: u64 = 1 << 30;

/// A process that has come.
pub(crate) struct Come {
    pub(crate) image: Image,
    /// Empty if they were [diverted](Coming::divert).
    pub(crate) pages: Vec<u8>,
    /// Clocks of the host when the process stopped.
    pub(crate) seen: Clocks,
}

/// Parts that have arrived so far.
#[derive(Default)]
pub(crate) struct Coming {
    /// Lengths that were announced: of the image, of its pages; in bytes.
    lengths: Option<[u64; 2]>,
    seen: Clocks,
    encoded: Vec<u8>,
    pages: Vec<u8>,
    /// Bytes of pages so far.
    got: u64,
    intake: Option<Arc<Intake>>,
}

impl Coming {
    /// Has the pages of an image that begins with the next part written into a checkpoint, if `intake` returns one.
    pub(crate) fn divert(&mut self, intake: impl FnOnce() -> Option<Arc<Intake>>) {
        if self.lengths.is_none() {
            self.intake = intake();
        }
    }

    /// One more part. Returns the process with the last one; then another may come.
    ///
    /// # Errors
    /// What is wrong with it: the lane is to be closed.
    pub(crate) fn add(&mut self, part: &[u8]) -> Result<Option<Come>, &'static str> {
        let Some([image_bytes, page_bytes]) = self.lengths else {
            let header = ReturnHeader::decode(part).map_err(|_| ReturnHeader::MALFORMED)?;
            self.seen = Clocks::from_bytes(header.clocks);
            let lengths = [header.image_bytes.get(), header.page_bytes.get()];
            if lengths[0] > IMAGE_BYTES_MAX as u64 || lengths[1] > PAGES_BYTES_MAX {
                return Err("an image larger than allowed");
            }
            self.lengths = Some(lengths);
            self.intake.take_if(|intake| !intake.reserve(lengths[1]));
            if self.intake.is_none() {
                // Only address space, until it is filled.
                self.pages
                    .reserve(lengths[1].min(RESERVED_BYTES_MAX) as usize);
            }
            return Ok(None);
        };
        let missing = (image_bytes - self.encoded.len() as u64) as usize;
        let (image_part, page_part) = part.split_at(part.len().min(missing));
        self.encoded.extend_from_slice(image_part);
        let got = self.got + page_part.len() as u64;
        if part.is_empty() || got > page_bytes {
            return Err("an image of another length than announced");
        }
        match &self.intake {
            Some(intake) => intake.write(self.got, page_part),
            None => self.pages.extend_from_slice(page_part),
        }
        self.got = got;
        if (self.encoded.len() as u64) < image_bytes || got < page_bytes {
            return Ok(None);
        }
        let Coming {
            encoded,
            pages,
            seen,
            ..
        } = std::mem::take(self);
        let image = Image::decode(&encoded).map_err(|_| "a malformed image")?;
        if image.page_bytes() != page_bytes {
            return Err("an image with other pages than announced");
        }
        Ok(Some(Come { image, pages, seen }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lengths(image: u64, pages: u64) -> Vec<u8> {
        let header = ReturnHeader {
            image_bytes: image.into(),
            page_bytes: pages.into(),
            clocks: [0; 16],
        };
        let mut part = Vec::new();
        header.encode(&mut part);
        part
    }

    #[test]
    fn nonsense_is_refused() {
        let add = |parts: &[&[u8]]| {
            let mut coming = Coming::default();
            let results: Vec<_> = parts.iter().map(|part| coming.add(part).is_ok()).collect();
            results
        };
        assert_eq!(add(&[b""]), [false]);
        assert_eq!(add(&[b"short"]), [false]);
        assert_eq!(add(&[&lengths(u64::MAX, 0)]), [false]);
        assert_eq!(add(&[&lengths(4, 0)]), [true]);
        assert_eq!(add(&[&[lengths(4, 0), vec![0; 8]].concat()]), [false]);
        assert_eq!(add(&[&lengths(1, u64::MAX)]), [false]);
        assert_eq!(add(&[&lengths(4, 0), b""]), [true, false]);
        assert_eq!(add(&[&lengths(4, 0), b"ab", b"cde"]), [true, true, false]);
        assert_eq!(add(&[&lengths(4, 0), b"abcd"]), [true, false]);
    }
}
