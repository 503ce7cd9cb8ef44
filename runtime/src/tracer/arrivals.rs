//! Processes that arrive and do not run yet. `docs/design/life-cycle.md` has the diagram.
//!
//! An image passes the phases in their order, and skips those in which it has nothing to wait for.

use std::collections::HashSet;
use std::mem::discriminant;
use std::sync::Arc;

use image::Image;
use image::restore::precopy_target::Prepared;
use image::schema::PageRun;
use paging::precopy::Incoming;

use crate::arrival::Arrival;
use crate::host_tid::HostTid;

/// What an arriving process waits for.
enum Phase {
    /// Its image, while pre-copied pages arrive. This lasts beside the later phases, until the body is made.
    Precopy(PrecopyTarget),
    /// The end of its old body, which has this pid on this node.
    Replacing(HostTid, Box<Arrival>),
    /// The signals that home has sent before the image.
    AwaitingSignals(Box<Arrival>),
    /// The other processes with the same memory.
    Gathering(Box<Arrival>),
}

/// A body that receives pre-copied pages.
pub(super) struct PrecopyTarget {
    pub(super) departure: u64,
    pub(super) body: Prepared,
    pub(super) received: Arc<Incoming>,
}

/// Processes whose wait is over.
pub(super) enum Admission {
    /// Their bodies are to be made, and start together.
    Complete(Vec<Arrival>),
    /// They return to home: another process with the same memory does not arrive.
    Withdrawn(Vec<Arrival>),
}

/// All arriving processes.
#[derive(Default)]
pub(super) struct Arrivals {
    /// With the pid at home, in the order in which they have entered their phases.
    waiting: Vec<(i32, Phase)>,
    /// Number of the last signal that home has sent to any process.
    last_signal: u64,
    /// Departures from which not all processes arrive. Their images may still be in transit.
    withdrawn: HashSet<u64>,
}

impl Arrivals {
    /// The only place where a phase begins. A later image takes the place of an earlier one, except in a group.
    fn enter(&mut self, pid: i32, phase: Phase) {
        if !matches!(phase, Phase::Gathering(_)) {
            self.take(|of, old| of == pid && discriminant(old) == discriminant(&phase));
        }
        self.waiting.push((pid, phase));
    }

    /// The only place where phases end.
    fn take(&mut self, is_over: impl Fn(i32, &Phase) -> bool) -> Vec<Phase> {
        let over = self.waiting.extract_if(.., |(pid, of)| is_over(*pid, of));
        over.map(|(_, phase)| phase).collect()
    }

    /// As [`take`](Self::take), and returns the images.
    fn take_images(&mut self, is_over: impl Fn(&Phase) -> bool) -> Vec<Arrival> {
        let over = self.take(|_, phase| is_over(phase)).into_iter();
        over.filter_map(Phase::end).collect()
    }

    /// Keeps a body for the image of process `pid`.
    pub(super) fn begin_precopy(&mut self, pid: i32, target: PrecopyTarget) {
        self.enter(pid, Phase::Precopy(target));
    }

    /// Returns the bodies that wait for their images, with their pids at home.
    pub(super) fn precopy_targets(&self) -> impl Iterator<Item = (i32, &PrecopyTarget)> {
        self.waiting.iter().filter_map(|(pid, phase)| match phase {
            Phase::Precopy(target) => Some((*pid, target)),
            _ => None,
        })
    }

    /// Discards the waiting body of this departure, unless it runs by now.
    pub(super) fn cancel_precopy(&mut self, pid: i32, departure: u64) {
        if let Some((target, _)) = self.end_precopy(pid, |of| of.departure == departure) {
            target.body.discard();
        }
    }

    /// Takes the waiting body for `image`, and the pages that have arrived. A body for another
    /// image of the same process is discarded.
    pub(super) fn take_precopied(&mut self, image: &Image) -> Option<(Prepared, Vec<PageRun>)> {
        let (target, pages) = self.end_precopy(image.pid, |_| true)?;
        if target.departure != image.departure {
            target.body.discard();
            return None;
        }
        Some((target.body, pages))
    }

