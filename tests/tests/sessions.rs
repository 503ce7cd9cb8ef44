//! Ordinary users with a daemon of their own, in sessions that differ, and on machines that share their
//! home directory.

use std::fs;
use std::os::unix::fs::chown;
use std::path::Path;
use std::process::Command;

use homenode_tests::{PATH, mosexec};
use nix::unistd::geteuid;
use testbed::cluster::{Cluster, Said};

/// A user without a name on most machines.
const USER: u32 = 64_999;

/// A home directory with a configuration. `None` without root, which is said.
fn home(cluster: &Cluster) -> Option<String> {
    if !geteuid().is_root() {
        eprintln!("NOT RUN: another user needs root");
        return None;
    }
    let home = cluster.directory().join("home");
    let directory = home.join(".config/homenode");
    fs::create_dir_all(&directory).expect("a directory of our own");
    let text = format!("name = \"one\"\nlisten = \"{}\"\n", cluster.address(1));
    fs::write(directory.join("mosd.toml"), text).expect("a file of our own");
    // The directory above is root's alone.
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(cluster.directory(), open).expect("a directory of our own");
    chown(&home, Some(USER), Some(USER)).expect("a directory of our own");
    Some(home.to_str().expect("a name of our own").to_owned())
}

/// Runs `mosctl` for the user, on a machine with this name, in a session with this `XDG_RUNTIME_DIR`.
fn mosctl(machine: &str, home: &str, run: &str, args: &[&str]) -> Said {
    mosctl_with(machine, home, &[("XDG_RUNTIME_DIR", run)], args)
}

fn mosctl_with(machine: &str, home: &str, variables: &[(&str, &str)], args: &[&str]) -> Said {
    let installation = format!("{home}/../{machine}");
    fs::write(&installation, machine).expect("a file of our own");
    let script = format!(
        "echo {machine} > /proc/sys/kernel/hostname; [ ! -e /etc/machine-id ] || mount --bind {installation} /etc/machine-id; \
         exec setpriv --reuid {USER} --regid {USER} --clear-groups \"$@\""
    );
    let mut command = Command::new("unshare");
    command.args(["--uts", "--mount", "sh", "-c", &script, "sh"]);
    command.arg(mosexec().with_file_name("mosctl")).args(args);
    command.env_clear().envs([("PATH", PATH), ("HOME", home)]);
    let output = command.envs(variables.iter().copied()).output();
    Said::of(output.expect("unshare"))
}

#[test]
fn a_socket_that_a_user_may_not_open_is_named() {
    let mut cluster = Cluster::empty();
    let Some(home) = home(&cluster) else {
        return;
    };
    let node = cluster.prepare("");
    let closed = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    fs::set_permissions(node.directory(), closed).expect("a directory of our own");
    let socket = node.directory().join("socket");
    let socket = socket.to_str().expect("a name of our own");
    let said = mosctl_with("one", &home, &[("HOMENODE_SOCKET", socket)], &["status"]);
    let expected = "this user may not open the socket of the node daemon";
    assert!(
        said.status == 1 && said.stderr.contains(expected),
        "{said:?}"
    );
}

#[test]
fn a_daemon_is_found_from_any_session() {
    let cluster = Cluster::empty();
    let Some(home) = home(&cluster) else {
        return;
    };
    // As after su: the directory is another user's.
    let said = [
        mosctl("one", &home, "/root", &["init"]),
        mosctl("one", &home, &home, &["status"]),
        mosctl("one", &home, &home, &["start"]),
    ];
    let ended = mosctl("one", &home, "/nowhere", &["leave"]);
    let expected = [
        "Node one is a cluster of its own",
        "node one, daemon",
        "runs already",
    ];
    for (said, expected) in said.into_iter().zip(expected) {
        assert!(said.stdout.contains(expected), "{said:?}");
    }
    let _ = ended.ok();
}

#[test]
fn machines_that_share_a_home_directory_are_nodes_of_their_own() {
    let cluster = Cluster::empty();
    let Some(home) = home(&cluster) else {
        return;
    };
    let one = mosctl("one", &home, "/root", &["init"]);
    let two = ["init", "--name", "two", "--no-start"];
    let two = mosctl("two", &home, "/root", &two);
    let ended = mosctl("one", &home, "/root", &["leave"]);
    assert!(one.ok().contains("Node one is a cluster of its own"));
    let has_machine_id = Path::new("/etc/machine-id").exists();
    assert!(!has_machine_id || two.ok().contains("Node two is a cluster of its own"));
    let _ = ended.ok();
    // The other's state is still there.
    let states = fs::read_dir(format!("{home}/.local/state")).expect("a directory");
    let names = states.flatten().map(|entry| entry.file_name());
    let names: Vec<_> = names.filter_map(|name| name.into_string().ok()).collect();
    assert!(
        !has_machine_id || names.contains(&"homenode@two".to_owned()),
        "{names:?}"
    );
}
