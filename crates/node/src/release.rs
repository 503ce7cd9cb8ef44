//! Different releases of Homenode in one cluster: they exchange no processes, and say what to upgrade.

use cluster::load::JOBS_VERSION;

use crate::api::daemon::{Node, Status};

/// Beginning of a daemon's answer to a request that its release does not have.
pub const NOT_UNDERSTOOD: &str = "the request is not understood";

/// What a daemon has answered instead of doing what it was asked for, in words for the user.
pub(crate) fn explained(answer: String) -> anyhow::Error {
    const OTHER: &str = "the node daemon that runs is of another release than this program: restart it with \
                         `mosctl stop` and `mosctl start`";
    anyhow::Error::msg(match answer.starts_with(NOT_UNDERSTOOD) {
        true => OTHER.to_owned(),
        false => answer,
    })
}

/// Why a job of the node `home` has no guests on `host`, each with its [`JOBS_VERSION`], and what to do.
/// `None`: the versions are the same.
#[must_use]
pub fn difference(home: (&str, u16), host: (&str, u16)) -> Option<String> {
    let (older, newer, then) = match home.1.cmp(&host.1) {
        std::cmp::Ordering::Equal => return None,
        // The daemon may have been upgraded while the job ran.
        std::cmp::Ordering::Less => (home, host, ", and start this job again"),
        std::cmp::Ordering::Greater => (host, home, ""),
    };
    Some(format!(
        "Homenode is older on node {} than on node {} (version {} of migration, not {}): upgrade it on {}{then}",
        older.0, newer.0, older.1, newer.1, older.0
    ))
}

/// Why this program's jobs have no guests on `node`, if one of the daemons is of another release.
#[must_use]
pub fn other(status: &Status, node: &str) -> Option<String> {
    let version = |node: &Node| node.load.map(|load| load.version);
    let own = status.nodes.first().and_then(version);
    if let Some(own) = own.filter(|own| *own != JOBS_VERSION) {
        return Some(format!(
            "the node daemon of {} is of another release than this program (version {own} of migration, \
             not {JOBS_VERSION}): restart it with `mosctl stop` and `mosctl start`",
            status.name
        ));
    }
    let there = status.nodes.iter().find(|other| other.name == node);
    difference(
        (&status.name, JOBS_VERSION),
        (node, there.and_then(version)?),
    )
}

#[cfg(test)]
mod tests {
    use cluster::link::Measurement;

    use super::*;

    #[test]
    fn the_older_node_is_to_be_upgraded() {
        let said = |home, host| difference(("a", home), ("b", host)).unwrap_or_default();
        assert_eq!(said(3, 3), "");
        assert_eq!(
            said(3, 2),
            "Homenode is older on node b than on node a (version 2 of migration, not 3): upgrade it on b"
        );
        assert_eq!(
            said(2, 3),
            "Homenode is older on node a than on node b (version 2 of migration, not 3): upgrade it on a, \
             and start this job again"
        );
    }

    #[test]
    fn a_daemon_without_a_request_is_to_be_restarted() {
        let said = |answer: &str| explained(answer.to_owned()).to_string();
        let unknown =
            "the request is not understood: unknown variant `examine`, expected one of `status`";
        assert!(said(unknown).contains("restart it with `mosctl stop`"));
        assert_eq!(said("ask root"), "ask root");
    }

    #[test]
    fn daemons_of_other_releases_are_named() {
        let said = |own: u16, there: u16| {
            let node = |name: &str, version: u16| {
                let load = serde_json::json!({
                    "node": 1, "seq": 1, "speed": 1.0, "cores": 1, "runnable": 0.0, "runnable_own": 0.0,
                    "memory": 1, "memory_free": 1, "memory_growth": 0.0, "memory_pressure": 0.0,
                    "guests": 0, "guests_max": 1, "features": 0, "version": version, "closed": false,
                });
                serde_json::json!({
                    "name": name, "key": "", "address": null, "joined": 0, "alive": true, "load": load,
                    "age": 0.0, "guests_of": [], "link": Measurement::default(), "host_only": false, "signs": true,
                    "admitter_revoked": false,
                })
            };
            let status = serde_json::json!({
                "name": "a", "pid": 1, "lanes": "10.0.0.1", "nodes": [node("a", own), node("b", there)],
            });
            let status = serde_json::from_value(status);
            other(&status.expect("a status"), "b").unwrap_or_default()
        };
        assert_eq!(said(JOBS_VERSION, JOBS_VERSION), "");
        assert!(said(JOBS_VERSION, 2).ends_with("upgrade it on b"));
        assert!(said(2, 2).contains("restart it"));
    }
}
