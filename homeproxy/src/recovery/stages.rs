//! Snapshots of guests that run apart. Those of one host have theirs together, and what they write is
//! [staged](crate::coherence) until the next one.

use std::sync::Arc;

use super::covered;
use super::services::Services;
use crate::inbox::Returned;
use crate::process::deputy::Deputy;
use crate::tracer::Core;

/// Begins the snapshots that staged pages wait for, and releases the pages that will get none.
pub(super) fn settle(services: &Services, core: &mut Core) {
    let coherence = &services.mapped.shared.coherence;
    for stage in coherence.stages() {
        let users = stage
            .users
            .iter()
            .filter_map(|pid| services.deputies.deputy(*pid));
        let users = Vec::from_iter(users.filter(|of| of.host.number == stage.host));
        if users.iter().any(|of| of.recovery().is_frozen()) {
            continue;
        }
        let is_stuck = |of: &Arc<Deputy>| of.recovery().is_failing() || core.is_stopped(of.pid);
        let covered = users
            .first()
            .filter(|first| covered::group(services, first).is_ok());
        match covered.filter(|_| !(stage.has_pages && users.iter().any(is_stuck))) {
            None => coherence.end_stage(stage.host),
            Some(first) if stage.has_pages && core.can_be_recalled(first.pid) => {
                _ = core.begin_snapshot(first.pid, u64::MAX)
            }
            Some(_) => {}
        }
    }
}

/// Releases what a group has written before its images were taken. If those are its snapshots of a `round`, staging goes on.
pub(super) fn commit(services: &Services, core: &Core, group: &[Returned], round: Option<u64>) {
    let shared = &services.mapped.shared;
    let Some(Returned { deputy, .. }) = group
        .iter()
        .find(|of| of.image.paged_objects().next().is_some())
    else {
        return;
    };
    shared.coherence.end_stage(deputy.host.number);
    let users = Vec::from_iter(group.iter().map(|of| of.pid));
    let is_missing = |pid| !users.contains(&pid) && shared.is_apart(pid);
    if let Some(round) = round.filter(|_| !core.guests_of(&deputy.host).into_iter().any(is_missing))
    {
        shared
            .coherence
            .begin_stage(deputy.host.number, round, users);
    }
}

/// Drops what a lost `group` has written since its snapshots, and fetches all other pages. Returns whether they are here.
pub(super) fn roll_back(
    services: &Services,
    core: &mut Core,
    group: &[Arc<Deputy>],
) -> Result<bool, String> {
    let (coherence, mut are_here) = (&services.mapped.shared.coherence, true);
    for deputy in group {
        let image = deputy.recovery().with_snapshot(|of| of.image().clone());
        let Some(image) = image.filter(|of| of.paged_objects().next().is_some()) else {
            continue;
        };
        if !coherence.roll_back(deputy.host.number, image.paged_objects()) {
            return Err("other nodes have seen its writes to shared memory".to_owned());
        }
        are_here &= core.gather_pages(&image);
    }
    Ok(are_here)
}
