//! `mosctl setup`, which tries hosts and writes the user's defaults; and `mosctl config`, which shows those.

use std::fs;
use std::io::Write;

use anyhow::{Context, bail, ensure};
use daemon::config::Config;
use node::api::daemon::{Client, Node};
use node::api::job::shown;
use node::api::job_daemon::Held;
use node::config_file;
use node::defaults::{Defaults, Setting};
use toml_edit::{Array, DocumentMut, Value};

use super::args::Cli;
use super::doctor;
use crate::output::{print, print_json};
use crate::table::of_texts;

/// The share of all cores from which one host is better than all: tasks leave about that much of them unused, and
/// serve only some jobs.
const SHARE_OF_WHOLE: f64 = 0.6;
/// The same for its power beside home's: home starts and commits each task, and does not keep up with more.
const TIMES_HOME: f64 = 4.0;

/// Returns the way for `hosts` with this power beside home's, each with whether it runs containers; and the reason.
fn choose(hosts: &[(&str, f64, bool)]) -> (&'static str, String) {
    let able = hosts.iter().filter(|(.., has_containers)| *has_containers);
    let all = 1.0 + able.clone().map(|(_, power, _)| power).sum::<f64>();
    let (way, cause, effect) = match able.max_by(|one, other| one.1.total_cmp(&other.1)) {
        None => (
            "jobs",
            "No host runs containers".to_owned(),
            "spreads the processes of a job, as -j",
        ),
        Some((name, power, _)) if *power >= TIMES_HOME || *power >= SHARE_OF_WHOLE * all => (
            "whole",
            format!("{name} has {power:.1} times this machine's power"),
            "runs all of a job on one host, as --whole -j",
        ),
        Some(_) => (
            "tasks",
            format!("Only together do the machines have {all:.1} times this one's power"),
            "runs compilers and tests on all, as --tasks",
        ),
    };
    (
        way,
        format!("{cause}, so `mosexec COMMAND` now {effect} does."),
    )
}

/// Returns the configuration `text` with these hosts and this way. Its other keys and its comments stay.
fn edited(text: &str, hosts: &[String], way: &str) -> anyhow::Result<String> {
    let mut file: DocumentMut = text.parse()?;
    let jobs = (!file.contains_key("jobs")).then_some(("jobs", true.into()));
    let keys = [
        ("way", Value::from(way)),
        ("ssh", Array::from_iter(hosts).into()),
    ];
    for (key, mut value) in keys.into_iter().chain(jobs) {
        if let Some(former) = file.get(key).and_then(|item| item.as_value()) {
            *value.decor_mut() = former.decor().clone();
        }
        file[key] = value.into();
    }
    Ok(file.to_string())
}

fn write(hosts: &[String], way: &str) -> anyhow::Result<()> {
    let text = edited(
        &config_file::read(None, |text| Ok(text.to_owned()))?,
        hosts,
        way,
    )?;
    // It may be a link into the user's dotfiles.
    let file = fs::canonicalize(config_file::usual()).unwrap_or_else(|_| config_file::usual());
    let directory = file.parent().context("it has no directory")?;
    fs::create_dir_all(directory)?;
    let mut draft = tempfile::NamedTempFile::new_in(directory)?;
    if let Ok(former) = file.metadata() {
        draft.as_file().set_permissions(former.permissions())?;
    }
    draft.write_all(text.as_bytes())?;
    draft.as_file().sync_all()?;
    Ok(draft.persist(&file).map(drop)?)
}

