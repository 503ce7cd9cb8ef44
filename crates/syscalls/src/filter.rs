//! Actions of the body's seccomp filter for each call, as data.

use crate::row::Route;
use crate::table::X86_64;

/// Action of the filter for a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The body's kernel executes it at native speed.
    Allow,
    /// The runtime is notified and decides.
    Notify,
    /// The runtime gets a ptrace stop, at which the call can be rewritten.
    Trace,
}

/// A test on one argument: `(argument & mask) == value`, or without a mask `argument != value`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition {
    /// Index of the argument.
    pub arg: u8,
    /// Bits that are compared.
    pub mask: Option<u64>,
    /// Value to compare with.
    pub value: u64,
}

/// Rule for one call. Calls without a rule are notified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// System call number. Of several rules for one call any may hold.
    pub nr: u32,
    /// Action if all conditions hold.
    pub action: Action,
    /// Conditions that must all hold; else the call is notified.
    pub when: Vec<Condition>,
}

const MMAP: u32 = 9;
const RT_SIGACTION: u32 = 13;
const MREMAP: u32 = 25;
const MREMAP_DONTUNMAP: u64 = 4;
const MADVISE: u32 = 28;
/// Set in the numbers of advice about guard pages, and in hardly any others.
const ADVICE_ON_GUARDS: u64 = 0x40;
const ARCH_PRCTL: u32 = 158;
/// Set in the codes of arch_prctl(2) that concern CPUID, and in no others.
const CODE_ON_CPUID: u64 = 0x10;
const CLONE_FAMILY: [u32; 4] = [56, 57, 58, 435];
/// Calls about the policy of the caller's memory. Home checks them, and then the body makes them
/// with replaced arguments.
pub const POLICY_CALLS: [u32; 3] = [
    237, // mbind
    239, // get_mempolicy
    450, // set_mempolicy_home_node
];
/// Calls that lock memory. They bring a process home from a node that lets it lock less than home does.
pub const LOCK_CALLS: [u32; 5] = [
    149, // mlock
    150, // munlock
    151, // mlockall
    152, // munlockall
    325, // mlock2
];
const MAP_ANONYMOUS: u64 = 0x20;
/// Calls whose argument 0 is a clock. A negative clock names a process or a
/// descriptor, both of which the body's kernel may not know.
const CLOCK_CALLS: [u32; 3] = [228, 229, 230];
const CLOCK_SIGN: u64 = 0x8000_0000;

/// Calls that return the CPU time of their caller: the call's number, and the lower half of
/// argument 0.
pub const CPU_TIME_CALLS: [(u32, u32); 4] = [
    (98, 0),  // getrusage, RUSAGE_SELF
    (98, 1),  // RUSAGE_THREAD
    (228, 2), // clock_gettime, CLOCK_PROCESS_CPUTIME_ID
    (228, 3), // CLOCK_THREAD_CPUTIME_ID
];

/// The rules, by increasing number. Everything not named is notified.
pub fn rules() -> Vec<Rule> {
    X86_64
        .iter()
        .filter_map(|row| rule(row.nr, row.route))
        .collect()
}

/// Calls that are notified, too, where a guest shares memory with other nodes: they change mappings, have the
/// kernel use memory whose page may be elsewhere, or would keep the guest from following that memory home.
pub const APART_CALLS: &[&str] = &[
    "mmap",
    "munmap",
    "mprotect",
    "mremap",
    "madvise",
    "msync",
    "mlock",
    "mlock2",
    "mlockall",
    "getrandom",
    "clock_gettime",
    "gettimeofday",
    "futex",
    "futex_waitv",
    "futex_wake",
    "futex_wait",
    "futex_requeue",
    "nanosleep",
    "clock_nanosleep",
    "clock_getres",
    "time",
    "getcpu",
    "mincore",
    "rt_sigaction",
    "rt_sigprocmask",
    "rt_sigsuspend",
    "sigaltstack",
    "set_tid_address",
    "get_robust_list",
    "rseq",
    "arch_prctl",
    "map_shadow_stack",
];

