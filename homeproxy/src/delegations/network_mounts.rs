//! For how long a network file system lets its own client trust what it has cached.

use std::time::Duration;

use sys::proc_text::processes;

/// Longest term. It must not exceed the time for which a file has to be unchanged before it is delegated.
const TERM_MAX: f64 = 1.0;

/// Returns the term of delegations on a mount, from the fields of proc_pid_mountinfo(5). `None`: it caches nothing, or that is
/// not known.
pub(super) fn term(kind: &str, source: &str, point: &str, options: &str) -> Option<Duration> {
    match kind {
        "nfs" | "nfs4" => shortest(options, ["acregmin", "acdirmin"], Some(TERM_MAX)),
        "lustre" | "ceph" => shortest(options, [], None),
        // The timeouts of FUSE show only on the command line of its server. Those of sshfs are a second by default.
        "fuse.sshfs" => of_fuse(source, Some(1.0)),
        _ if kind.split('.').next() == Some("fuse") => of_fuse(point, None),
        _ => None,
    }
}

/// Returns the shortest term of the servers of FUSE that have this `argument`.
fn of_fuse(argument: &str, default: Option<f64>) -> Option<Duration> {
    let options = |pid| {
        // First: reading the command line of a process waits for its page faults.
        let is_fuse = |fd: &i32| {
            std::fs::read_link(format!("/proc/{pid}/fd/{fd}"))
                .is_ok_and(|path| path.as_os_str() == "/dev/fuse")
        };
        sys::proc_text::descriptors(pid)
            .ok()?
            .take(16)
            .find(is_fuse)?;
        let line = sys::proc_text::read(format!("/proc/{pid}/cmdline")).ok()?;
        line.split('\0')
            .any(|word| word == argument)
            .then(|| line.replace("\0-o", ",").replace('\0', ","))
    };
    let terms = processes()
        .filter_map(options)
        .map(|options| shortest(&options, ["attr_timeout", "entry_timeout"], default));
    terms.min().flatten()
}

fn shortest<const N: usize>(
    options: &str,
    timeouts: [&str; N],
    default: Option<f64>,
) -> Option<Duration> {
    const UNCACHED: [&str; 4] = ["noac", "lookupcache=none", "direct_io", "nopagecache"];
    options
        .split(',')
        .all(|option| !UNCACHED.contains(&option))
        .then_some(())?;
    let seconds = |name: &str| {
        let given = options
            .rsplit(',')
            .find_map(|option| option.strip_prefix(name)?.strip_prefix('='));
        given.map_or(default, |text| text.parse().ok())
    };
    let least = timeouts
        .into_iter()
        .try_fold(TERM_MAX, |least, name| Some(least.min(seconds(name)?)))?;
    Duration::try_from_secs_f64(least)
        .ok()
        .filter(|term| !term.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_term_is_longer_than_the_mount_allows() {
        let of = |kind, options| term(kind, "no:such", "/no/such", options);
        assert_eq!(
            of("nfs4", "rw,vers=4.2,acregmin=30"),
            Some(Duration::from_secs(1))
        );
        for (kind, options) in [
            ("nfs", "rw,noac"),
            ("nfs", "acdirmin=0"),
            ("fuse.sshfs", "rw"),
            ("fuse", "rw"),
            ("proc", "rw"),
        ] {
            assert_eq!(of(kind, options), None, "{kind} {options}");
        }
        assert_eq!(
            shortest("a=0.5,b=9", ["a", "b"], None),
            Some(Duration::from_millis(500))
        );
        assert_eq!(shortest("a=0.5", ["a", "b"], None), None);
    }
}
