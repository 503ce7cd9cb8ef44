//! What confines this process beyond the kernel's own settings: the engine of a container or systemd. Each has
//! options that allow what Homenode needs.

use std::fs;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

/// Number of seccomp filters that this process has inherited, as all that it starts does: seccomp(2).
pub fn filters() -> u32 {
    static COUNT: LazyLock<u32> = LazyLock::new(|| {
        let status = crate::proc_text::read("/proc/self/status").unwrap_or_default();
        filters_in(&status).unwrap_or(0)
    });
    *COUNT + ADDED.load(Ordering::Relaxed)
}

static ADDED: AtomicU32 = AtomicU32::new(0);

/// Counts one more among those [`filters`]: all processes of the job have it, though this one has not.
pub fn add_filter_of_job() {
    ADDED.fetch_add(1, Ordering::Relaxed);
}

/// Number of seccomp filters of a process, by its `/proc/PID/status`.
pub fn filters_in(status: &str) -> Option<u32> {
    crate::proc_text::status_field(status, "Seccomp_filters:")?
        .parse()
        .ok()
}

/// Who confines a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Confiner {
    Docker,
    Podman,
    Kubernetes,
    Systemd,
}

impl Confiner {
    /// The one that has started this process, or one of its ancestors. `None`: none that is known.
    fn find() -> Option<Confiner> {
        let is_set = |name| std::env::var_os(name).is_some();
        let is_there = |path| fs::exists(path).unwrap_or(false);
        if is_set("INVOCATION_ID") {
            // systemd.exec(5). Containers do not inherit it, so the service is in the container, if there is one.
            Some(Confiner::Systemd)
        } else if is_set("KUBERNETES_SERVICE_HOST") {
            Some(Confiner::Kubernetes)
        } else if is_there("/run/.containerenv") {
            Some(Confiner::Podman)
        } else {
            is_there("/.dockerenv").then_some(Confiner::Docker)
        }
    }

    /// Beginning of a message, and where the options belong.
    fn words(self) -> [&'static str; 2] {
        match self {
            Confiner::Docker => ["Docker", "docker run"],
            Confiner::Podman => ["Podman", "podman run"],
            Confiner::Kubernetes => ["Kubernetes", "the container's securityContext:"],
            Confiner::Systemd => ["systemd", "the [Service] section of the unit:"],
        }
    }
}

/// Names of [`FEATURES`](crate::features::FEATURES), and the options that allow each: of Docker, Podman,
/// Kubernetes and systemd.
const OPTIONS: &[(&str, [&[&str]; 4])] = &[
    (
        "ptrace",
        [
            &["--cap-add SYS_PTRACE"],
            &["--cap-add SYS_PTRACE"],
            &["capabilities: {add: [SYS_PTRACE]}"],
            &["SystemCallFilter=@debug"],
        ],
    ),
    (
        "pidfd_getfd",
        [
            &["--cap-add SYS_PTRACE"],
            &["--cap-add SYS_PTRACE"],
            &["capabilities: {add: [SYS_PTRACE]}"],
            &["SystemCallFilter=@debug"],
        ],
    ),
    (
        "seccomp user notification",
        [&[], &[], &[], &["SystemCallFilter=seccomp"]],
    ),
    (
        "user namespaces",
        [
            &["--security-opt seccomp=unconfined"],
            &["--security-opt seccomp=unconfined"],
            &["seccompProfile: {type: Unconfined}"],
            &["RestrictNamespaces=no"],
        ],
    ),
    (
        "clone3 with set_tid",
        [
            &["--security-opt seccomp=unconfined"],
            &["--security-opt seccomp=unconfined"],
            &["seccompProfile: {type: Unconfined}"],
            &["RestrictNamespaces=no"],
        ],
    ),
    (
        "mounts in new namespaces",
        [
            &[
                "--security-opt seccomp=unconfined",
                "--security-opt apparmor=unconfined",
            ],
            &[
                "--security-opt seccomp=unconfined",
                "--security-opt apparmor=unconfined",
            ],
            &[
                "seccompProfile: {type: Unconfined}",
                "appArmorProfile: {type: Unconfined}",
            ],
            &["SystemCallFilter=@mount"],
        ],
    ),
    (
        "choosing the next pid and the memory layout",
        [
            &["--security-opt systempaths=unconfined"],
            &["--security-opt unmask=/proc/sys"],
            &["procMount: Unmasked"],
            &["ProtectKernelTunables=no", "ProcSubset=all"],
        ],
    ),
    (
        "root that can become nobody",
        [
            &["--cap-add SETUID", "--cap-add SETGID"],
            &["--cap-add SETUID", "--cap-add SETGID"],
            &["runAsUser: 65534"],
            &[
                "PrivateUsers=no",
                "CapabilityBoundingSet=CAP_SETUID CAP_SETGID",
            ],
        ],
    ),
    (
        "memory that is written and then executed",
        [&[], &[], &[], &["MemoryDenyWriteExecute=no"]],
    ),
];

