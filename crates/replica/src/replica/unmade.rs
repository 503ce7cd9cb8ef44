//! Makes a [`Salvage`] of the log and the tree.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;

use foldhash::HashMap;

use super::Replica;
use crate::attr::{Kind, Time};
use crate::content::{Extent, SpoolId};
use crate::log::{Entry, Step};
use crate::messages::Change;
use crate::name::{NodeId, Place};
use crate::node::{Creation, Node};
use crate::salvage::{Departure, IN_TRANSIT, Marks, Origin, Outcome, Salvage};

/// Most directories that are looked at for the possible paths of one file. Each rename of a directory above it adds some.
const STEPS_MAX: usize = 4096;

/// The changes that a [`Salvage`] is to have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unmade {
    /// Those that home could not make, and is about to withdraw.
    Failed,
    /// Also those that it has not confirmed.
    Unconfirmed,
    /// The same while the jobs go on. A later salvage recognises the files of this one at home.
    Interim,
}

/// What those changes say about one file.
#[derive(Default)]
struct Touched {
    mtimes: Vec<Time>,
    has_new_attributes: bool,
    /// The names that it has lost, and those that it has.
    former: Vec<Place>,
    names: Vec<Place>,
}

struct Survey<'a> {
    replica: &'a Replica,
    files: HashMap<NodeId, Touched>,
}

impl Replica {
    /// Returns the changes that are `unmade`. The `incomplete` files are dated back in them.
    pub fn salvage(&mut self, unmade: Unmade, incomplete: &[NodeId]) -> Salvage {
        let incomplete = BTreeSet::from_iter(incomplete);
        let is_withdrawn = |id| self.has_failed(id) && !self.retained.contains(&id);
        let survey = Survey::of(self, |id| unmade != Unmade::Failed || is_withdrawn(id));
        let files = survey.files.iter();
        let files = files.filter_map(|(id, file)| Some((*id, self.nodes.get(id)?, file)));
        let mut salvage = Salvage::default();
        for (id, node, file) in files {
            let mut outcome = survey.outcome(id, node, file);
            if let Some((outcome, _)) = outcome.as_mut().filter(|_| incomplete.contains(&id)) {
                outcome.mtime = Time::DATED_BACK;
            }
            let departure = survey.departure(node, file, outcome.is_some());
            match self.is_cleaned_up(node, file) {
                true => salvage.cleanup.extend(departure),
                false => salvage.departures.extend(departure),
            }
            salvage.outcomes.extend(outcome);
        }
        salvage.outcomes.sort_by_cached_key(|(outcome, _)| {
            (
                outcome.marks.kind != Kind::Directory,
                PathBuf::from(&outcome.paths[0]),
            )
        });
        if unmade == Unmade::Interim {
            self.note_saved();
        }
        salvage
    }

    /// Returns the files of a salvage of all unconfirmed changes.
    pub(super) fn salvaged(&self) -> foldhash::HashSet<NodeId> {
        Survey::of(self, |_| true).files.into_keys().collect()
    }

    fn note_saved(&mut self) {
        for node in self.nodes.values_mut() {
            let mtime = node.attr.mtime;
            let saved = node.edits.as_mut().map(|edits| &mut edits.mtimes_saved);
            saved
                .filter(|saved| !saved.contains(&mtime))
                .into_iter()
                .for_each(|saved| saved.push(mtime));
        }
    }

    /// Whether a present job has written a file, and has removed it after the hangup.
    fn is_cleaned_up(&self, node: &Node, file: &Touched) -> bool {
        let is_free = |place: &Place| self.find(place.dir, place.name.as_bytes()) == Ok(None);
        let is_written = node
            .edits
            .as_ref()
            .is_some_and(|edits| edits.written > self.jobs_began);
        (node.attr.nlink == 0 && (is_written || node.has_own_ino && node.attr.kind == Kind::File))
            && self.hung_up.is_some_and(|head| node.changed > head)
            && file.former.iter().all(is_free)
    }

