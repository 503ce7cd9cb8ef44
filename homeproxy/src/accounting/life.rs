//! Where each living process is, how it came there, and what it does. Pure, and always kept: placement and `mosps` ask.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use node::api::job::{HOME_NODE, STAYS_MAX};

use crate::accounting::fact::{Entry, Fact, Program};
use crate::accounting::timeline::Span;

/// The living processes of a job, by pid.
#[derive(Default)]
pub(super) struct Lives(HashMap<i32, Life>);

pub(super) struct Life {
    pub(super) stay: Stay,
    /// Nodes on which the process ran before, and how long; oldest first.
    pub(super) earlier: VecDeque<(u32, Duration)>,
    activity: Activity,
    /// Start of the activity.
    from_us: u64,
}

/// How a process came to its present node.
#[derive(Debug, Clone)]
pub(crate) struct Stay {
    /// The node.
    pub(crate) node: u32,
    /// When the process began, or arrived there.
    pub(crate) since: Instant,
    /// Number of earlier moves.
    pub(crate) moves: u32,
    /// The latest of them: from which node, to which, and when.
    pub(crate) last_move: Option<(u32, u32, Instant)>,
    /// Reason why the latest attempt to move it failed.
    pub(crate) refused: Option<reasons::Reason>,
}

/// What a process does.
#[derive(Clone, Default)]
pub(super) struct Activity {
    /// `None`: still mosexec.
    pub(super) program: Option<Arc<Program>>,
    pub(super) phase: Phase,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// From an execve until the program runs on a host.
    Starts,
    /// The process migrates from this node. It may have been told to stop before its last activity began.
    Moves { from: u32, stopped_us: u64 },
    #[default]
    Runs,
}

impl Lives {
    pub(super) fn get(&self, pid: i32) -> Option<&Life> {
        self.0.get(&pid)
    }

    pub(super) fn pids(&self) -> Vec<i32> {
        self.0.keys().copied().collect()
    }

    /// Returns the present activities, as if they ended at `now_us`.
    pub(super) fn activities(&self, now_us: u64) -> impl Iterator<Item = Span<Activity>> {
        self.0
            .iter()
            .map(move |(pid, life)| life.span(*pid, now_us))
    }

    /// Applies an event, and hands it to `consume` with the activity that it has ended.
    pub(super) fn apply(&mut self, mut entry: Entry<'_>, mut consume: impl FnMut(&Entry<'_>)) {
        entry.closed = self.advance(&entry);
        consume(&entry);
        // No host reports that a process runs at home.
        if let Fact::CameHome { .. } = entry.event {
            entry.event = Fact::Running;
            self.apply(entry, consume);
        }
    }

    fn advance(&mut self, entry: &Entry<'_>) -> Option<Span<Activity>> {
        let (pid, now, now_us) = (entry.pid, entry.now, entry.now_us());
        match entry.event {
            Fact::Born { parent, node } => {
                let program = parent.and_then(|pid| self.get(pid)?.activity.program.clone());
                let life = Life::new(entry, node, program, Phase::Runs);
                Some(self.0.insert(pid, life)?.span(pid, now_us))
            }
            Fact::Placed { node, .. } => self.execute(entry, node, Phase::Starts),
            Fact::Stays { .. } => self.execute(entry, HOME_NODE, Phase::Runs),
            Fact::Departs { node, since, .. } => self.migrate(entry, node, since),
            Fact::CameHome { since, .. } => self.migrate(entry, HOME_NODE, since.unwrap_or(now)),
            Fact::Refused { reason } => {
                self.0.get_mut(&pid)?.stay.refused = Some(reason.clone());
                None
            }
            Fact::Running => {
                let life = self.0.get_mut(&pid)?;
                (life.activity.phase != Phase::Runs).then(|| life.enter(pid, Phase::Runs, now_us))
            }
            Fact::Released | Fact::Ended { .. } => Some(self.0.remove(&pid)?.span(pid, now_us)),
            _ => None,
        }
    }

    fn execute(&mut self, entry: &Entry<'_>, node: u32, phase: Phase) -> Option<Span<Activity>> {
        let (pid, program) = (entry.pid, entry.program.clone());
        let Some(life) = self.0.get_mut(&pid) else {
            self.0.insert(pid, Life::new(entry, node, program, phase));
            return None;
        };
        let closed = life.enter(pid, phase, entry.now_us());
        life.activity.program = program;
        // What was true of the program before may not be of this one.
        life.stay.refused = None;
        if life.stay.node != node {
            life.arrive(node, entry.now);
        }
        Some(closed)
    }

    fn migrate(&mut self, entry: &Entry<'_>, node: u32, since: Instant) -> Option<Span<Activity>> {
        let life = self.0.get_mut(&entry.pid)?;
        let (from, stopped_us) = (life.stay.node, entry.us_of(since));
        let closed = life.enter(entry.pid, Phase::Moves { from, stopped_us }, stopped_us);
        // To its user the near host is home.
        if node != HOME_NODE || from != HOME_NODE {
            life.stay.moves = life.stay.moves.saturating_add(1);
            life.stay.last_move = Some((from, node, entry.now));
        }
        life.arrive(node, entry.now);
        Some(closed)
    }
}

