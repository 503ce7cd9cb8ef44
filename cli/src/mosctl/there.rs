//! `mosctl there`: the lasting directories that hosts keep for `mosexec --there`.

use std::path::PathBuf;

use anyhow::ensure;
use node::lasting;

use super::args::Cli;
use super::kept::{self, Kept, Unwanted};
use crate::output::{print, print_json};
use crate::table::of_texts;

/// Shows those of these `hosts`, or else of this machine; or removes the `unwanted` ones.
pub(super) fn run(cli: &Cli, hosts: &[String], unwanted: &[PathBuf]) -> anyhow::Result<()> {
    let name = |path: &PathBuf| match lasting::name_in(path) {
        Some(name) => Ok(name),
        None => node::there::resolve(path).map(|(path, _)| lasting::name(&path)),
    };
    let names = unwanted
        .iter()
        .map(name)
        .collect::<anyhow::Result<Vec<_>>>()?;
    let asked = match hosts {
        [] => vec![kept::of(None, Unwanted(&[], &names))?],
        _ => kept::of_hosts(hosts, Unwanted(&[], &names)),
    };
    let all = asked
        .iter()
        .flat_map(|host| host.kept.iter().map(|kept| (&host.name, kept)));
    let lasting = all.clone().filter(|(_, kept)| kept.kind == "lasting");
    if unwanted.is_empty() && cli.json {
        let describe = |(
            host,
            Kept {
                path,
                directory,
                bytes,
                ..
            },
        ): (&String, &Kept)| {
            let host = (!hosts.is_empty()).then_some(host);
            serde_json::json!({ "host": host, "path": path, "directory": directory, "bytes": bytes })
        };
        print_json(&Vec::from_iter(lasting.map(describe)))?;
    } else if unwanted.is_empty() {
        let rows = lasting.map(|(host, kept)| {
            [
                host.clone(),
                kept.path.clone(),
                kept.directory.display().to_string(),
            ]
        });
        print(of_texts(["HOST", "PATH", "DIRECTORY"], rows))?;
    }
    kept::check(&asked)?;
    for (path, name) in unwanted.iter().zip(&names) {
        ensure!(
            all.clone().any(|(_, kept)| kept.kind == "removed"
                && lasting::name_in(&kept.directory).as_ref() == Some(name)),
            "no directory is kept for {}: `mosctl there` shows them",
            path.display()
        );
    }
    Ok(())
}
