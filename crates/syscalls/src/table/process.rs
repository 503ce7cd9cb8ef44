//! Processes, credentials, scheduling, limits.

use super::{both, bytes, counted_by, go_home, gone, here, home, special};
use crate::effects::{Effect, Needs};
use crate::interruption::Partial;
use crate::replay::Replay;
use crate::row::Arg::*;
use crate::row::{Row, Size};

const CHILDS_RESOURCES: &str = "of the resources of a guest child, CPU time is what it has used on all \
     nodes; the others are those that home has counted";
const LIMIT: &str = "limits on memory and CPU time act on the host, the others at home";
const PLACED: &str = "acts at home: the home node's scheduler obeys it, the host's does not";
const TRACED: &str = "brings the process home: it looks into another process";
const OTHER_MEMORY: &str = "between two guests on one host it is carried out there; with any other \
     process it brings the caller home, from where it does not reach the memory of one that is elsewhere";
const PORTS: &str = "brings the process home: it opens the machine's ports";
const NAMESPACE: &str = "brings the process home: its namespaces would have to be made on the host \
     too";
const PERSONALITY: &str = "READ_IMPLIES_EXEC brings the process home; with ADDR_NO_RANDOMIZE or \
     ADDR_COMPAT_LAYOUT its next program runs there";
const CLONE: &str = "new namespaces bring the process home";

