//! Owners of the files and segments that a restart may have to make again, in root's jobs with other users.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use image::checkpoint::schema::{Address, Checkpoint, Endpoint, Owned, Owner, Target};
use sys::process::ids;

use super::{as_path, link_to, segments, shown};

/// Lists those of a `checkpoint` that are not the home proxy's user and group.
pub(super) fn of(checkpoint: &Checkpoint) -> Vec<Owner> {
    let own = ids();
    let copied = checkpoint.files.iter().filter(|file| file.copy.is_some());
    let fifos = checkpoint.pipes.iter().flat_map(|pipe| &pipe.path);
    let others = checkpoint
        .open
        .iter()
        .filter_map(|open| match &open.target {
            Target::Fifo(path)
            | Target::Endpoint(Endpoint {
                address: Address::Path { path, .. },
                ..
            }) => Some(path),
            _ => None,
        });
    let paths = copied.map(|file| &file.path).chain(fifos).chain(others);
    let of_paths = paths.filter_map(|path| {
        let meta = fs::symlink_metadata(as_path(path)).ok()?;
        Some((Owned::Path(path.clone()), (meta.uid(), meta.gid())))
    });
    let of_segments = (checkpoint.segments.iter())
        .filter_map(|segment| Some((Owned::Segment(segment.id), segments::owner(segment.id)?)));
    let all = of_paths.chain(of_segments);
    let foreign = all.filter(|(_, owner)| own.uid == 0 && *owner != (own.uid, own.gid));
    Vec::from_iter(foreign.map(|(of, (uid, gid))| Owner { of, uid, gid }))
}

/// Returns the user and the group of `object` at the checkpoint.
pub(super) fn saved(checkpoint: &Checkpoint, object: &Owned) -> (u32, u32) {
    let listed = checkpoint.owners.iter().find(|owner| owner.of == *object);
    listed.map_or((ids().uid, ids().gid), |owner| (owner.uid, owner.gid))
}

/// Gives the files that have been made `since` to their owners.
pub(super) fn hand_over(checkpoint: &Checkpoint, since: SystemTime) -> anyhow::Result<()> {
    let since = since.duration_since(UNIX_EPOCH)?.as_secs() as i64;
    for Owner { of, uid, gid } in &checkpoint.owners {
        let Owned::Path(path) = of else {
            continue;
        };
        let give = || {
            let flags = libc::O_PATH | libc::O_NOFOLLOW;
            let mut options = File::options();
            let file = options.read(true).custom_flags(flags).open(as_path(path))?;
            let meta = file.metadata()?;
            // That user may have put a link to another file in its place. Time stamps lag by a tick.
            let is_new = meta.uid() == ids().uid && meta.ctime() >= since - 1;
            match is_new && meta.nlink() == 1 && !meta.is_symlink() {
                true => chown(link_to(&file), Some(*uid), Some(*gid)),
                false => Ok(()),
            }
        };
        give().with_context(|| format!("give {} to user {uid}", shown(path)))?;
    }
    Ok(())
}