    fn end_precopy(
        &mut self,
        pid: i32,
        is_meant: impl Fn(&PrecopyTarget) -> bool,
    ) -> Option<(PrecopyTarget, Vec<PageRun>)> {
        let is_over = |of, phase: &Phase| {
            of == pid && matches!(phase, Phase::Precopy(target) if is_meant(target))
        };
        let Phase::Precopy(target) = self.take(is_over).pop()? else {
            return None;
        };
        let pages = target.received.close();
        Some((target, pages))
    }

    /// Keeps an image until the body `old` of its process has ended.
    pub(super) fn replace(&mut self, old: HostTid, arrival: Box<Arrival>) {
        self.enter(arrival.image.pid, Phase::Replacing(old, arrival));
    }

    /// Returns the image that waits for the end of body `outer`.
    pub(super) fn successor(&mut self, outer: HostTid) -> Option<&mut Image> {
        self.waiting.iter_mut().find_map(|(_, phase)| match phase {
            Phase::Replacing(old, arrival) if *old == outer => Some(&mut arrival.image),
            _ => None,
        })
    }

    /// Thread `outer` has ended and is reaped: ends the phase that depends on it. Returns the image that replaces it.
    pub(super) fn ended(&mut self, outer: HostTid) -> Option<Arrival> {
        let depends = |phase: &Phase| match phase {
            Phase::Precopy(target) => target.body.pid == outer.raw(),
            Phase::Replacing(old, _) => *old == outer,
            Phase::AwaitingSignals(_) | Phase::Gathering(_) => false,
        };
        self.take_images(depends).pop()
    }

    /// Accepts the image of a process that has no body here. `None`: it waits.
    pub(super) fn admit(&mut self, arrival: Arrival) -> Option<Admission> {
        let Image { pid, departure, .. } = arrival.image;
        let count = arrival.image.group.len();
        if arrival.header.last_signal > self.last_signal {
            self.enter(pid, Phase::AwaitingSignals(Box::new(arrival)));
            return None;
        }
        if departure != 0 && self.withdrawn.contains(&departure) {
            return Some(Admission::Withdrawn(vec![arrival]));
        }
        if count == 0 {
            return Some(Admission::Complete(vec![arrival]));
        }
        self.enter(pid, Phase::Gathering(Box::new(arrival)));
        let here = self.waiting.iter().filter(|(_, of)| of.gathers(departure));
        (here.count() == count)
            .then(|| Admission::Complete(self.take_images(|of| of.gathers(departure))))
    }

    /// Records that home has sent the signal with this number.
    pub(super) fn signal_sent(&mut self, seq: u64) -> Vec<Admission> {
        let last = self.last_signal.max(seq);
        self.last_signal = last;
        let ready = self.take_images(
            |of| matches!(of, Phase::AwaitingSignals(of) if of.header.last_signal <= last),
        );
        ready.into_iter().filter_map(|of| self.admit(of)).collect()
    }

    /// Records that not all processes of this departure will arrive.
    pub(super) fn withdraw(&mut self, departure: u64) -> Admission {
        self.withdrawn.insert(departure);
        Admission::Withdrawn(self.take_images(|of| of.gathers(departure)))
    }
}

impl Phase {
    fn gathers(&self, departure: u64) -> bool {
        matches!(self, Phase::Gathering(arrival) if arrival.image.departure == departure)
    }

    /// Returns the image, or closes the transfer of a pre-copy.
    fn end(self) -> Option<Arrival> {
        match self {
            Phase::Precopy(target) => {
                target.received.close();
                None
            }
            Phase::Replacing(_, arrival)
            | Phase::AwaitingSignals(arrival)
            | Phase::Gathering(arrival) => Some(*arrival),
        }
    }
}
