//! Emptying this node.

use std::time::Duration;

use anyhow::bail;
use node::api::daemon::{Client, Reply, Request};
use node::api::job::shown;

/// Guests that an error names.
const NAMED_MAX: usize = 5;

/// Sends all guests home, and waits until they are there, but not longer than `within` seconds.
pub(crate) fn expel(client: Client, within: Option<u64>) -> anyhow::Result<()> {
    let seconds = within.unwrap_or(u64::MAX).min(u32::MAX.into());
    let client = client.within(Duration::from_secs(seconds + 10))?;
    let Reply::Guests(left) = client.ask(&Request::Expel { seconds })? else {
        return Ok(());
    };
    let name = |guest: &node::api::daemon::Guest| {
        let program = guest.command.split(' ').next().unwrap_or_default();
        format!(
            "process {} of {} ({})",
            guest.home_pid,
            guest.home,
            shown(program)
        )
    };
    let which = match Vec::from_iter(left.iter().take(NAMED_MAX).map(name)).join(", ") {
        _ if left.is_empty() => "the last pages of a guest".to_owned(),
        named if left.len() > NAMED_MAX => format!("{named} and {} more", left.len() - NAMED_MAX),
        named => named,
    };
    bail!(
        "still here after {seconds} s: {which}. A guest leaves as soon as it can: not while it is stopped, its home does \
         not answer, or it uses registers that its home lacks. Wait longer, or see `mosps --why PID` at its home"
    )
}
