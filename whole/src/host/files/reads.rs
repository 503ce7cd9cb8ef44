//! A read: its bytes come from spools, from chunks of home's content, and from holes.

use std::ops::Range;

use replica::{Extent, NodeId, Version};
use sys::thread::lock;

use super::Files;

/// Chunks that are not here, by their versions and indices.
type Missing = Vec<(Version, u64)>;

impl Files {
    /// Returns the bytes of a file as far as it has this `range`, or the chunks that are missing for that.
    pub(crate) fn read(
        &self,
        id: NodeId,
        range: Range<u64>,
    ) -> Result<Result<Vec<u8>, Missing>, i32> {
        let mut state = lock(&self.state);
        // The cache may have it from a job that was not confined.
        if state.replica.attr(id).is_ok_and(|attr| attr.denied.reading) {
            return Err(libc::EACCES);
        }
        state.replica.note_read(id);
        let extents = state.replica.read(id, range).or(Err(libc::ESTALE))?;
        let spool = extents.iter().find_map(|extent| {
            if let Extent::Spool(spool, _) = extent {
                state.spools.get(spool).cloned()
            } else {
                None
            }
        });
        drop(state);
        let (mut data, mut missing) = (Vec::new(), Vec::new());
        for extent in extents {
            let (Extent::Home(_, range) | Extent::Spool(_, range) | Extent::Hole(range)) = &extent;
            let start = data.len();
            sys::buffer::resize(&mut data, start + (range.end - range.start) as usize);
            match &extent {
                Extent::Hole(_) => {}
                Extent::Spool(..) => spool
                    .as_ref()
                    .and_then(|spool| spool.read(&mut data[start..], range.start).ok())
                    .ok_or(libc::EIO)?,
                Extent::Home(version, _) => missing.extend(
                    self.chunks
                        .read(version, range.start, &mut data[start..])
                        .into_iter()
                        .map(|index| (*version, index)),
                ),
            }
        }
        Ok(if missing.is_empty() {
            Ok(data)
        } else {
            Err(missing)
        })
    }
}
