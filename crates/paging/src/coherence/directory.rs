//! Home's directory of one paged object: which hosts have which pages, and who waits for them.
//!
//! Claims on the same page are served in the order of their arrival. A claim is granted when no other
//! host has a page in a way that conflicts with it. So each page has one writer or many readers, and
//! memory is as consistent as on one machine.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use protocol::messages::coherence::{Access, Pages};
use rangemap::RangeSet;

use super::holdings::Holdings;
use super::{ALL_PAGES, common};

/// Time that home does not see of each fault and each futex call: the way to home and back.
pub const TRIP: Duration = Duration::from_micros(100);

/// Who claims pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claimant {
    /// The host with this number.
    Host(u64),
    /// Home itself, with a ticket: it has the pages until [`Directory::finish`].
    Home(u64),
}

/// A wait counts as contention up to this multiple of the shortest one. The rest is put down to a busy home.
const WAIT_FACTOR_MAX: u32 = 8;

/// A message that home has to send to a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The host is to give pages back.
    Revoke {
        /// The pages.
        pages: Pages,
        /// Whether it may continue to read them.
        keeps: bool,
    },
    /// The host has pages from now on.
    Grant {
        /// The pages.
        pages: Pages,
        /// What it may do with them.
        access: Access,
        /// Whether it has their contents already.
        is_upgrade: bool,
    },
}

#[derive(Debug)]
struct Claim {
    by: Claimant,
    pages: Pages,
    access: Access,
    since: Instant,
    stage: Stage,
    /// Its first page had left a host a moment before.
    is_contended: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Queued,
    Revoking,
    Granted,
}

/// The directory of one object.
#[derive(Debug, Default)]
pub struct Directory {
    hosts: BTreeMap<u64, Holdings>,
    claims: Vec<Claim>,
    /// Pages that were given back since the last [`take_contention`](Self::take_contention).
    moved: RangeSet<u64>,
    contention: Duration,
    /// The shortest time that it has taken to get such pages from a host.
    shortest_wait: Option<Duration>,
}

impl Directory {
    /// Queues a claim. A host may get fewer pages than it claims.
    pub fn claim(&mut self, by: Claimant, pages: Pages, access: Access, now: Instant) {
        let is_contended = self.moved.contains(&pages.start);
        self.claims.push(Claim {
            by,
            pages,
            access,
            since: now,
            stage: Stage::Queued,
            is_contended,
        });
    }

    /// Number of claims that wait, or that home has not finished.
    pub fn claims(&self) -> usize {
        self.claims.len()
    }

    /// Whether home has a claim with this ticket.
    pub fn has(&self, ticket: u64) -> bool {
        self.claims
            .iter()
            .any(|claim| claim.by == Claimant::Home(ticket))
    }

    /// Whether home still waits for the pages of this ticket.
    pub fn is_awaited(&self, ticket: u64) -> bool {
        let mut claims = self.claims.iter();
        claims.any(|claim| claim.by == Claimant::Home(ticket) && claim.stage != Stage::Granted)
    }

    /// Home does not need the pages of this ticket any more.
    pub fn finish(&mut self, ticket: u64) {
        self.claims
            .retain(|claim| claim.by != Claimant::Home(ticket));
    }

    /// Records that `host` has given `pages` back. Returns the access that it had; `None`: it did not
    /// have all of them alike, and nothing changes.
    pub fn give(&mut self, host: u64, pages: &Pages, keeps: bool) -> Option<Access> {
        let held = self.hosts.get_mut(&host).filter(|_| !pages.is_empty())?;
        let access = held.access(pages.start)?;
        held.runs(pages, access).next().filter(|run| run == pages)?;
        held.set(pages, keeps.then_some(Access::Read));
        self.moved.insert(pages.clone());
        Some(access)
    }

    /// Forgets a host that is lost. Returns whether it was the only one that had some page.
    pub fn lose(&mut self, host: u64) -> bool {
        self.claims.retain(|claim| claim.by != Claimant::Host(host));
        let held = self.hosts.remove(&host);
        held.is_some_and(|held| held.prevent(&ALL_PAGES, Access::Read))
    }

    /// Counts a futex call as time that its thread has lost.
    pub fn count_trip(&mut self) {
        self.contention += TRIP;
    }

    /// Returns how long guests have waited since the last call for pages that go to and fro.
    pub fn take_contention(&mut self) -> Duration {
        self.moved.clear();
        std::mem::take(&mut self.contention)
    }

    /// Serves the claims whose turn it is. Returns the messages to send, with the numbers of their hosts.
    pub fn advance(&mut self, now: Instant) -> Vec<(u64, Step)> {
        let mut steps = Vec::new();
        for mut claim in std::mem::take(&mut self.claims) {
            let overlaps = |earlier: &Claim| !common(&earlier.pages, &claim.pages).is_empty();
            if claim.stage == Stage::Queued && !self.claims.iter().any(overlaps) {
                self.begin(&mut claim, &mut steps);
            }
            if claim.stage == Stage::Revoking && self.rivals(&claim).next().is_none() {
                claim.stage = Stage::Granted;
                if let Claimant::Host(host) = claim.by {
                    steps.push((host, self.grant(host, claim, now)));
                    continue;
                }
            }
            self.claims.push(claim);
        }
        steps
    }

