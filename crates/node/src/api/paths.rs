//! Paths on a node: directories, and the sockets of daemons.

use std::path::PathBuf;

use anyhow::ensure;
use nix::unistd::AccessFlags;

fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// The directory `homenode` below the path in the variable, else below a place in the user's home;
/// for root in a place of the system.
pub fn directory(variable: &str, in_home: &str, of_root: &str) -> PathBuf {
    let named = std::env::var_os(variable).map(PathBuf::from);
    let base = match named.filter(|path| path.is_absolute()) {
        _ if is_root() => PathBuf::from(of_root),
        Some(path) => path,
        None => {
            let home = std::env::var_os("HOME").map_or_else(|| PathBuf::from("/"), PathBuf::from);
            home.join(in_home)
        }
    };
    base.join("homenode")
}

/// Directory of this user's state, unless it is configured otherwise. Machines that share the user's home
/// directory have one each: `homenode`, and `homenode@HOST` for those that came later.
pub fn state() -> PathBuf {
    let usual = directory("XDG_STATE_HOME", ".local/state", "/var/lib");
    if is_root() {
        return usual;
    }
    let own = usual.with_file_name(format!("homenode@{}", host()));
    let owner = std::fs::read_to_string(usual.join(OWNER)).unwrap_or_default();
    match own.exists() || is_of_another(&owner, &machine()) {
        true => own,
        false => usual,
    }
}

/// File in the state directory that names the machine whose daemon runs, or ran, with it.
pub const OWNER: &str = "lock";

/// Returns the directory for what this user's whole jobs keep on a host.
pub fn state_of_user() -> Option<PathBuf> {
    let absolute = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    let state =
        absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")))?;
    Some(state.join("homenode"))
}

/// Content of [`OWNER`] on this machine: the host's name, and the number of its installation.
pub fn machine() -> String {
    let id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    format!("{} {}", host(), id.trim())
}

fn host() -> String {
    let host = nix::unistd::gethostname().unwrap_or_default();
    host.to_string_lossy().replace('/', "_")
}

/// Whether `owner` is the content of [`OWNER`] on another machine than `own`. One that was renamed is still
/// the same, and so is one whose installation has another number.
fn is_of_another(owner: &str, own: &str) -> bool {
    let both = owner.split_once(' ').zip(own.split_once(' '));
    both.is_some_and(|(owner, own)| owner.0 != own.0 && owner.1 != own.1)
}

/// Socket of this user's daemon, unless it is configured otherwise. A daemon may have been started in a
/// session with another `XDG_RUNTIME_DIR`, or with none.
pub fn socket() -> PathBuf {
    if is_root() {
        return PathBuf::from(ROOT_SOCKET);
    }
    let named = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    let usual = PathBuf::from(format!("/run/user/{}", nix::unistd::geteuid()));
    let run = named
        .filter(|path| path.is_absolute())
        .into_iter()
        .chain([usual]);
    // After su the variable may name another user's.
    let run = run.filter(|path| nix::unistd::access(path, AccessFlags::W_OK).is_ok());
    let run = run.map(|path| path.join("homenode/mosd.sock"));
    let mut places: Vec<PathBuf> = run.chain([state().join("mosd.sock")]).collect();
    let present = places.iter().position(|path| path.exists());
    places.swap_remove(present.unwrap_or(0))
}

/// Socket of root's daemon, for all users.
pub const ROOT_SOCKET: &str = "/run/homenode/mosd.sock";

/// Sockets on which a daemon may be reached, in the order in which they are tried:
/// `HOMENODE_SOCKET` alone if it is set.
///
/// # Errors
/// `HOMENODE_SOCKET` is not the path of a file.
pub fn sockets() -> anyhow::Result<Vec<PathBuf>> {
    if let Some(path) = std::env::var_os("HOMENODE_SOCKET").map(PathBuf::from) {
        ensure!(
            path.is_absolute(),
            "HOMENODE_SOCKET is the absolute path of a daemon's socket, not {}",
            path.display()
        );
        return Ok(vec![path]);
    }
    let mut paths = vec![socket(), PathBuf::from(ROOT_SOCKET)];
    paths.dedup();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_keeps_its_state_and_takes_no_other_ones() {
        for (owner, is_other) in [
            ("beta 22", true),
            ("beta 11", false),
            ("alpha 22", false),
            ("beta ", true),
            ("", false),
        ] {
            assert_eq!(is_of_another(owner, "alpha 11"), is_other, "{owner:?}");
        }
        assert!(
            !is_of_another("beta ", "alpha "),
            "installations without a number"
        );
        assert!(!is_of_another(&machine(), &machine()));
    }
}
