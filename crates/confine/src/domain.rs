//! The Landlock domains of a confined job: landlock(7). The home proxy's encloses the job's, or it could not trace that.

use std::os::fd::OwnedFd;

use anyhow::{Context, ensure};
use landlock::{
    ABI, Access, AccessFs, AccessNet, BitFlags, CompatLevel, Compatible, Ruleset, RulesetAttr,
    RulesetCreatedAttr, RulesetStatus, Scope, path_beneath_rules,
};
use node::api::job_setup::{Confinement, Right};
use protocol::fault_injection::point;

use crate::calls;
use crate::grants::Grant;

/// The first version that keeps signals within a domain, of Linux 6.12.
const NEEDED: ABI = ABI::V6;

fn strict() -> Ruleset {
    Ruleset::default().set_compatibility(CompatLevel::HardRequirement)
}

/// Checks that this kernel can confine a job.
///
/// # Errors
/// It cannot, with what to do.
pub fn check() -> anyhow::Result<()> {
    ensure!(
        point("landlock").is_ok() && strict().scope(Scope::Signal).is_ok(),
        "--confine needs Linux 6.12 with Landlock switched on (lsm=landlock,…), and this kernel cannot enforce it: use a newer \
         one at home, or only hosts that you trust"
    );
    Ok(())
}

/// Whether Landlock decides about Unix sockets with a path. Otherwise a job gets only connected pairs.
pub(crate) fn covers_unix_sockets() -> bool {
    point("landlock-unix").is_ok() && strict().handle_access(AccessFs::ResolveUnix).is_ok()
}

fn rights(right: Right) -> BitFlags<AccessFs> {
    match right {
        Right::List => AccessFs::ReadDir.into(),
        Right::Read => AccessFs::from_read(NEEDED),
        Right::Write => AccessFs::WriteFile | AccessFs::Truncate,
        Right::All => AccessFs::from_all(NEEDED) | AccessFs::ResolveUnix,
    }
}

fn restrict<'a>(
    ruleset: Ruleset,
    handled: BitFlags<AccessFs>,
    grants: impl Iterator<Item = &'a Grant>,
) -> anyhow::Result<()> {
    // A right that is for directories only is left out for a file.
    let ruleset = ruleset
        .handle_access(handled)?
        .set_compatibility(CompatLevel::BestEffort)
        .create()?;
    let rules =
        grants.flat_map(|(path, right)| path_beneath_rules([path], rights(*right) & handled));
    let status = ruleset.add_rules(rules)?.restrict_self()?;
    ensure!(
        status.ruleset != RulesetStatus::NotEnforced,
        "the kernel does not enforce it"
    );
    Ok(())
}

/// Confines this process as the home proxy is to be: to the files of the `job`, and `more`.
///
/// # Errors
/// The kernel's.
pub fn enter_outer(job: &Confinement, more: &[Grant]) -> anyhow::Result<()> {
    sys::privileges::drop_all().context("drop capabilities")?;
    let own = [
        ("/proc".into(), Right::Write),
        (sys::userfault::DEVICE.into(), Right::All),
    ];
    let cache = job.cache.clone().map(|cache| (cache, Right::All));
    let grants = job.grants.iter().chain(more).chain(&own).chain(&cache);
    restrict(
        strict().scope(Scope::Signal)?,
        AccessFs::from_all(NEEDED),
        grants,
    )
    .context("confine the home proxy")
}

/// Confines this thread and its later ones as the deputy of a whole job is to be: to these `grants`, and without `net` to no TCP.
///
/// # Errors
/// The kernel's.
pub fn enter_as_deputy(grants: &[Grant], net: bool) -> anyhow::Result<()> {
    sys::privileges::drop_all().context("drop capabilities")?;
    let mut ruleset = strict().scope(Scope::Signal)?;
    if !net {
        ruleset = ruleset.handle_access(AccessNet::from_all(NEEDED))?;
    }
    restrict(ruleset, AccessFs::from_all(NEEDED), grants.iter()).context("confine the deputy")
}

/// Confines this process as the `job` is to be. Returns the listener of its filter: until that is served, no file can be opened.
///
/// # Errors
/// The kernel's.
pub fn enter_inner(job: &Confinement) -> anyhow::Result<OwnedFd> {
    let mut ruleset = strict().scope(Scope::from_all(NEEDED))?;
    let mut handled = AccessFs::from_all(NEEDED);
    if !job.net {
        ruleset = ruleset.handle_access(AccessNet::from_all(NEEDED))?;
    }
    if covers_unix_sockets() {
        handled |= AccessFs::ResolveUnix;
    }
    restrict(ruleset, handled, job.grants.iter()).context("confine the job")?;
    sys::seccomp::watch::install(calls::ROWS.iter().map(|row| (row.nr, row.when)))
        .context("install the job's seccomp filter")
}
