//! What a host offers a further whole job.

use cluster::load::Load;

use crate::shared::requests::Use;

/// A host's rank, and for how long that holds while other jobs choose it, too.
pub(super) struct Room {
    /// Its idle cores. On a full host it is the negative number of threads for each core.
    pub(super) worth: f32,
    /// The most jobs in its container with which the host need not be compared again.
    pub(super) jobs_max: u32,
}

impl Room {
    /// A job counts at once, on top of the host's own load, though the `load` shows it only after a second. Cores with
    /// warm caches count double.
    pub(super) fn of(load: Option<Load>, container: Option<Use>) -> Room {
        let Use { jobs, cores, .. } = container.unwrap_or_default();
        let cores = load.map_or(cores, |load| load.cores.into()).max(1) as f32;
        let (all, own) = load.map_or((0.0, 0.0), |load| (load.runnable, load.runnable_own));
        let busy = all.max(own + jobs as f32);
        let worth = match cores - busy {
            idle @ 0.5.. if container.is_some() => 2.0 * idle,
            idle @ 0.5.. => idle,
            _ => -busy / cores,
        };
        Room {
            worth,
            jobs_max: jobs.max((cores - own - 1.0).round() as u32),
        }
    }
}

#[cfg(test)]
mod tests {
    use cluster::load::NodeId;

    use super::*;

    /// Returns how `jobs` are spread that start together on two hosts of 64 cores, where others keep so many `busy`.
    /// All jobs that are left see the same figures, and the container admits some of them.
    fn spread(jobs: u32, busy: [f32; 2]) -> [u32; 2] {
        let mut taken = [0; 2];
        while let left @ 1.. = jobs - taken[0] - taken[1] {
            let rooms = [0, 1].map(|host| {
                let load = Load {
                    cores: 64,
                    runnable: busy[host],
                    runnable_own: busy[host],
                    ..Load::idle(NodeId(0), 1 << 30)
                };
                let container = Use {
                    jobs: taken[host],
                    ..Use::default()
                };
                Room::of(Some(load), (taken[host] > 0).then_some(container))
            });
            let best = usize::from(rooms[1].worth > rooms[0].worth);
            taken[best] = (rooms[best].jobs_max + 1).min(taken[best] + left);
        }
        taken
    }

    #[test]
    fn jobs_that_start_together_take_the_idle_cores_of_all_hosts() {
        assert_eq!(spread(128, [0.0, 0.0]), [64, 64]);
        assert_eq!(spread(47, [40.0, 41.0]), [24, 23]);
        assert_eq!(spread(68, [60.0, 0.0]), [4, 64]);
    }

    #[test]
    fn full_hosts_end_up_equally_crowded() {
        assert_eq!(spread(20, [100.0, 100.0]), [10, 10]);
        assert_eq!(spread(20, [100.0, 110.0]), [15, 5]);
    }

    #[test]
    fn a_few_jobs_share_one_container() {
        assert_eq!(spread(8, [3.0, 0.0]), [0, 8]);
    }
}
