//! `mosctl containers`: the user's containers of whole jobs.

use std::io::Write;
use std::time::Duration;

use anyhow::ensure;
use node::api::job::shown;
use whole::Container;

use super::args::Cli;
use super::print_json;
use crate::table::aligned;

/// Shows the containers on `host`, or all; or ends them.
pub(super) fn run(cli: &Cli, ends: bool, host: Option<&str>) -> anyhow::Result<()> {
    let mut all = whole::containers()?;
    all.retain(|container| host.is_none_or(|host| host == container.description.host));
    if ends {
        ensure!(
            host.is_none() || !all.is_empty(),
            "you have no container on {}: `mosctl containers` shows them",
            host.unwrap_or_default()
        );
        all.iter().for_each(Container::end);
        return Ok(());
    } else if cli.json {
        return print_json(&all);
    }
    let time = |seconds: u64| {
        let unit = if seconds < 120 { 1 } else { 60 };
        node::host_timeout::shown(Duration::from_secs(seconds / unit * unit))
    };
    let rows = all.iter().map(|Container { description, .. }| {
        let ends = match description.ends_in_s {
            Some(seconds) => format!("in {}", time(seconds)),
            None if description.jobs > 0 => "after its jobs".to_owned(),
            None => "after its daemons".to_owned(),
        };
        vec![
            shown(&description.host),
            description.deputy.to_string(),
            description.jobs.to_string(),
            time(description.age_s),
            ends,
        ]
    });
    let titles = [
        ("HOST", false),
        ("DEPUTY", true),
        ("JOBS", true),
        ("AGE", true),
        ("ENDS", false),
    ];
    Ok(write!(std::io::stdout(), "{}", aligned(&titles, rows))?)
}