    fn unconfirmed_changes(&self) -> impl Iterator<Item = &Change> {
        let sent = self.log.unconfirmed.iter().map(|(_, change)| change);
        let begun = self.log.steps.iter().filter_map(|step| match step {
            Step::Change(change) => Some(change),
            Step::Write { .. } | Step::Restore { .. } => None,
        });
        let waiting = self.log.entries.values().filter_map(|entry| match entry {
            Entry::Change(change) => Some(change),
            _ => None,
        });
        (self.failed_changes.iter().chain(sent).chain(begun)).chain(waiting)
    }
}

impl<'a> Survey<'a> {
    fn of(replica: &'a Replica, is_wanted: impl Fn(NodeId) -> bool) -> Survey<'a> {
        let pending = replica.nodes.iter();
        let pending = pending.filter(|(_, node)| node.is_pending(replica.log.applied));
        let ids = (pending.map(|(id, _)| id).chain(&replica.unfinished)).chain(&replica.failed);
        let ids = ids.copied().filter(|id| is_wanted(*id));
        let mut files = HashMap::from_iter(ids.map(|id| (id, Touched::default())));
        for change in replica.unconfirmed_changes() {
            let Some(id) = change.subject().filter(|id| is_wanted(*id)) else {
                continue;
            };
            let file = files.entry(id).or_default();
            match change {
                Change::Times { mtime, .. } => file.mtimes.push(*mtime),
                Change::Create { .. } | Change::Mode { .. } | Change::Xattr { .. } => {
                    file.has_new_attributes = true
                }
                _ => {}
            }
            for (place, id) in change.departures() {
                files.entry(id).or_default().former.push(place.clone());
            }
        }
        for (dir, node) in &replica.nodes {
            for (_, name, id) in node.directory.iter().flat_map(|listing| listing.after(0)) {
                if let Some(file) = files.get_mut(&id) {
                    let (dir, name) = (*dir, name.clone());
                    file.names.push(Place { dir, name });
                }
            }
        }
        Survey { replica, files }
    }

    /// Whether home may have a file.
    fn is_sent(&self, node: &Node) -> bool {
        match node.edits.as_ref().map(|edits| edits.creation) {
            // Home could not make it.
            Some(Creation::Logged(seq)) if seq <= self.replica.log.applied => {
                node.ino_at_home().is_some()
            }
            Some(Creation::Logged(seq)) => !self.replica.log.entries.contains_key(&seq),
            creation => creation != Some(Creation::Unlogged),
        }
    }

    fn former(&self, id: NodeId) -> &[Place] {
        self.files.get(&id).map_or(&[], |file| &file.former)
    }

    /// Whether a directory can be told from others at home.
    fn is_known(&self, dir: NodeId) -> bool {
        self.replica
            .nodes
            .get(&dir)
            .and_then(Node::ino_at_home)
            .is_some()
    }

    /// Returns all paths that these `places` may have at home.
    fn paths_at_home<'p>(&self, places: impl Iterator<Item = &'p Place>) -> BTreeSet<OsString> {
        let below = |place: &Place| (place.dir, PathBuf::from(place.name.as_os_str()));
        let (mut open, mut paths) = (Vec::from_iter(places.map(below)), BTreeSet::new());
        for _ in 0..STEPS_MAX + open.len() {
            let Some((dir, rest)) = open.pop() else { break };
            if dir == NodeId::ROOT {
                paths.insert(rest.into());
            } else if let Some(node) = self.replica.nodes.get(&dir).filter(|it| self.is_sent(it)) {
                let places = BTreeSet::from_iter(self.former(dir).iter().chain(&node.place));
                let above = places.into_iter().map(below);
                open.extend(above.map(|(dir, name)| (dir, name.join(&rest))));
            }
        }
        paths
    }

    /// Returns the directories above a name, the nearest first.
    fn above(&self, place: &Place) -> Vec<NodeId> {
        let further = self
            .replica
            .places_upwards(place.dir)
            .map(|place| place.dir);
        [place.dir].into_iter().chain(further).collect()
    }