/// Tries the `hosts`, to which there are these `logins`, and makes them the user's.
pub(super) fn run(
    cli: &Cli,
    config: &Config,
    hosts: &[String],
    logins: &Held,
) -> anyhow::Result<()> {
    if let failures @ [_, ..] = &logins.warnings[..] {
        bail!(
            "{}\nmosctl: nothing has been written: mend that, or name only the hosts that work",
            failures.join("\nmosctl: ")
        );
    }
    doctor::links(Client::connect()?)?;
    let nodes = Client::connect()?.status()?.nodes;
    let power = |node: &Node| {
        node.load
            .map_or(0.0, |load| f64::from(load.cores) * f64::from(load.speed))
    };
    let (home, others) = nodes
        .split_first()
        .context("the daemon of the logins knows no node")?;
    let (mut rated, mut lines) = (Vec::new(), Vec::new());
    for node in others {
        let (name, load) = (
            &node.name,
            node.load
                .context("a host has not told its load: try again")?,
        );
        let containers = doctor::try_whole(cli, config, &["--on", name]);
        lines.push(format!(
            "{name}: {} cores, {} of memory, {}",
            load.cores,
            node::progress::size(load.memory),
            node.link.summary().unwrap_or_default()
        ));
        lines.extend(containers.as_ref().err().map(|why| shown(why)));
        rated.push((name.as_str(), power(node) / power(home), containers.is_ok()));
    }
    let (way, reason) = choose(&rated);
    let file = config_file::usual();
    write(hosts, way).with_context(|| format!("write {}", file.display()))?;
    if cli.json {
        return print_json(
            &serde_json::json!({ "file": file, "way": way, "reason": reason, "hosts": others }),
        );
    }
    lines.extend([
        reason,
        format!(
            "That is written in {}; `mosctl config` shows it.",
            file.display()
        ),
    ]);
    let defaults = Defaults::read(None)?;
    let overrides =
        |it: &&Setting| ["way", "ssh"].contains(&it.key) && it.source.starts_with("HOMENODE_");
    lines.extend(
        defaults
            .in_force()
            .filter(overrides)
            .map(|it| format!("But {} is set, and wins: unset it.", it.source)),
    );
    print(lines.join("\n") + "\n")?;
    let is_member = Client::at(&config.socket)
        .map_err(Into::into)
        .and_then(Client::status);
    ensure!(
        !is_member.is_ok_and(|status| status.nodes.len() > 1),
        "this machine is a member of a cluster, which jobs use instead: `mosctl stop` ends that"
    );
    Ok(())
}

/// Shows the defaults of a job in this directory.
pub(super) fn show(cli: &Cli) -> anyhow::Result<()> {
    let defaults = Defaults::read(std::env::current_dir().ok().as_deref())?;
    defaults.there().and(defaults.bring())?;
    if cli.json {
        return print_json(&Vec::from_iter(defaults.in_force()));
    }
    let row = |it: &Setting| {
        let values = if it.values.is_empty() {
            "-".to_owned()
        } else {
            it.values.join(", ")
        };
        [it.key, &values, &it.source].map(shown)
    };
    print(of_texts(
        ["KEY", "VALUE", "FROM"],
        defaults.in_force().map(row),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_large_server_gets_whole_jobs_and_equal_machines_get_tasks() {
        let way = |hosts: &[(f64, bool)]| {
            choose(&Vec::from_iter(hosts.iter().map(|it| ("a", it.0, it.1)))).0
        };
        assert_eq!(way(&[(2.0, true)]), "whole");
        assert_eq!(way(&[(8.0, true), (8.0, true)]), "whole");
        assert_eq!(way(&[(1.0, true)]), "tasks");
        assert_eq!(way(&[(2.0, true), (2.0, true), (8.0, false)]), "tasks");
        assert_eq!(way(&[(8.0, false)]), "jobs");
    }

    #[test]
    fn the_users_own_lines_stay() {
        let text = "# mine\njobs = 3\nssh = ['old'] # at work\n\n[guests]\nnice = 1\n";
        let once = edited(text, &["new".to_owned()], "whole").unwrap();
        assert_eq!(
            once,
            "# mine\njobs = 3\nssh = [\"new\"] # at work\nway = \"whole\"\n\n[guests]\nnice = 1\n"
        );
        assert_eq!(edited(&once, &["new".to_owned()], "whole").unwrap(), once);
    }
}
