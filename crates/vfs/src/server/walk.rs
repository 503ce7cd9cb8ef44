//! Listings and attributes ahead of a program that walks a tree, as du and `git status` do.
//!
//! Such a program misses one path after another without opening a file. It gets the rest of the directory where it is, then of
//! those above, up to the one that holds all its misses.

use std::sync::Arc;

use super::prefetch::FULL_FOR_GUESSES;
use super::{FileSystem, HostId, Server};
use crate::listing::Listing;
use crate::messages::{Inode, Kind, Need};
use crate::path;

/// Misses in a row that make a walk.
const MISSES_MIN: usize = 12;
/// Entries that each further miss adds to what the next one brings, and the most that one brings.
const ENTRIES_PER_MISS: usize = 32;
const ENTRIES_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Walk {
    misses: usize,
    /// The deepest directory that holds the misses since it became a walk.
    top: Vec<u8>,
}

impl<F: FileSystem> Server<F> {
    /// Counts a miss that has led to canonical path `at`. Returns whether it is part of a walk.
    pub(super) fn follow_walk(&mut self, host: HostId, at: &[u8], opens_file: bool) -> bool {
        let Walk { misses, top } = &mut self.walk;
        *misses = if opens_file { *misses / 2 } else { *misses + 1 };
        if opens_file || *misses <= MISSES_MIN {
            at.clone_into(top);
            return false;
        }
        while !at
            .strip_prefix(top.as_slice())
            .is_some_and(|rest| rest.starts_with(b"/"))
            && let Some((above, _)) = path::split(top)
        {
            top.truncate(above.len());
        }
        let mut left = ENTRIES_MAX.min((*misses - MISSES_MIN) * ENTRIES_PER_MISS);
        // Never all of the root.
        let shortest = top.len().max(1);
        let upwards = std::iter::successors(Some(at), |at| Some(path::split(at)?.0));
        for directory in upwards.take_while(|directory| directory.len() >= shortest) {
            self.grant_tree(host, directory, &mut left);
        }
        true
    }

    /// Grants so many entries as are `left` in `top` and below it, but nothing below a directory whose listing `host` has.
    fn grant_tree(&mut self, host: HostId, top: &[u8], left: &mut usize) {
        let mut directories = vec![top.to_vec()];
        while *left > 0
            && let Some(directory) = directories.pop()
        {
            let Some(listing) = self.grant_listing(host, &directory) else {
                continue;
            };
            for name in listing.names() {
                if *left == 0 || self.files.load() > FULL_FOR_GUESSES {
                    *left = 0;
                    return;
                }
                let at = path::join(&directory, name);
                let is_whole = |id| {
                    self.inode(id)
                        .is_none_or(|inode| inode.kind != Kind::Directory(None))
                };
                let is_held = |id: &_| self.is_held_by(host, *id) && is_whole(*id);
                if at.len() >= path::PATH_MAX || self.by_path.get(&at).is_some_and(is_held) {
                    continue;
                }
                *left -= 1;
                self.prefetcher.guesses += 1;
                let Some(id) = self.find(&at, Need::Attrs, true) else {
                    continue;
                };
                self.complete(id, Need::Attrs);
                self.send(host, id);
                // Most walks leave out `.git` and its like.
                if !name.starts_with(b".") && self.inode(id).is_some_and(Inode::is_directory) {
                    directories.push(at);
                }
            }
        }
    }

    fn grant_listing(&mut self, host: HostId, directory: &[u8]) -> Option<Arc<Listing>> {
        let id = *self.by_path.get(directory)?;
        self.inode(id).filter(|inode| inode.is_searchable())?;
        self.complete(id, Need::Open);
        self.send(host, id);
        match &self.inode(id)?.kind {
            Kind::Directory(listing) => listing.clone(),
            _ => None,
        }
    }
}