    /// Whether a file is not carried to this name by renaming the directories that home has.
    fn is_adrift(&self, place: &Place) -> bool {
        let mut unknown = self.above(place);
        let known = unknown.iter().position(|dir| self.is_known(*dir));
        unknown.truncate(known.unwrap_or(0));
        unknown.iter().any(|dir| !self.former(*dir).is_empty())
    }

    /// Returns the nearest directory above a name that has the same path at home.
    fn shelter(&self, place: &Place) -> OsString {
        let is_still = |dir: &NodeId| self.is_known(*dir) && self.former(*dir).is_empty();
        let last = self
            .above(place)
            .into_iter()
            .rev()
            .take_while(is_still)
            .last();
        let place = last.and_then(|dir| self.replica.place(dir));
        place.map_or_else(OsString::new, |place| self.replica.path_at(place).into())
    }

    /// A file whose creation is not confirmed is removed and made again: the host has all of it.
    fn departure(&self, node: &Node, file: &Touched, lives_on: bool) -> Option<Departure> {
        let is_moved = !file.former.is_empty() || file.names.iter().any(|it| self.is_adrift(it));
        let is_needed = lives_on && node.ino_at_home().is_some();
        let name = file.names.first().or(node.place.as_ref());
        (is_moved && self.is_sent(node)).then(|| Departure {
            paths: Vec::from_iter(self.paths_at_home(file.former.iter().chain(&file.names))),
            shelter: name.filter(|_| is_needed).map(|name| self.shelter(name)),
            marks: marks(node, file),
        })
    }

    fn outcome(
        &self,
        id: NodeId,
        node: &Node,
        file: &Touched,
    ) -> Option<(Outcome, Option<SpoolId>)> {
        let attr = Some(&node.attr).filter(|attr| attr.nlink > 0 && attr.kind != Kind::Socket)?;
        // Home has removed its directory, or has given its name to another file.
        let last = node.place.iter();
        let last = last.filter(|last| node.names == 0 && !file.former.contains(last));
        let paths = file.names.iter().chain(last);
        let mut paths = BTreeSet::from_iter(paths.map(|place| self.replica.path_at(place)));
        if paths.is_empty() {
            let is_written = node.edits.as_ref().is_some_and(|edits| edits.written > 0);
            let place = node
                .place
                .as_ref()
                .filter(|_| is_written || file.has_new_attributes)?;
            let name = format!("{IN_TRANSIT}{}", node.ino_at_home()?);
            paths.insert(PathBuf::from(self.shelter(place)).join(name));
        }
        let extents = self.replica.read(id, 0..attr.size).ok();
        let extents = extents.filter(|_| attr.kind == Kind::File);
        let parts = extents.into_iter().flatten().map(|extent| match extent {
            Extent::Home(_, range) => (Origin::Home, range),
            Extent::Spool(_, range) => (Origin::Job, range),
            Extent::Hole(range) => (Origin::Hole, range),
        });
        let outcome = Outcome {
            paths: paths.into_iter().map(OsString::from).collect(),
            mode: attr.mode,
            size: attr.size,
            mtime: attr.mtime,
            xattrs: attr.xattrs.clone(),
            has_new_attributes: file.has_new_attributes,
            parts: parts.collect(),
            marks: marks(node, file),
        };
        Some((
            outcome,
            node.edits.as_ref().and_then(|edits| edits.content.spool),
        ))
    }
}

fn marks(node: &Node, file: &Touched) -> Marks {
    let confirmed = match &node.edits {
        Some(edits) => [
            edits.content.base().map(|base| base.mtime),
            edits.mtime_at_home,
        ],
        None => [Some(node.attr.mtime), None],
    };
    let mtimes = confirmed
        .into_iter()
        .flatten()
        .chain(file.mtimes.iter().copied())
        .chain(
            node.edits
                .iter()
                .flat_map(|edits| edits.mtimes_saved.iter().copied()),
        );
    Marks {
        kind: node.attr.kind,
        target: node.attr.target.clone(),
        ino: node.ino_at_home().map(|ino| ino as u32),
        mtimes: Vec::from_iter(BTreeSet::from_iter(mtimes)),
    }
}
