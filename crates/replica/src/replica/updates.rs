//! Home's updates. One that meets a pending change of the job is ignored, and asked for again behind that change: by then home has
//! found the conflict, if there is one.

use super::{Effect, Replica};
use crate::attr::Attr;
use crate::content::Content;
use crate::directory::Unlisted;
use crate::log::Entry;
use crate::messages::{Change, Found, Seq, Update};
use crate::name::{NodeId, Place};
use crate::node::Node;

/// So many batches of writes may be missing on home's disk after a power cut: about a minute of them.
const WRITTEN_MTIMES_MAX: usize = 128;

impl Replica {
    /// Takes in an update.
    pub fn update(&mut self, update: Update) {
        match update {
            Update::Entries {
                dir,
                entries,
                is_complete,
            } => {
                for (name, found) in entries {
                    self.update_entry(Place { dir, name }, found);
                }
                let unlisted = match self.volume(dir).is_ok_and(|it| it.has_unlisted_names) {
                    true => Unlisted::Any,
                    false => Unlisted::Snapshots,
                };
                let directory = self
                    .nodes
                    .get_mut(&dir)
                    .and_then(|dir| dir.directory.as_mut());
                if let Some(directory) = directory.filter(|_| is_complete) {
                    directory.unlisted = unlisted;
                    directory.complete();
                }
            }
            Update::Hidden(place) => {
                let directory = self
                    .node_mut(place.dir)
                    .ok()
                    .and_then(|dir| dir.directory.as_mut());
                directory
                    .into_iter()
                    .for_each(|directory| directory.hide(&place.name));
            }
            Update::Changed(found) => self.update_file(found),
            Update::Gone(ids) => ids.into_iter().for_each(|id| self.lose(id)),
            Update::Applied(seq) => self.acknowledge(seq),
            Update::Settled(id, attr) => self.settle(id, attr),
            Update::Diverted(id, lacks_base) => self.divert(id, lacks_base),
            Update::Created(id, ino) => {
                let node = self.nodes.get_mut(&id);
                node.into_iter()
                    .for_each(|node| node.edit().ino_at_home = Some(ino));
            }
            Update::Prefetched(ids) => {
                for id in ids {
                    _ = self.node_mut(id).map(|node| node.attr.is_prefetched = true);
                }
            }
            Update::NewMode(id, mode) => self.learn_mode(id, mode),
            Update::Spared(id, mtime) => {
                let node = self.nodes.get_mut(&id);
                node.into_iter()
                    .for_each(|node| node.edit().mtime_at_home = Some(mtime));
            }
            Update::Written(id, mtime) => {
                if let Some(node) = self.nodes.get_mut(&id) {
                    let mtimes = &mut node.edit().mtimes_saved;
                    mtimes.drain(..mtimes.len().saturating_sub(WRITTEN_MTIMES_MAX));
                    mtimes.push(mtime);
                }
            }
            Update::Failed(id) => self
                .failed
                .extend(self.nodes.contains_key(&id).then_some(id)),
            Update::Retained(ids) => {
                self.retained.extend(ids);
                for change in &self.failed_changes {
                    if change
                        .subject()
                        .is_some_and(|id| self.retained.contains(&id))
                    {
                        self.retained
                            .extend(change.departures().iter().map(|(_, id)| id));
                    }
                }
            }
            Update::Withdrawn => {
                let retained = std::mem::take(&mut self.retained);
                (self.failed_changes)
                    .retain(|it| it.subject().is_some_and(|id| retained.contains(&id)));
                for id in Vec::from_iter(self.failed.extract_if(|id| !retained.contains(id))) {
                    self.ask_again(Change::RefreshFile(id));
                }
            }
            Update::Volume(mount, volume) => self.update_volume(mount, volume),
            Update::Attempted(seq, verdict) => self.conclude_attempt(seq, verdict),
            Update::Unchecked(round, tops) => self.begin_checks(round, tops),
            Update::Mounts(mounts) => mounts.iter().for_each(|mount| self.note_mount(mount.node)),
            Update::Unlisted(..) | Update::Events(_) => {}
        }
    }

    /// Returns the last entry that asks for an ignored update. The replica is up to date when home has answered it.
    pub fn last_refresh(&self) -> Seq {
        self.refresh
    }

    /// Shows home's inode numbers and times for the files that jobs have changed. No job may be running: git would take its files for changed.
    pub fn adopt(&mut self) {
        (self.jobs_began, self.asked_directories) = (self.log.head, 0);
        self.changed_at_home.clear();
        for (id, attr) in std::mem::take(&mut self.settled) {
            self.note_device(attr.device);
            if let Some(node) = self.nodes.get_mut(&id) {
                node.edit();
                (node.attr, node.has_own_ino) = (attr, false);
                self.effects
                    .extend((node.lookups > 0).then_some(Effect::StaleAttr(id)));
                self.note_shown(id);
            }
        }
    }

    fn ask_again(&mut self, change: Change) {
        self.refresh = self.log.push(Entry::Change(change));
    }