pub(super) const ROWS: &[Row] = &[
    here(24, "sched_yield", &[], ""),
    here(39, "getpid", &[], "").replays(Replay::Repeats),
    special(56, "clone", &[Int, Addr, Addr, Addr, Int], CLONE),
    special(57, "fork", &[], ""),
    special(58, "vfork", &[], ""),
    special(59, "execve", &[Path, Strv, Strv], "").needs(Needs::Lookup).does(Effect::Replaces).replays(Replay::RepeatsAfterOutput),
    special(60, "exit", &[Int32], ""),
    home(
        61,
        "wait4",
        // The status is written before the resources, which may have nowhere to go.
        &[Int32, InOutAny(bytes(4)), Int32, InOut(bytes(144))],
        CHILDS_RESOURCES,
    ).replays(Replay::Takes),
    home(97, "getrlimit", &[Int32, Out(bytes(16))], "").replays(Replay::Looks),
    go_home(101, "ptrace", &[Int, Int, Addr, Addr], TRACED),
    home(102, "getuid", &[], "").needs(Needs::View).replays(Replay::Looks),
    home(104, "getgid", &[], "").needs(Needs::View).replays(Replay::Looks),
    special(105, "setuid", &[Int32], "").does(Effect::ChangesView),
    home(106, "setgid", &[Int32], "").does(Effect::ChangesView),
    home(107, "geteuid", &[], "").needs(Needs::View).replays(Replay::Looks),
    home(108, "getegid", &[], "").needs(Needs::View).replays(Replay::Looks),
    home(109, "setpgid", &[Int32, Int32], ""),
    home(110, "getppid", &[], "").replays(Replay::Repeats),
    home(111, "getpgrp", &[], "").replays(Replay::Repeats),
    home(112, "setsid", &[], ""),
    special(113, "setreuid", &[Int32, Int32], "").does(Effect::ChangesView),
    home(114, "setregid", &[Int32, Int32], "").does(Effect::ChangesView),
    home(115, "getgroups", &[Int32, OutRet(Size::Times(0, 4), 4)], "").replays(Replay::Repeats),
    home(116, "setgroups", &[Int32, In(Size::Times(0, 4))], "").does(Effect::ChangesView),
    special(117, "setresuid", &[Int32, Int32, Int32], "").does(Effect::ChangesView),
    home(
        118,
        "getresuid",
        // Written one after another, until one cannot be.
        &[InOutAny(bytes(4)), InOutAny(bytes(4)), Out(bytes(4))],
        "",
    ).replays(Replay::Repeats),
    home(119, "setresgid", &[Int32, Int32, Int32], "").does(Effect::ChangesView),
    home(
        120,
        "getresgid",
        // Written one after another, until one cannot be.
        &[InOutAny(bytes(4)), InOutAny(bytes(4)), Out(bytes(4))],
        "",
    ).replays(Replay::Repeats),
    home(121, "getpgid", &[Int32], "").replays(Replay::Repeats),
    home(122, "setfsuid", &[Int32], "").does(Effect::ChangesView),
    home(123, "setfsgid", &[Int32], "").does(Effect::ChangesView),
    home(124, "getsid", &[Int32], "").replays(Replay::Repeats),
    home(
        125,
        "capget",
        &[InOutAnyHead(bytes(8), 4), InOut(Size::Capabilities(0))],
        "",
    ).replays(Replay::Repeats),
    special(
        126,
        "capset",
        &[InOutAnyHead(bytes(8), 4), In(Size::Capabilities(0))],
        "",
    ).does(Effect::ChangesView),
    special(135, "personality", &[Int32], PERSONALITY),
    home(140, "getpriority", &[Int32, Int32], "").replays(Replay::Repeats),
    home(
        141,
        "setpriority",
        &[Int32, Int32, Int32],
        "a guest runs with the nice value that its host gives it",
    ),
    home(142, "sched_setparam", &[Int32, In(bytes(4))], PLACED),
    home(143, "sched_getparam", &[Int32, Out(bytes(4))], "").replays(Replay::Repeats),
    home(
        144,
        "sched_setscheduler",
        &[Int32, Int32, In(bytes(4))],
        PLACED,
    ),
    home(145, "sched_getscheduler", &[Int32], "").replays(Replay::Repeats),
    home(146, "sched_get_priority_max", &[Int32], "").replays(Replay::Repeats),
    home(147, "sched_get_priority_min", &[Int32], "").replays(Replay::Repeats),
    home(148, "sched_rr_get_interval", &[Int32, Out(bytes(16))], "").replays(Replay::Repeats),
    both(
        157,
        "prctl",
        &[Int32, ByCommand, Int, Int, Int],
        "see the table of prctl commands",
    ),
    both(160, "setrlimit", &[Int32, In(bytes(16))], LIMIT).does(Effect::SetsLimit).replays(Replay::SetsLimit(0)),
    go_home(172, "iopl", &[Int32], PORTS),
    go_home(173, "ioperm", &[Int, Int, Int32], PORTS),
    gone(185, "security"),
    here(186, "gettid", &[], "").replays(Replay::Repeats),
    home(
        203,
        "sched_setaffinity",
        &[Int32, Int32, In(counted_by(1))],
        "acts at home",
    ),
    home(
        204,
        "sched_getaffinity",
        &[Int32, Int32, OutRet(counted_by(1), 1)],
        "home's CPUs",
    ).replays(Replay::Repeats),
    gone(205, "set_thread_area"),
    gone(211, "get_thread_area"),
    here(218, "set_tid_address", &[Addr], ""),
    here(219, "restart_syscall", &[], ""),
    here(231, "exit_group", &[Int32], ""),
    home(
        247,
        "waitid",
        // The kernel writes some of its fields, also when there is no child to wait for.
        &[Int32, Int32, InOutAny(bytes(128)), Int32, InOut(bytes(144))],
        CHILDS_RESOURCES,
    ),
    home(251, "ioprio_set", &[Int32, Int32, Int32], ""),
    home(252, "ioprio_get", &[Int32, Int32], "").replays(Replay::Repeats),
    go_home(272, "unshare", &[Int], NAMESPACE).does(Effect::HidesView),
    both(
        302,
        "prlimit64",
        &[Int32, Int32, In(bytes(16)), Out(bytes(16))],
        LIMIT,
    ).does(Effect::SetsLimit).replays(Replay::SetsLimit(1)),
    go_home(
        298,
        "perf_event_open",
        &[Addr, Int32, Int32, Fd, Int],
        "brings the process home: events are counted where it runs",
    ).does(Effect::Makes),
    go_home(308, "setns", &[Fd, Int32], NAMESPACE).does(Effect::HidesView),
    here(
        309,
        "getcpu",
        &[Out(bytes(4)), Out(bytes(4)), Addr],
        "the processor number is the host node's",
    ),
    special(
        310,
        "process_vm_readv",
        &[Int32, Addr, Int, Addr, Int, Int],
        OTHER_MEMORY,
    ),
    special(
        311,
        "process_vm_writev",
        &[Int32, Addr, Int, Addr, Int, Int],
        OTHER_MEMORY,
    ),
    special(
        312,
        "kcmp",
        &[Int32, Int32, Int32, Int, ByCommand],
        "see the table of kcmp commands; only guests of the same host see that two guests share their memory \
         or their signal handlers",
    ).replays(Replay::Repeats),
    home(
        314,
        "sched_setattr",
        // The size that the kernel knows comes back where the one given is refused.
        &[Int32, InSomeHead(bytes(4096), 4), Int32],
        PLACED,
    ),
    home(
        315,
        "sched_getattr",
        &[Int32, InOut(counted_by(2)), Int32, Int32],
        "",
    ).replays(Replay::Repeats),
    special(
        317,
        "seccomp",
        &[Int32, Int32, Addr],
        "a filter with a listener, one that stops for a tracer, and one for some threads only bring the \
         process home",
    ).does(Effect::MakesSome),
    here(318, "getrandom", &[Addr, Int, Int32], "").partial(Partial::Buffer(0)),
    go_home(
        321,
        "bpf",
        &[Int32, Addr, Int32],
        "brings the process home: programs and maps are shared memory of the home kernel",
    ).does(Effect::MakesSome),
    special(322, "execveat", &[Fd, Path, Strv, Strv, Int32], "").does(Effect::Replaces),
    home(434, "pidfd_open", &[Int32, Int32], "").does(Effect::Makes),
    special(435, "clone3", &[In(counted_by(1)), Int], CLONE),
    home(438, "pidfd_getfd", &[Fd, Int32, Int32], "").does(Effect::HidesView),
    home(
        444,
        "landlock_create_ruleset",
        &[In(counted_by(1)), Int, Int32],
        "",
    ).does(Effect::MakesSome),
    home(
        445,
        "landlock_add_rule",
        &[Fd, Int32, ByCommand, Int32],
        "see the table of landlock_add_rule commands",
    ),
    home(446, "landlock_restrict_self", &[Fd, Int32], "").does(Effect::HidesView),
    home(448, "process_mrelease", &[Fd, Int32], ""),
    home(
        459,
        "lsm_get_self_attr",
        &[Int32, InOut(Size::At(2)), InOutAny(bytes(4)), Int32],
        "with LSM_FLAG_SINGLE the size given must be that of a context (32) at least",
    ),
    home(
        460,
        "lsm_set_self_attr",
        &[Int32, In(counted_by(2)), Int32, Int32],
        "",
    ).does(Effect::HidesView),
    home(
        461,
        "lsm_list_modules",
        &[Out(Size::At(1)), InOutAny(bytes(4)), Int32],
        "",
    ),
];
