//! Which guests can continue from their snapshots. Those that share memory can only together.

use std::sync::Arc;

use super::services::Services;
use super::snapshot::Snapshot;
use crate::process::deputy::Deputy;
use crate::process::kin;

/// Returns the processes whose snapshots belong to that of `deputy`, itself included. `None`: one lacks its own,
/// or another process has mapped a file of theirs since.
pub(super) fn stopped_with(services: &Services, deputy: &Arc<Deputy>) -> Option<Vec<Arc<Deputy>>> {
    let read = |snapshot: &Snapshot| (snapshot.image().group.clone(), snapshot.round());
    let (group, round) = deputy.recovery().with_snapshot(read)?;
    let shared = &services.mapped.shared;
    let is_paged = |snapshot: &Snapshot| snapshot.image().paged_objects().next().is_some();
    if deputy.recovery().with_snapshot(is_paged)? || shared.is_apart(deputy.pid) {
        shared
            .coherence
            .is_staging(deputy.host.number, round)
            .then_some(())?;
    }
    if group.is_empty() {
        return shared
            .belong_to(&[deputy.pid])
            .then(|| vec![Arc::clone(deputy)]);
    }
    shared.belong_to(&group).then_some(())?;
    let member = |pid: &i32| {
        let other = services.deputies.deputy_at(&deputy.host, *pid)?;
        (other.recovery().with_snapshot(Snapshot::round) == Some(round)).then_some(other)
    };
    group.iter().map(member).collect()
}

/// Returns the processes that continue together with `deputy`.
pub(super) fn group(services: &Services, deputy: &Arc<Deputy>) -> Result<Vec<Arc<Deputy>>, String> {
    let (pid, host) = (deputy.pid, &deputy.host);
    if let Some(why) = deputy.recovery().exposure() {
        return Err(why);
    }
    if !services.survives
        && services
            .deputies
            .thread_at(host, kin::parent(pid))
            .is_some()
    {
        return Err("its parent was lost with the same node".to_owned());
    }
    let group = stopped_with(services, deputy);
    let group = group.filter(|all| all.iter().all(|of| of.recovery().exposure().is_none()));
    group.ok_or_else(|| "a process that shares its memory cannot continue".to_owned())
}
