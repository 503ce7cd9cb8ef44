//! Hides the filter that [counts](sys::seccomp::counting) CPU time, and the no_new_privs that an ordinary user's process needs for it.

use sys::confinement::filters_in;
use sys::proc_text::status_field;

const NO_NEW_PRIVS: &str = "NoNewPrivs:";

/// The filter of a process, which its children inherit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CountingFilter {
    /// No_new_privs is set only for the filter's sake.
    hides_no_new_privs: bool,
}

/// Whether the process with this `/proc/PID/status` has no_new_privs.
pub(crate) fn has_no_new_privs(status: &str) -> bool {
    status_field(status, NO_NEW_PRIVS) == Some("1")
}

impl CountingFilter {
    /// The filter of a process that now has this `status`. `had_no_new_privs`: before it got the filter.
    pub(crate) fn installed(status: &str, had_no_new_privs: bool) -> CountingFilter {
        CountingFilter {
            hides_no_new_privs: has_no_new_privs(status) && !had_no_new_privs,
        }
    }

    /// Returns `/proc/PID/status` as it would be without the filter.
    pub(crate) fn hide_in(self, status: &str) -> String {
        let others = filters_in(status).map(|all| all.saturating_sub(1));
        let shown = |line: &str| match (line.split_once('\t'), others) {
            (Some((NO_NEW_PRIVS, _)), _) if self.hides_no_new_privs => {
                format!("{NO_NEW_PRIVS}\t0\n")
            }
            (Some((name @ "Seccomp:", _)), Some(0)) => format!("{name}\t0\n"),
            (Some((name @ "Seccomp_filters:", _)), Some(others)) => format!("{name}\t{others}\n"),
            _ => format!("{line}\n"),
        };
        status.lines().map(shown).collect()
    }

    /// Takes in a prctl(2) with these `args`, of a thread with this `status`. Returns its result, unless the kernel's is right.
    pub(crate) fn prctl(&mut self, args: [u64; 5], status: &str) -> Option<u64> {
        match (args[0] as i32, &args[1..]) {
            (libc::PR_GET_SECCOMP, _) if filters_in(status) == Some(1) => Some(0),
            (libc::PR_GET_NO_NEW_PRIVS, [0, 0, 0, 0]) if self.hides_no_new_privs => Some(0),
            (libc::PR_SET_NO_NEW_PRIVS, [1, 0, 0, 0]) => {
                self.hides_no_new_privs = false;
                None
            }
            _ => None,
        }
    }
}

#[test]
fn what_the_process_has_of_its_own_stays_visible() {
    let status = "Name:\ta\nNoNewPrivs:\t1\nSeccomp:\t2\nSeccomp_filters:\t2\n";
    let mut filter = CountingFilter::installed(status, true);
    assert_eq!(filter.hide_in(status), status.replace("s:\t2", "s:\t1"));
    for option in [libc::PR_GET_SECCOMP, libc::PR_GET_NO_NEW_PRIVS] {
        assert_eq!(filter.prctl([option as u64, 0, 0, 0, 0], status), None);
    }
}
