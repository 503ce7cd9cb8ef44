//! The paths that a job has used, in the order of their first use. The hosts of a job mostly need the same ones, so a host that
//! misses one is offered those that followed it elsewhere.

use foldhash::HashMap;

use super::prefetch::{FULL_FOR_GUESSES, ending};
use super::{FileSystem, HostId, Server};
use crate::messages::{DATA_MAX, Kind, Update, Want};
use crate::path::PATH_MAX;

/// Most bytes that the trail takes, and what a step counts for besides its path.
const TRAIL_BYTES_MAX: usize = 16 << 20;
const STEP_BYTES: usize = 128;
/// Steps that are considered after one miss, and most content that it brings.
const STEPS_MAX: usize = 256;
const BYTES_MAX: u64 = 2 * DATA_MAX;
/// Offers that a path earns those with its ending, when one more host has used it. So headers are offered, and sources are not.
const OFFERS_PER_USE: usize = 3;

#[derive(Default)]
pub(super) struct Trail {
    /// Each path, with the hosts that have used it or were offered it.
    steps: Vec<(Want, Vec<HostId>)>,
    index: HashMap<Want, usize>,
    /// Offers that are left, by ending.
    allowances: HashMap<Vec<u8>, usize>,
    bytes: usize,
}

impl Trail {
    /// Whether a file that has gone to another host may be offered, too. That is counted.
    pub(super) fn take_allowance(&mut self, path: &[u8]) -> bool {
        let left = self
            .allowances
            .get_mut(ending(path))
            .filter(|left| **left > 0);
        left.map(|left| *left -= 1).is_some()
    }

    /// Returns the path of step `at`, if it is to be offered to `host`.
    fn take_offer(&mut self, at: usize, host: HostId) -> Option<Want> {
        let (want, hosts) = self.steps.get(at)?;
        let want = (!hosts.contains(&host)).then(|| want.clone())?;
        self.take_allowance(&want.path)
            .then(|| self.steps[at].1.push(host))?;
        Some(want)
    }
}

impl<F: FileSystem> Server<F> {
    /// Records that guests of `host` have used these `paths`.
    pub fn used(&mut self, host: HostId, paths: &[Want]) {
        self.predict_after_use(host, paths);
        let Trail {
            steps,
            index,
            allowances,
            bytes,
        } = &mut self.trail;
        for want in paths.iter().filter(|want| want.path.len() < PATH_MAX) {
            match index.get(want).map(|at| &mut steps[*at].1) {
                Some(hosts) if hosts[0] != host => {
                    hosts.extend((!hosts.contains(&host)).then_some(host));
                    let left = allowances.entry(ending(&want.path).to_vec()).or_default();
                    *left = left.saturating_add(OFFERS_PER_USE);
                }
                None if *bytes < TRAIL_BYTES_MAX => {
                    *bytes += 2 * want.path.len() + STEP_BYTES;
                    index.insert(want.clone(), steps.len());
                    steps.push((want.clone(), vec![host]));
                }
                _ => {}
            }
        }
    }

    /// Offers `host` what has followed the path that it has `missed`. Returns whether there was anything.
    pub(super) fn follow_trail(&mut self, host: HostId, missed: &Want) -> bool {
        let Some(&first) = self.trail.index.get(missed) else {
            return false;
        };
        let (mut bytes, mut has_offered) = (0, false);
        for at in first + 1..self.trail.steps.len().min(first + STEPS_MAX) {
            if bytes > BYTES_MAX || self.files.load() > FULL_FOR_GUESSES {
                break;
            }
            let Some(want) = self.trail.take_offer(at, host) else {
                continue;
            };
            has_offered = true;
            if let Some(id) = self.grant_ahead(host, &want)
                && let Some(&Kind::File {
                    size: size @ ..=DATA_MAX,
                    ..
                }) = self.inode(id).map(|inode| &inode.kind)
                && self.files.is_readable(id)
            {
                bytes += size;
                self.push(host, Update::Prefetch(id));
            }
        }
        has_offered
    }
}