/// Who forbids these features, and all options that allow them. `None`: it is not a container's engine or systemd.
pub(crate) fn remedy(missing: &[&str]) -> Option<String> {
    let is_confined = filters() > 0 || lacks_settings();
    let confiner = Confiner::find().filter(|_| is_confined)?;
    remedy_of(confiner, missing)
}

fn remedy_of(confiner: Confiner, missing: &[&str]) -> Option<String> {
    let mut options: Vec<&str> = Vec::new();
    for name in missing {
        let (_, all) = OPTIONS.iter().find(|(feature, _)| feature == name)?;
        for option in all[confiner as usize] {
            if !options.contains(option) {
                options.push(option);
            }
        }
    }
    if options.is_empty() {
        return None;
    }
    let [who, place] = confiner.words();
    let separator = if confiner == Confiner::Kubernetes {
        ", "
    } else {
        " "
    };
    let (missing, options) = (missing.join(", "), options.join(separator));
    Some(format!(
        "{who} forbids here: {missing}. This allows it: {place} {options}"
    ))
}

/// Whether the kernel's settings cannot be seen, or are mounted read-only.
fn lacks_settings() -> bool {
    const SETTINGS: &str = "/proc/sys";
    let is_read_only = crate::proc_text::mountinfo::own()
        .iter()
        .any(|mount| mount.point.as_os_str() == SETTINGS && mount.options.starts_with("ro"));
    is_read_only || !fs::exists(SETTINGS).unwrap_or(false)
}

/// Ids of users in this user namespace: the first inside, the first outside, and how many; user_namespaces(7).
pub fn users() -> Vec<[u32; 3]> {
    let map = crate::proc_text::read("/proc/self/uid_map").unwrap_or_default();
    let numbers = |line: &str| {
        let numbers = line.split_whitespace().map(|number| number.parse().ok());
        numbers.collect::<Option<Vec<u32>>>()?.try_into().ok()
    };
    map.lines().filter_map(numbers).collect()
}

/// The user nobody, as whom a user namespace shows all users that it does not have.
pub const NOBODY: u32 = 65534;

/// Whether this user namespace has the user `id`.
pub fn has_user(id: u32) -> bool {
    let mut users = users().into_iter();
    users.any(|[first, _, count]| id >= first && id - first < count)
}

/// Whether root is an ordinary user outside of this user namespace, which has no other: as in a rootless container of
/// a user without ids for containers.
pub fn root_stands_for_user() -> bool {
    matches!(users()[..], [[0, outside, 1]] if outside != 0)
}

/// Whether the AppArmor profile that engines give their containers confines this process: it forbids mounts.
pub(crate) fn has_profile_of_containers() -> bool {
    const PROFILES: [&str; 3] = ["docker-default", "containers-default", "cri-containerd"];
    let profile = crate::proc_text::read("/proc/self/attr/current").unwrap_or_default();
    profile.trim_end().ends_with("(enforce)")
        && PROFILES.iter().any(|name| profile.starts_with(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::FEATURES;

    #[test]
    fn options_are_for_features_that_there_are() {
        for (name, _) in OPTIONS {
            let is_known = FEATURES.iter().any(|feature| feature.name == *name);
            assert!(is_known, "{name}");
        }
    }

    #[test]
    fn a_remedy_has_each_option_once() {
        let missing = ["pidfd_getfd", "user namespaces", "clone3 with set_tid"];
        assert_eq!(
            remedy_of(Confiner::Docker, &missing).as_deref(),
            Some(
                "Docker forbids here: pidfd_getfd, user namespaces, clone3 with set_tid. This allows it: \
                 docker run --cap-add SYS_PTRACE --security-opt seccomp=unconfined"
            )
        );
        assert_eq!(remedy_of(Confiner::Podman, &["something else"]), None);
    }
}
