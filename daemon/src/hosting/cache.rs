//! The cache of guests' files on this node: one [partition](node::cache) for each user of each home.

use std::path::PathBuf;

use node::api::daemon::Cached;
use protocol::messages::supervisor_setup::Storage;
use protocol::transport::key_bytes::to_hex;
use sys::thread::lock;

use crate::membership::members::Member;
use crate::network::peers;
use crate::network::wire::{Answer, Question};
use crate::{Daemon, Purpose};

const TRIM_EVERY: std::time::Duration = std::time::Duration::from_secs(60);

fn root(daemon: &Daemon) -> PathBuf {
    daemon.config.state.join("cache")
}

fn bytes_max(daemon: &Daemon) -> u64 {
    u64::from(daemon.config.guests.cache_mib) << 20
}

/// Returns what a job of this `user` of `home` may use here.
pub(crate) fn storage(daemon: &Daemon, home: &Member, user: Option<u32>) -> Storage {
    let home = match daemon.purpose {
        // Home has another key for each job, and is this very user.
        Purpose::SshHost(_) => "ssh".to_owned(),
        _ => to_hex(home.key.as_bytes()),
    };
    let name = user
        .filter(|_| bytes_max(daemon) > 0)
        .map(|user| format!("{home}-{user}"));
    Storage {
        directory: name.map(|name| root(daemon).join(name)),
        bytes_max: bytes_max(daemon),
        only_public: true,
        unsent: None,
    }
}

/// Restores the size limit.
pub(crate) fn trim(daemon: &Daemon) {
    node::cache::trim(&root(daemon), bytes_max(daemon));
}

/// Keeps to the size limit while guests run, until the daemon ends: the runtimes of root's daemon see one partition each.
pub(crate) fn watch(daemon: &Daemon) {
    loop {
        std::thread::sleep(TRIM_EVERY);
        if !lock(&daemon.runtimes).is_empty() {
            trim(daemon);
        }
    }
}

/// Returns what the cache holds, after emptying it if it is to be `cleared`.
pub(crate) fn show(daemon: &Daemon, cleared: bool) -> Vec<Cached> {
    if cleared {
        node::cache::trim(&root(daemon), 0);
    }
    let describe = |(name, files, bytes): (String, u64, u64)| {
        let (key, user) = name.split_once('-')?;
        let members = lock(&daemon.members);
        let home = members
            .entries()
            .find(|member| to_hex(member.key.as_bytes()) == key);
        let home = home.map_or(key, |member| &member.name).to_owned();
        Some(Cached {
            host: None,
            home,
            user: user.parse().ok()?,
            files,
            bytes,
        })
    };
    let mut all = Vec::from_iter(
        node::cache::usage(&root(daemon))
            .into_iter()
            .filter_map(describe),
    );
    all.sort_by(|one, other| (&one.home, one.user).cmp(&(&other.home, other.user)));
    all
}

/// The same for each ssh host of this daemon.
pub(crate) fn show_of_hosts(daemon: &Daemon, clear: bool) -> anyhow::Result<Vec<Cached>> {
    let mut all = Vec::new();
    for host in daemon.others() {
        let Answer::Cache(its) = peers::ask(daemon, &host, &Question::Cache { clear })? else {
            anyhow::bail!("unexpected reply from node {}", host.name);
        };
        all.extend(its.into_iter().map(|cached| Cached {
            host: Some(host.name.clone()),
            ..cached
        }));
    }
    all.sort_by(|one, other| one.host.cmp(&other.host));
    Ok(all)
}