impl Life {
    fn new(entry: &Entry<'_>, node: u32, program: Option<Arc<Program>>, phase: Phase) -> Life {
        Life {
            stay: Stay {
                node,
                since: entry.now,
                moves: 0,
                last_move: None,
                refused: None,
            },
            earlier: VecDeque::new(),
            activity: Activity { program, phase },
            from_us: entry.now_us(),
        }
    }

    /// Returns the present activity as if it ended at `to_us`, but never before its start.
    fn span(&self, pid: i32, to_us: u64) -> Span<Activity> {
        Span {
            node: self.stay.node,
            id: pid,
            from_us: self.from_us,
            to_us: to_us.max(self.from_us),
            what: self.activity.clone(),
        }
    }

    /// Begins another phase at `at_us`, and returns the activity until then.
    fn enter(&mut self, pid: i32, phase: Phase, at_us: u64) -> Span<Activity> {
        let closed = self.span(pid, at_us);
        (self.activity.phase, self.from_us) = (phase, closed.to_us);
        closed
    }

    fn arrive(&mut self, node: u32, now: Instant) {
        if self.earlier.len() >= STAYS_MAX {
            self.earlier.pop_front();
        }
        let stay = &mut self.stay;
        self.earlier.push_back((stay.node, now - stay.since));
        (stay.node, stay.since, stay.refused) = (node, now, None);
    }
}

/// A stream of events for the tests of consumers.
#[cfg(test)]
pub(super) mod replay {
    use std::sync::LazyLock;

    use super::*;

    /// Returns the time `us` after the start of the job.
    pub(crate) fn at(us: u64) -> Instant {
        static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
        *STARTED + Duration::from_micros(us)
    }

    pub(crate) fn born(parent: Option<i32>, node: u32) -> Fact<'static> {
        Fact::Born { parent, node }
    }

    pub(crate) fn placed(node: u32) -> Fact<'static> {
        let page_bytes = 0;
        Fact::Placed { node, page_bytes }
    }

    pub(crate) fn ended(status: i32) -> Fact<'static> {
        let is_last = false;
        Fact::Ended { status, is_last }
    }

    /// Feeds events, each with its time and pid, to `consume`. Every program is `cat "file"`.
    pub(in crate::accounting) fn replay<'a>(
        events: impl IntoIterator<Item = (u64, i32, Fact<'a>)>,
        mut consume: impl FnMut(&Entry<'_>),
    ) -> Lives {
        let mut lives = Lives::default();
        let cat = Arc::new(Program {
            comm: "cat".into(),
            command: vec!["cat".into(), "\"file\"".into()],
        });
        for (us, pid, event) in events {
            let entry = Entry {
                pid,
                event,
                started: at(0),
                now: at(us),
                program: Some(Arc::clone(&cat)),
                closed: None,
            };
            lives.apply(entry, &mut consume);
        }
        lives
    }
}

#[cfg(test)]
mod tests {
    use super::replay::{at, born, placed, replay};
    use super::*;

    #[test]
    fn starts_and_the_near_host_are_no_moves_and_the_history_is_bounded() {
        let departs = |node| Fact::Departs {
            node,
            page_bytes: 0,
            since: at(0),
        };
        let start = [born(None, HOME_NODE), departs(HOME_NODE), placed(2)];
        let events = start.into_iter().chain([departs(3); STAYS_MAX]);
        let lives = replay(events.map(|event| (0, 10, event)), |_| ());
        let seen = lives
            .get(10)
            .map(|life| (life.stay.moves as usize, life.earlier.len()));
        assert_eq!(seen, Some((STAYS_MAX, STAYS_MAX)));
    }
}
