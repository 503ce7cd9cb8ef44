//! Tells the watchers in a job what processes at home have done. inotify does not say who has caused an event. So the
//! differences that the mirror finds decide whether there is one, and inotify's masks only decide which.

use foldhash::HashMap;
use node::watches::Events;
use replica::event::{Action, Event, Subject};
use replica::{Kind, NodeId, Place, Update};

use crate::deputy::mirror::Mirror;

/// Most events in one update.
const EVENTS_MAX: usize = 512;

/// A difference between home's files and what the replica has been told.
#[derive(Clone)]
enum Finding {
    Name {
        place: Place,
        former: Option<Subject>,
        present: Option<Subject>,
    },
    /// A file's stamp has changed. The action is what the stamp suggests.
    Stamp(NodeId, Action),
    Closed(NodeId),
}

/// What has been found since the last updates.
#[derive(Default)]
pub(crate) struct Findings {
    all: Vec<Option<Finding>>,
    /// What inotify has reported of each name.
    pub(super) masks: HashMap<Place, Events>,
}

struct Narration<'a> {
    mirror: &'a Mirror,
    findings: Findings,
    /// The names that files have lost, and the indices of the findings by which they have got one.
    departures: HashMap<NodeId, Place>,
    arrivals: HashMap<NodeId, usize>,
    events: Vec<Event>,
}

impl Narration<'_> {
    fn add(&mut self, file: Subject, place: &Place, action: Action) {
        let place = place.clone();
        self.events.push(Event {
            file,
            place,
            action,
        });
    }

    fn mask(&self, place: &Place) -> Events {
        self.findings
            .masks
            .get(place)
            .copied()
            .unwrap_or(Events::empty())
    }

    /// Adds the events of the finding with this `index`. A file leaves its name before another file takes it.
    fn tell(&mut self, index: usize) {
        let (mut chain, mut next) = (Vec::new(), Some(index));
        while let Some(finding) = next.and_then(|index| self.findings.all[index].take()) {
            next = match &finding {
                Finding::Name {
                    former: Some((id, _)),
                    ..
                } => self.arrivals.get(id).copied(),
                _ => None,
            };
            chain.push(finding);
        }
        for finding in chain.into_iter().rev() {
            match finding {
                Finding::Name {
                    place,
                    former,
                    present,
                } => self.tell_name(&place, former, present),
                Finding::Stamp(id, action) => self.tell_stamp(id, action),
                Finding::Closed(id) => {
                    _ = self
                        .named(id)
                        .map(|(file, place)| self.add(file, &place, Action::Closed))
                }
            }
        }
    }

    fn named(&self, id: NodeId) -> Option<(Subject, Place)> {
        self.mirror.subject(id).zip(self.mirror.place(id).ok())
    }

    fn tell_name(&mut self, place: &Place, former: Option<Subject>, present: Option<Subject>) {
        let mask = self.mask(place);
        let from = present.and_then(|(id, _)| self.departures.get(&id).cloned());
        let is_moved = present.is_some() && (from.is_some() || mask.contains(Events::IN_MOVED_TO));
        let mut former = former.filter(|(id, _)| !self.arrivals.contains_key(id));
        let was_freed = mask.intersects(Events::IN_MOVED_FROM | Events::IN_DELETE);
        match former.take_if(|_| was_freed || !is_moved) {
            Some(file) if was_freed && !mask.contains(Events::IN_DELETE) => {
                self.add(file, place, Action::MovedOut)
            }
            Some(file) => self.tell_removal(file, place),
            None => {}
        }
        match present {
            Some(file) if is_moved => self.add(
                file,
                place,
                Action::MovedIn {
                    from,
                    replaced: former,
                },
            ),
            Some(file @ (id, kind)) => {
                self.add(file, place, Action::Created);
                if kind == Kind::File && self.mirror.known(id).is_ok_and(|it| it.stamp.size > 0) {
                    self.add(file, place, Action::Written);
                }
                if kind == Kind::File && mask.is_empty() {
                    self.add(file, place, Action::Closed);
                }
            }
            None => {}
        }
    }

    /// Adds the removal of a file, behind those of all that is still recorded below it.
    fn tell_removal(&mut self, file: Subject, place: &Place) {
        let (mut all, mut done) = (vec![(file, place.clone())], 0);
        while let Some(&((dir, _), _)) = all.get(done) {
            let is_gone = self.mirror.place(dir).is_err() || done > 0;
            let listing = self.mirror.listing(dir).ok().filter(|_| is_gone);
            for (name, id) in listing.iter().flat_map(|listing| &listing.entries) {
                let file = id
                    .filter(|id| !self.arrivals.contains_key(id))
                    .and_then(|id| self.mirror.subject(id));
                all.extend(file.map(|file| {
                    (
                        file,
                        Place {
                            dir,
                            name: name.clone(),
                        },
                    )
                }));
            }
            done += 1;
        }
        all.iter()
            .rev()
            .for_each(|(file, place)| self.add(*file, place, Action::Removed));
    }

    fn tell_stamp(&mut self, id: NodeId, action: Action) {
        let Some((file, place)) = self.named(id) else {
            return;
        };
        let mask = self.mask(&place);
        let reported = [
            (Events::IN_MODIFY, Action::Written),
            (Events::IN_ATTRIB, Action::Touched),
        ];
        let mut actions = Vec::from_iter(
            reported
                .into_iter()
                .filter_map(|(flag, it)| mask.contains(flag).then_some(it)),
        );
        // A rename changes the ctime, too.
        if actions.is_empty() && (action == Action::Written || !self.arrivals.contains_key(&id)) {
            let is_closed = action == Action::Written && mask.is_empty();
            actions.extend(
                [action]
                    .into_iter()
                    .chain(is_closed.then_some(Action::Closed)),
            );
        }
        actions
            .into_iter()
            .for_each(|action| self.add(file, &place, action));
    }
}

impl Mirror {
    fn subject(&self, id: NodeId) -> Option<Subject> {
        Some((id, self.known(id).ok()?.identity.kind))
    }

    /// Records that a name has led to another file, or to none.
    pub(super) fn find_name(&mut self, place: &Place, ids: [Option<NodeId>; 2]) {
        let ([former, present], place) = (ids.map(|id| self.subject(id?)), place.clone());
        self.findings.all.push(Some(Finding::Name {
            place,
            former,
            present,
        }));
    }

    /// Records that the stamp of a file has changed as by this `action`.
    pub(super) fn find_stamp(&mut self, id: NodeId, action: Action) {
        self.findings.all.push(Some(Finding::Stamp(id, action)));
    }

    pub(super) fn find_closed(&mut self, id: NodeId) {
        self.findings.all.push(Some(Finding::Closed(id)));
    }

    /// Returns the events of all findings. Call it before the records of removed files are dropped.
    pub(crate) fn narrate(&mut self) -> Vec<Update> {
        let findings = std::mem::take(&mut self.findings);
        let (mut departures, mut arrivals) = (HashMap::default(), HashMap::default());
        for (index, finding) in findings.all.iter().enumerate() {
            if let Some(Finding::Name {
                place,
                former,
                present,
            }) = finding
            {
                departures.extend(former.map(|(id, _)| (id, place.clone())));
                arrivals.extend(present.map(|(id, _)| (id, index)));
            }
        }
        let mut story = Narration {
            mirror: self,
            findings,
            departures,
            arrivals,
            events: Vec::new(),
        };
        (0..story.findings.all.len()).for_each(|index| story.tell(index));
        story
            .events
            .chunks(EVENTS_MAX)
            .map(|events| Update::Events(events.to_vec()))
            .collect()
    }
}
