//! The cache of guests' files on this node: one [partition](node::cache) for each user of each home.

use std::path::PathBuf;

use node::api::daemon::Cached;
use protocol::messages::supervisor_setup::{Lent, RuntimeSetup, Storage};
use protocol::transport::key_bytes::to_hex;
use sys::thread::lock;

use crate::membership::members::Member;
use crate::{Daemon, Purpose};

const TRIM_EVERY: std::time::Duration = std::time::Duration::from_secs(60);

fn root(daemon: &Daemon) -> PathBuf {
    daemon.config.state.join("cache")
}

fn bytes_max(daemon: &Daemon) -> u64 {
    u64::from(daemon.config.guests.cache_mib) << 20
}

/// Returns what the runtime with this `setup` may use here. Of that only the user's id counts, within the names of its
/// `home`.
pub(crate) fn storage(daemon: &Daemon, home: &Member, setup: &RuntimeSetup) -> Storage {
    purge(daemon);
    let home = match daemon.purpose {
        // Home has another key for each job, and is this very user.
        Purpose::SshHost(_) => "ssh".to_owned(),
        _ => to_hex(home.key.as_bytes()),
    };
    let name = setup.user.map(|user| format!("{home}-{user}"));
    let partition = name.as_ref().filter(|_| bytes_max(daemon) > 0);
    // Other daemons have no state directory, and their runtimes are the user's own.
    let saves = setup.whole.is_some() && matches!(daemon.purpose, Purpose::Node);
    Storage {
        directory: partition.map(|name| root(daemon).join(name)),
        bytes_max: bytes_max(daemon),
        only_public: true,
        unsent: name.filter(|_| saves).map(|name| unsent(daemon, &name)),
        lent: (!matches!(daemon.purpose, Purpose::SshHost(_))).then(|| Lent {
            directories: daemon.config.guests.lend.clone(),
            gpu: daemon.config.guests.gpu,
        }),
    }
}

/// Makes the directory with this `name` for the unsent changes of whole jobs. Root's runtime gives it to nobody.
fn unsent(daemon: &Daemon, name: &str) -> PathBuf {
    // Not `unsent`: that is for the user's own runtimes, if this is that user's state directory.
    let path = daemon.config.state.join("saved").join(name);
    // After a failure the runtime reports that it cannot save, if it ever has to.
    let _ = node::cache::private_directory(path.clone());
    path
}

/// Drops what earlier releases have cached, even if the cache has been turned off since.
fn purge(daemon: &Daemon) {
    let root = root(daemon);
    if (bytes_max(daemon) > 0 || root.exists())
        && let Err(error) = node::cache::purge_once(&root)
    {
        tracing::warn!(
            "empty {}, which may hold private files: {error}",
            root.display()
        );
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::config::Config;
    use crate::state::State;

    #[test]
    fn each_user_has_a_directory_for_unsent_changes_that_home_cannot_choose() {
        let state = tempfile::tempdir().unwrap();
        let mut config = Config {
            state: state.path().into(),
            ..Config::default()
        };
        config.guests.cache_mib = 0;
        let founder = State::founder(&config, "host", None).unwrap();
        let daemon = Daemon::new(config, State::of_job(), founder, None, Purpose::Node).unwrap();
        let home = daemon.own_entry().unwrap();
        let mut setup = RuntimeSetup::new(([127, 0, 0, 1], 0).into(), String::new(), 2, (0, 0));
        (setup.whole, setup.storage.unsent) = (Some(0), Some(state.path().join("chosen")));
        for user in [1000, 1001] {
            setup.user = Some(user);
            let unsent = storage(&daemon, &home, &setup).unsent.unwrap();
            let name = format!("saved/{}-{user}", to_hex(home.key.as_bytes()));
            assert_eq!(unsent, state.path().join(name));
            assert_eq!(unsent.metadata().unwrap().mode() & 0o777, 0o700);
        }
    }
}