    fn update_entry(&mut self, place: Place, found: Option<Found>) {
        let Ok(directory) = self.directory(place.dir) else {
            return;
        };
        let (former, id) = (
            directory.get(place.name.as_bytes()),
            found.as_ref().map(|found| found.node),
        );
        // Home has renamed a file that the job has removed. Changes of a file without links are not logged.
        let removed = id
            .and_then(|id| self.nodes.get(&id))
            .filter(|node| node.attr.nlink == 0);
        if self.pending_names.contains_key(&place)
            || removed.is_some_and(|node| node.is_pending(self.log.applied))
        {
            return self.ask_again(Change::RefreshName(place));
        }
        match found {
            Some(found) if found.node == NodeId::ROOT => return,
            Some(found) if self.nodes.contains_key(&found.node) => self.update_file(found),
            Some(found) => {
                self.note_device(found.attr.device);
                self.nodes
                    .insert(found.node, Node::new(found.attr, found.epoch));
            }
            None => {}
        }
        if former != Some(id) {
            self.set_entry(&place, id);
            if former.is_some() && self.node(place.dir).is_ok_and(|dir| dir.lookups > 0) {
                self.effects
                    .extend([Effect::StaleContent(place.dir), Effect::StaleName(place)]);
            }
        }
    }

    fn update_file(
        &mut self,
        Found {
            node: id,
            epoch,
            attr,
        }: Found,
    ) {
        // The kernel keeps nothing provisional, and would ignore the answer that it waits for after an invalidation.
        let (applied, is_cached) = (self.log.applied, !self.is_provisional(id));
        let Some(node) = self.nodes.get_mut(&id).filter(|node| {
            (node.epoch != epoch || node.attr.nlink == 0 && attr.nlink > 0)
                && node.attr.kind == attr.kind
                && !self.failed.contains(&id)
        }) else {
            return;
        };
        if node.directory.is_some() {
            self.changed_at_home.insert(id, attr.ctime);
        }
        if node.is_pending(applied) {
            return self.ask_again(Change::RefreshFile(id));
        }
        if let Some(edits) = &mut node.edits {
            let former = std::mem::replace(&mut edits.content, Content::of(attr.version()));
            (edits.settled, edits.mtime_at_home) = (None, None);
            let is_written = (node.attr.size, node.attr.mtime) != (attr.size, attr.mtime);
            edits.pid_file.take_if(|_| is_written);
            self.effects.extend(former.spool.map(Effect::Unspool));
        }
        self.effects.extend(
            (node.lookups > 0 && is_cached).then_some(match node.directory {
                Some(_) => Effect::StaleAttr(id),
                None => Effect::StaleContent(id),
            }),
        );
        let device = attr.device;
        (node.attr, node.epoch, node.has_own_ino) = (attr, epoch, false);
        let is_shown = node.lookups > 0;
        self.settled.remove(&id);
        self.note_device(device);
        if is_shown {
            self.note_shown(id);
        }
    }

    /// Treats a file as deleted. Whoever has it open goes on using it.
    fn lose(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id).filter(|_| id != NodeId::ROOT) else {
            self.log.push(Entry::Change(Change::Release(id)));
            return;
        };
        // Until then home may hold it open, and knows where a pending change belongs.
        node.edit().is_kept = true;
        node.attr.nlink = 0;
        self.effects
            .extend((node.lookups > 0).then_some(Effect::StaleAttr(id)));
        let mut names = Vec::new();
        if let Some(directory) = &mut node.directory {
            directory.unlisted = Unlisted::None;
            directory.complete();
            names.extend(directory.after(0).map(|(_, name, _)| name.clone()));
        }
        for name in names {
            self.set_entry(&Place { dir: id, name }, None);
        }
        self.settled.remove(&id);
        self.collect(id);
    }

    pub(super) fn acknowledge(&mut self, seq: Seq) {
        let applied = seq.clamp(self.log.applied, self.log.sent);
        self.log.applied = applied;
        while let Some((_, change)) = self
            .log
            .unconfirmed
            .pop_front_if(|(seq, _)| *seq <= applied)
        {
            self.confirm(change);
        }
        self.pending_names.retain(|_, seq| *seq > applied);
        for id in Vec::from_iter(self.orphans.iter().copied()) {
            self.collect(id);
        }
    }

    fn confirm(&mut self, change: Change) {
        if change.subject().is_some_and(|id| self.has_failed(id)) {
            let others = change.departures().into_iter().map(|(_, id)| id);
            self.failed.extend(others);
            self.failed_changes.push(change);
        } else if let Change::Times { file, mtime, .. } = change
            && let Some(node) = self.nodes.get_mut(&file.node)
        {
            node.edit().mtime_at_home = Some(mtime);
        }
    }

    fn settle(&mut self, id: NodeId, attr: Attr) {
        let applied = self.log.applied;
        if let Some(node) = self.nodes.get_mut(&id)
            && !node.is_pending(applied)
            && node.attr.kind == attr.kind
        {
            (node.edit().settled, node.edit().is_private) = (Some(attr.version()), attr.is_private);
            // Home has the content of an unfinished file, but not its times.
            self.settled
                .extend((!self.unfinished.contains(&id)).then_some((id, attr)));
        }
    }

    fn divert(&mut self, id: NodeId, lacks_base: bool) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.edit().content.resend(lacks_base);
            node.attr.nlink = 1;
            // The file is known, so neither call fails.
            let _ = self.log_data(id).and(self.log_times(id));
        }
        self.ask_again(Change::Resent(id));
    }
}
