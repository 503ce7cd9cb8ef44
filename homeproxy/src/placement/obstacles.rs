//! What keeps a process from the node that would be best for it. The slots get that as data.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cluster::explanation::Why;
use image::process_state::shared_memory::sharers;
use image::{ImageError, capture};
use reasons::Reason;

use super::{HOME, Placement, node_id};
use crate::accounting::idle_time::Cause;
use crate::accounting::obstacles::Obstacle;
use crate::migration::to_host::family;
use crate::tracer::Core;

fn has_tcp_socket(pid: i32) -> bool {
    let links = BTreeSet::from_iter(sys::proc_text::links(pid).map(|(_, link)| link));
    let is_socket = |link: &PathBuf| link.as_os_str().as_encoded_bytes().starts_with(b"socket:");
    links.iter().any(is_socket)
        && sys::proc_text::tcp_sockets()
            .any(|it| links.contains(Path::new(&format!("socket:[{}]", it.inode))))
}

impl Placement {
    /// Tells the slots what keeps process `pid` where it is at present.
    pub(super) fn restrain(&mut self, core: &Core, pid: i32) {
        let is_bound = match core.deputy(pid) {
            Some(deputy) => deputy.clock.check().is_err(),
            None => core.bound(pid).is_some_and(|bound| bound.holds()),
        };
        // Beside tasks, servers and their clients stay: their tests depend on timing, and gain nothing on a host.
        let may_be_guest = self.sampler.slots().may_be_guest(pid);
        let obstacles = [
            (core.is_stopped(pid), Why::Stopped),
            (core.is_busy(pid), Why::InTransit),
            (is_bound, Why::Bound),
            (core.is_tied(pid), Why::Tied),
            (
                may_be_guest && core.deputy(pid).is_none() && has_tcp_socket(pid),
                Why::UsesTcp,
            ),
        ];
        let obstacle = obstacles
            .into_iter()
            .find_map(|(holds, why)| holds.then_some(why));
        let unfit = core.unfit_nodes(pid).into_iter().map(node_id).collect();
        self.sampler
            .report(|slots, _| slots.restrain(pid, obstacle, unfit));
    }

    /// Notes what keeps process `pid` at home, if that lasts, for the user. A lack of the node becomes an obstacle of the job instead.
    pub(super) fn note_stay(&mut self, pid: i32) {
        let cause = || {
            let why = match capture::may_leave(pid, self.accounts.counts(pid)) {
                Err(ImageError::Stays { reason, .. }) => reason,
                _ => self.ledger.stay(pid)?.refused?,
            };
            if matches!(why, Reason::IsInit | Reason::Sharer(1, _)) {
                self.obstacles.add(Obstacle::ProcessOne);
                return None;
            }
            let name = sys::proc_text::read(format!("/proc/{pid}/comm")).ok()?;
            why.is_lasting()
                .then(|| Cause::Stays(name.trim_end().to_owned(), why.to_string()))
        };
        let cause = self.sampler.gives_slots().then(cause).flatten();
        self.sampler.note_stay(pid, cause);
    }

    /// Tells the slots which nodes could have only all of the pool of process `worker`, and how well its memory compresses.
    pub(super) fn examine(&mut self, core: &Core, worker: i32) {
        let mut pool = self.pool_of(worker);
        pool.retain(|pid| *pid != worker);
        let mut isolated = BTreeSet::new();
        if !sharers(worker, &pool, |_| false).is_empty() {
            let hosts = self.hosts.others_ready().into_iter();
            let hosts = hosts.map(|host| (node_id(host.node), host.check_shares_pages()));
            for (node, checked) in hosts.chain([(HOME, self.launcher.near_host().map(drop))]) {
                if let Some(obstacle) = checked.err().and_then(Obstacle::of_pool) {
                    self.obstacles.add(obstacle);
                    isolated.insert(node);
                }
            }
        }
        let compressed_away = family::memory_holder(worker, core.deputy(worker).map(|it| &**it))
            .and_then(family::compressed_away)
            .unwrap_or(0.0);
        self.sampler
            .report(|slots, _| slots.examined(worker, isolated, compressed_away));
    }
}
