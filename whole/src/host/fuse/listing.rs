//! The entries of a directory as the kernel reads them: `.` and `..`, the [points](super::points), and home's files.

use replica::{Name, NodeId, Refusal, Replica, Stat};

use crate::host::points::Points;

/// The offsets 1 and 2 are those of `.` and `..`.
const DOTS: u64 = 2;

/// Returns at most `count` entries behind an `offset`, each with its own offset. The dots have no name.
pub(super) fn entries(
    (replica, points): (&Replica, &Points),
    dir: NodeId,
    offset: u64,
    count: usize,
) -> Result<Vec<(u64, Option<Name>, Stat)>, Refusal> {
    let stat = |id| points.stat(id).or_else(|| replica.stat(id).ok());
    let parent = replica.place(dir).map_or(dir, |place| place.dir);
    let dots = [(1, dir), (DOTS, parent)]
        .into_iter()
        .filter_map(|(offset, id)| Some((offset, None, stat(id)?)));
    let within = points.within(replica, dir);
    let own = (DOTS + 1..)
        .zip(&within)
        .map(|(offset, (name, stat))| (offset, Some(name.clone()), *stat));
    let before = DOTS + within.len() as u64;
    let listing = points
        .stat(dir)
        .is_none()
        .then(|| replica.list(dir, offset.saturating_sub(before)));
    let of_home = (listing.transpose()?.into_iter().flatten())
        .filter(|(_, name, _)| within.iter().all(|(other, _)| other != *name))
        .filter_map(|(position, name, id)| {
            Some((position + before, Some(name.clone()), stat(id)?))
        });
    let first = dots.chain(own).filter(|(own, ..)| *own > offset);
    Ok(first.chain(of_home).take(count).collect())
}
