//! Nodes on which a user's processes may run: by the configuration, and by the options of a job.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::ensure;
use cluster::load::NodeId;
use nix::unistd::{Uid, User};
use sys::thread::lock;

use crate::Daemon;
use crate::config::Config;

/// Time for which a user's name is cached: it is needed twice a second for each job, and may come
/// from another machine.
const NAME_AGE: Duration = Duration::from_secs(30);

/// Names of users by number, with the time of the look-up.
pub(crate) type Names = Mutex<HashMap<u32, (Instant, Option<String>)>>;

/// Nodes that user `uid` may use besides this one, by the configuration; `None`: all.
fn of_user<'a>(config: &'a Config, names: &Names, uid: u32) -> Option<&'a [String]> {
    if config.users.is_empty() {
        return None;
    }
    // A user without a name is named by number; a user whose name cannot be looked up now may use
    // no node.
    let Ok(name) = name_of(names, uid) else {
        return Some(&[]);
    };
    let by_name = name.and_then(|name| config.users.get(&name));
    let user = by_name.or_else(|| config.users.get(&uid.to_string()))?;
    user.nodes.as_deref()
}

fn name_of(names: &Names, uid: u32) -> nix::Result<Option<String>> {
    let known = lock(names).get(&uid).cloned();
    if let Some((_, name)) = known.filter(|(since, _)| since.elapsed() < NAME_AGE) {
        return Ok(name);
    }
    let name = User::from_uid(Uid::from_raw(uid))?.map(|user| user.name);
    lock(names).insert(uid, (Instant::now(), name.clone()));
    Ok(name)
}

/// Whether only confined jobs may use `node`, however it is spelled for ssh.
fn needs_confinement(config: &Config, node: &str) -> bool {
    let host = node.rsplit('@').next().unwrap_or(node);
    config
        .confine
        .iter()
        .any(|name| name == "*" || name == node || name.eq_ignore_ascii_case(host))
}

/// Whether a node is in all lists that there are.
fn is_in<'a>(lists: &[Option<HashSet<&'a str>>], name: &'a str) -> bool {
    lists.iter().flatten().all(|list| list.contains(name))
}

/// Nodes on which processes of user `uid` may run, in a job that names the nodes `of_job`; `None`:
/// all. Unknown names are ignored: a job can send anything.
pub(crate) fn nodes(
    daemon: &Daemon,
    uid: u32,
    is_confined: bool,
    of_job: Option<&[String]>,
) -> Option<Arc<[NodeId]>> {
    let of_user = match daemon.check_is_full_member() {
        Ok(()) => of_user(&daemon.config, &daemon.names, uid),
        Err(_) => Some(&[][..]),
    };
    let lists = [of_user, of_job].map(|list| Some(list?.iter().map(String::as_str).collect()));
    if lists.iter().all(Option::is_none) && (is_confined || daemon.config.confine.is_empty()) {
        return None;
    }
    let members = lock(&daemon.members);
    let own = members.present().filter(|member| {
        is_in(&lists, &member.name)
            && (is_confined || !needs_confinement(&daemon.config, &member.name))
    });
    Some(own.map(|member| member.key.node_id()).collect())
}

/// Whether user `uid` may run something on `node`, which was asked for by name.
///
/// # Errors
/// Not, by the configuration.
pub(crate) fn check(
    daemon: &Daemon,
    uid: u32,
    is_confined: bool,
    node: &str,
) -> anyhow::Result<()> {
    daemon.check_is_full_member()?;
    ensure!(
        is_confined || !needs_confinement(&daemon.config, node),
        "the configuration here (confine) lets only confined jobs use node {node}: add --confine"
    );
    let of_user = of_user(&daemon.config, &daemon.names, uid);
    let may = of_user.is_none_or(|nodes| nodes.iter().any(|own| own == node));
    ensure!(
        may,
        "user {uid} may not use node {node}: the configuration of this node's daemon (users) says which it may"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_known_by_name_or_number() {
        let text = "[users.root]\nnodes = [\"alpha\", \"beta\"]\n[users.4294900000]\nnodes = []\n[users.nobody]\n";
        let config = Config::parse(text).unwrap();
        let names = Names::default();
        assert_eq!(of_user(&config, &names, 0).unwrap(), ["alpha", "beta"]);
        assert_eq!(of_user(&config, &names, 4_294_900_000).unwrap(), [""; 0]);
        assert_eq!(of_user(&config, &names, 4_294_900_001), None);
        assert_eq!(of_user(&config, &names, 65534), None);
        assert_eq!(of_user(&Config::default(), &names, 0), None);
    }

    #[test]
    fn a_job_gets_no_more_than_its_user() {
        let (user, job) = (HashSet::from(["a", "b"]), HashSet::from(["b", "c"]));
        let may = |lists: &[Option<HashSet<&str>>]| {
            let names = ["a", "b", "c", "d"].into_iter();
            names.filter(|name| is_in(lists, name)).collect::<String>()
        };
        assert_eq!(may(&[None, None]), "abcd");
        assert_eq!(may(&[Some(user.clone()), None]), "ab");
        assert_eq!(may(&[None, Some(job.clone())]), "bc");
        assert_eq!(may(&[Some(user), Some(job)]), "b");
    }
}
