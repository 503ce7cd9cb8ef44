//! Asks the ssh hosts about their [lasting directories](node::lasting).

use anyhow::{Context, bail};
use node::lasting::Lasting;

use crate::Daemon;
use crate::network::peers;
use crate::network::wire::{Answer, Question};

/// Returns those of all hosts, which remove the `unwanted` ones.
pub(crate) fn of_hosts(daemon: &Daemon, unwanted: &[String]) -> anyhow::Result<Vec<Lasting>> {
    let mut all = Vec::new();
    for host in daemon.others() {
        let answer = peers::ask(daemon, &host, &Question::Lasting(unwanted.to_vec()));
        let its = match answer.with_context(|| host.name.clone())? {
            Answer::Lasting(its) => its,
            Answer::Refused(why) => bail!("{}: {why}", host.name),
            _ => bail!("unexpected reply from node {}", host.name),
        };
        all.extend(its.into_iter().map(|lasting| Lasting {
            host: Some(host.name.clone()),
            ..lasting
        }));
    }
    all.sort_by(|one, other| one.host.cmp(&other.host));
    Ok(all)
}
