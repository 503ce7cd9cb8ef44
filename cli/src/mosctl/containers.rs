//! `mosctl containers`: the user's containers of whole jobs.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use node::api::job::shown;
use whole::Container;

use super::args::Cli;
use crate::output::{print, print_json};
use crate::table::aligned;

/// Shows the containers with this host or deputy, or all; or ends them.
pub(super) fn run(cli: &Cli, ends: bool, wanted: Option<&str>) -> anyhow::Result<()> {
    let mut all = whole::containers()?;
    if let Some(wanted) = wanted {
        all.retain(|it| {
            wanted == it.description.host || wanted == it.description.deputy.to_string()
        });
        ensure!(
            !ends || !all.is_empty(),
            "you have no container on {wanted}: `mosctl containers` shows them"
        );
    }
    match ends {
        true => all.iter().for_each(Container::end),
        false if cli.json => print_json(&all)?,
        false => print(table(&all))?,
    }
    Ok(())
}

pub(super) fn table(all: &[Container]) -> String {
    let time = |seconds: u64| {
        let rounded = if seconds < 120 {
            seconds
        } else {
            seconds / 60 * 60
        };
        node::host_timeout::shown(Duration::from_secs(rounded))
    };
    let rows = all.iter().map(
        |Container {
             description, work, ..
         }| {
            let ends = match description.ends_in_s {
                Some(seconds) => format!("in {}", time(seconds)),
                None if description.jobs > 0 => "after its jobs".to_owned(),
                None => "after its daemons".to_owned(),
            };
            let projects = work
                .directories
                .iter()
                .map(|directory| node::defaults::project_of(directory).unwrap_or(directory));
            let projects = BTreeSet::from_iter(projects.map(|top| shown(&top.to_string_lossy())));
            vec![
                shown(&description.host),
                description.deputy.to_string(),
                description.jobs.to_string(),
                time(description.age_s),
                ends,
                Vec::from_iter(projects).join(", "),
            ]
        },
    );
    let titles = [
        ("HOST", false),
        ("DEPUTY", true),
        ("JOBS", true),
        ("AGE", true),
        ("ENDS", false),
        ("PROJECTS", false),
    ];
    aligned(&titles, rows)
}