/// The rules for such a guest. Homenode's own calls pass, which have `mark` in their arguments.
pub fn rules_apart(mark: u64) -> Vec<Rule> {
    const MPROTECT: u32 = 10;
    const PROT_WRITE: u64 = 2;
    const MUNMAP: u32 = 11;
    const FUTEX: u32 = 202;
    const FUTEX_WAKE_PRIVATE: u64 = 0x81;
    const MAP_FIXED: u64 = 0x10;
    let harmless = [
        (MMAP, 3, MAP_ANONYMOUS | MAP_FIXED, MAP_ANONYMOUS),
        (FUTEX, 1, u32::MAX.into(), FUTEX_WAKE_PRIVATE),
        (FUTEX, 1, u64::MAX << 32, mark),
        (MPROTECT, 2, PROT_WRITE, 0),
        (MUNMAP, 2, u64::MAX, mark),
    ];
    let harmless = harmless.map(|(nr, arg, mask, value)| Rule {
        nr,
        action: Action::Allow,
        when: vec![Condition {
            arg,
            mask: Some(mask),
            value,
        }],
    });
    let others = X86_64.iter().filter(|row| !APART_CALLS.contains(&row.name));
    others
        .filter_map(|row| rule(row.nr, row.route))
        .chain(harmless)
        .collect()
}

fn rule(nr: u32, route: Route) -> Option<Rule> {
    let only_if = |arg, mask, value| {
        vec![Condition {
            arg,
            mask: Some(mask),
            value,
        }]
    };
    let unless = |arg, value| {
        vec![Condition {
            arg,
            mask: None,
            value,
        }]
    };
    if CLONE_FAMILY.contains(&nr) || POLICY_CALLS.contains(&nr) {
        return Some(Rule {
            nr,
            action: Action::Trace,
            when: Vec::new(),
        });
    }
    let when = match nr {
        // Files are mapped by the handler of mmap; the filter can only compare flags.
        MMAP => only_if(3, MAP_ANONYMOUS, MAP_ANONYMOUS),
        // Only a new disposition concerns home. posix_spawn(3) reads all 64 of them.
        RT_SIGACTION => only_if(1, u64::MAX, 0),
        // The runtime must know of a second mapping of shared memory, which these two forms make.
        MREMAP => [unless(1, 0), only_if(3, MREMAP_DONTUNMAP, 0)].concat(),
        // A program knows guard pages if home does: the handler of madvise sees to that.
        MADVISE => only_if(2, ADVICE_ON_GUARDS, 0),
        ARCH_PRCTL => only_if(0, CODE_ON_CPUID, 0),
        _ if CLOCK_CALLS.contains(&nr) => only_if(0, CLOCK_SIGN, 0),
        _ if route == Route::Here => Vec::new(),
        _ => return None,
    };
    Some(Rule {
        nr,
        action: Action::Allow,
        when,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_rule_for_each_number_in_order() {
        let rules = rules();
        assert!(rules.windows(2).all(|pair| pair[0].nr < pair[1].nr));
    }

    #[test]
    fn rewritten_calls_are_traced() {
        let traced: Vec<u32> = rules()
            .iter()
            .filter(|r| r.action == Action::Trace)
            .map(|r| r.nr)
            .collect();
        let mut rewritten = [&CLONE_FAMILY[..], &POLICY_CALLS].concat();
        rewritten.sort_unstable();
        assert_eq!(traced, rewritten);
    }

    #[test]
    fn every_here_row_is_allowed() {
        let rules = rules();
        for row in X86_64.iter().filter(|row| row.route == Route::Here) {
            assert!(
                rules
                    .iter()
                    .any(|r| r.nr == row.nr && r.action == Action::Allow),
                "{}",
                row.name
            );
        }
    }
}