    fn begin(&self, claim: &mut Claim, steps: &mut Vec<(u64, Step)>) {
        claim.stage = Stage::Revoking;
        if let Claimant::Host(host) = claim.by {
            let first = claim.pages.start;
            let has = self.hosts.get(&host).and_then(|held| held.access(first));
            // Pages that are held otherwise than the first one probably belong to other work.
            let is_alike = |page| {
                self.hosts
                    .values()
                    .all(|held| held.access(page) == held.access(first))
            };
            let ends = |page: &u64| has >= Some(claim.access) || !is_alike(*page);
            claim.pages.end = claim.pages.clone().find(ends).unwrap_or(claim.pages.end);
        }
        let (pages, keeps) = (claim.pages.clone(), claim.access == Access::Read);
        let revoke = Step::Revoke { pages, keeps };
        steps.extend(self.rivals(claim).map(|host| (host, revoke.clone())));
    }

    /// Returns the hosts that have to give pages back for a claim.
    fn rivals(&self, claim: &Claim) -> impl Iterator<Item = u64> {
        let others = self
            .hosts
            .iter()
            .filter(|(host, _)| claim.by != Claimant::Host(**host));
        others.filter_map(|(host, held)| held.prevent(&claim.pages, claim.access).then_some(*host))
    }

    fn grant(&mut self, host: u64, claim: Claim, now: Instant) -> Step {
        if claim.is_contended {
            let waited = now.duration_since(claim.since);
            if !waited.is_zero() {
                self.shortest_wait = Some(self.shortest_wait.unwrap_or(waited).min(waited));
            }
            self.contention +=
                waited.min(self.shortest_wait.unwrap_or_default() * WAIT_FACTOR_MAX) + TRIP;
        }
        let held = self.hosts.entry(host).or_default();
        let is_upgrade = held.access(claim.pages.start).is_some();
        held.set(&claim.pages, Some(claim.access));
        Step::Grant {
            pages: claim.pages,
            access: claim.access,
            is_upgrade,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const PAGES: u64 = 6;

    enum Sent {
        Want(Pages, Access),
        Give(Pages, bool),
    }

    /// A host, with the messages that are under way to it and from it.
    #[derive(Default)]
    struct Host {
        held: Holdings,
        incoming: VecDeque<Step>,
        outgoing: VecDeque<Sent>,
        unanswered: usize,
    }

    impl Host {
        fn give(&mut self, pages: &Pages, keeps: bool) {
            let read = self.held.runs(pages, Access::Read).filter(|_| !keeps);
            let runs: Vec<_> = read.chain(self.held.runs(pages, Access::Write)).collect();
            for run in runs {
                self.held.set(&run, keeps.then_some(Access::Read));
                self.outgoing.push_back(Sent::Give(run, keeps));
            }
        }

        fn receive(&mut self) {
            match self.incoming.pop_front() {
                Some(Step::Revoke { pages, keeps }) => self.give(&pages, keeps),
                Some(Step::Grant {
                    pages,
                    access,
                    is_upgrade,
                }) => {
                    assert!(
                        pages
                            .clone()
                            .all(|page| self.held.access(page).is_some() == is_upgrade)
                    );
                    self.held.set(&pages, Some(access));
                    self.unanswered -= 1;
                }
                None => {}
            }
        }
    }

    #[test]
    fn a_page_has_one_writer_or_many_readers_however_messages_are_delayed() {
        let now = Instant::now();
        for mut seed in 1..=200u64 {
            let mut below = |end: u64| {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (seed >> 33) % end
            };
            let (mut directory, mut hosts) = (Directory::default(), <[Host; 3]>::default());
            for turn in 0..3000 {
                let number = below(3);
                let host = &mut hosts[number as usize];
                match below(10) {
                    0 if turn < 1000 => {
                        let first = below(PAGES);
                        let access = [Access::Read, Access::Write][below(2) as usize];
                        host.outgoing
                            .push_back(Sent::Want(first..first + 1 + below(3), access));
                        host.unanswered += 1;
                    }
                    1 if turn < 1000 => host.give(&ALL_PAGES, true),
                    2..6 => host.receive(),
                    _ => match host.outgoing.pop_front() {
                        Some(Sent::Want(pages, access)) => {
                            directory.claim(Claimant::Host(number), pages, access, now)
                        }
                        Some(Sent::Give(pages, keeps)) => {
                            assert!(directory.give(number, &pages, keeps).is_some())
                        }
                        None => {}
                    },
                }
                for (number, step) in directory.advance(now) {
                    hosts[number as usize].incoming.push_back(step);
                }
                for page in 0..PAGES {
                    let all: Vec<_> = hosts
                        .iter()
                        .filter_map(|host| host.held.access(page))
                        .collect();
                    assert!(all.len() < 2 || !all.contains(&Access::Write));
                }
            }
            for (number, host) in (0..).zip(&hosts) {
                assert_eq!(
                    (host.unanswered, &host.held),
                    (0, &directory.hosts[&number])
                );
            }
        }
    }

    #[test]
    fn only_written_pages_are_lost_with_a_host_and_others_cannot_be_given_back() {
        let (mut directory, now) = (Directory::default(), Instant::now());
        directory.claim(Claimant::Host(1), 0..2, Access::Read, now);
        directory.claim(Claimant::Host(2), 2..3, Access::Write, now);
        directory.claim(Claimant::Home(7), ALL_PAGES, Access::Write, now);
        directory.advance(now);
        assert_eq!(directory.give(1, &(1..3), false), None);
        assert!(directory.is_awaited(7));
        assert_eq!((directory.lose(1), directory.lose(2)), (false, true));
        assert_eq!(directory.advance(now), []);
        assert!(!directory.is_awaited(7));
    }
}
