//! `mosctl there`: the lasting directories that hosts keep for `mosexec --whole --there`.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{bail, ensure};
use node::api::daemon::{Client, Reply, Request};
use node::api::job::shown;
use node::api::job_daemon::Held;
use node::lasting::{self, Lasting};

use super::args::Cli;
use super::print_json;
use crate::table::aligned;

/// Shows those of the hosts of these `logins`, or else of this machine; or removes the `unwanted` ones.
pub(super) fn run(cli: &Cli, logins: Option<&Held>, unwanted: &[PathBuf]) -> anyhow::Result<()> {
    let name = |path: &PathBuf| match lasting::name_in(path) {
        Some(name) => Ok(name),
        None => node::there::resolve(path).map(|(path, _)| lasting::name(&path)),
    };
    let names = unwanted
        .iter()
        .map(name)
        .collect::<anyhow::Result<Vec<_>>>()?;
    let all = match logins {
        Some(held) => match Client::of_job(Some(&held.name))?.ask(&Request::Lasting {
            unwanted: names.clone(),
        })? {
            Reply::Lasting(all) => all,
            _ => bail!("unexpected reply from the node daemon"),
        },
        None => lasting::list(&names)?,
    };
    for (path, name) in unwanted.iter().zip(&names) {
        let is_it = |kept: &Lasting| {
            kept.is_removed && lasting::name_in(&kept.directory).as_ref() == Some(name)
        };
        ensure!(
            all.iter().any(is_it),
            "no directory is kept for {}: `mosctl there` shows them",
            path.display()
        );
    }
    if !unwanted.is_empty() {
        return Ok(());
    } else if cli.json {
        return print_json(&all);
    }
    let rows = all.iter().map(|kept| {
        let [path, directory] =
            [&kept.path, &kept.directory].map(|path| shown(&path.to_string_lossy()));
        vec![
            kept.host.clone().unwrap_or_else(|| "-".to_owned()),
            path,
            directory,
        ]
    });
    let titles = [("HOST", false), ("PATH", false), ("DIRECTORY", false)];
    Ok(write!(std::io::stdout(), "{}", aligned(&titles, rows))?)
}
