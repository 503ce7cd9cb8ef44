//! Memory, futexes, and what the processor keeps for a thread.

use super::{bytes, go_home, here, home, special};
use crate::effects::Effect;
use crate::interruption::Wait;
use crate::replay::Replay;
use crate::row::Arg::*;
use crate::row::{Row, Size};

const POLICY: &str = "the policy is that of the home node, for its NUMA nodes; the host node does not place \
     memory by it";
const LOCKED: &str = "locked on the host node, with the limit of home; where the host allows less it brings the process home";
pub(super) const ROWS: &[Row] = &[
    special(
        9,
        "mmap",
        &[Addr, Int, Int32, Int32, Fd, Int],
        "anonymous mappings are made natively; private and read-only mappings of files map a local \
         copy of the same content; shared mappings of a file that can be written are of one copy on the \
         host, up to 256 MiB for all; a larger one, one that a process at home may map, a \
         private mapping of a file that somebody has open for writing, a file over 1 GiB, and a \
         device bring the process home, and so does whoever opens a mapped file for writing later",
    ).does(Effect::Inspects),
    here(
        10,
        "mprotect",
        &[Addr, Int, Int32],
        "may make a file's mapping executable that is on a file system mounted noexec at home",
    ),
    here(11, "munmap", &[Addr, Int], ""),
    here(12, "brk", &[Addr], ""),
    here(25, "mremap", &[Addr, Int, Int, Int32, Addr], ""),
    here(26, "msync", &[Addr, Int, Int32], ""),
    here(
        27,
        "mincore",
        &[Addr, Int, Addr],
        "shows what is resident on the host node",
    ),
    here(
        28,
        "madvise",
        &[Addr, Int, Int32],
        "advice on file mappings is given to the host node's kernel; MADV_REMOVE does not reach the file; \
         guard pages bring the process home from a host whose kernel has none",
    ),
    here(149, "mlock", &[Addr, Int], LOCKED),
    here(150, "munlock", &[Addr, Int], ""),
    here(151, "mlockall", &[Int32], LOCKED),
    here(152, "munlockall", &[], ""),
    go_home(
        154,
        "modify_ldt",
        &[Int32, Addr, Int],
        "brings the process home: a local descriptor table does not travel",
    ),
    here(158, "arch_prctl", &[Int32, Addr], "ARCH_SET_CPUID brings the process home from a host with another processor"),
    here(202, "futex", &[Addr, Int32, Int32, Addr, Addr, Int32], "").timed(Wait::Timespec(3)),
    go_home(
        216,
        "remap_file_pages",
        &[Addr, Int, Int32, Int, Int32],
        "brings the process home: it rearranges a shared mapping of a file",
    ),
    special(
        237,
        "mbind",
        &[Addr, Int, Int32, In(Size::Nodes(4)), Int, Int32],
        POLICY,
    ).replays(Replay::Repeats),
    home(
        238,
        "set_mempolicy",
        &[Int32, In(Size::Nodes(2)), Int],
        POLICY,
    ),
    special(
        239,
        "get_mempolicy",
        &[InOut(bytes(4)), InOut(Size::Nodes(2)), Int, Addr, Int],
        "MPOL_F_NODE tells the node that the policy prefers, where it names one, else one of the home node",
    ).replays(Replay::Repeats),
    home(
        256,
        "migrate_pages",
        &[Int32, Int, In(Size::Nodes(1)), In(Size::Nodes(1))],
        "checked at home; pages on the host node stay where they are",
    ),
    here(273, "set_robust_list", &[Addr, Int], ""),
    here(
        274,
        "get_robust_list",
        &[Int32, Addr, Addr],
        "for another process it fails with ESRCH unless that process runs on the same host node",
    ),
    special(
        279,
        "move_pages",
        &[
            Int32,
            Int,
            In(Size::Times(1, 8)),
            In(Size::Times(1, 4)),
            InOutAny(Size::Times(1, 4)),
            Int32,
        ],
        "checked at home; pages on the host node stay where they are, and count as moved",
    ).replays(Replay::Repeats),
    go_home(
        323,
        "userfaultfd",
        &[Int32],
        "brings the process home: its pages are filled by the program itself",
    ).does(Effect::Makes),
    here(324, "membarrier", &[Int32, Int32, Int32], ""),
    here(325, "mlock2", &[Addr, Int, Int32], LOCKED),
    here(329, "pkey_mprotect", &[Addr, Int, Int32, Int32], ""),
    special(
        330,
        "pkey_alloc",
        &[Int32, Int32],
        "calls that are forwarded read and write memory that its key protects",
    ),
    here(331, "pkey_free", &[Int32], ""),
    here(
        334,
        "rseq",
        &[Addr, Int32, Int32, Int32],
        "the processor number is the host node's",
    ),
    here(
        335,
        "uretprobe",
        &[],
        "entered by the kernel's own probes only",
    ),
    here(
        336,
        "uprobe",
        &[],
        "entered by the kernel's own probes only",
    ),
    go_home(
        440,
        "process_madvise",
        &[Fd, Addr, Int, Int32, Int32],
        "brings the process home: it acts on the memory of another process, but does not reach that of \
         one that is elsewhere",
    ),
    go_home(
        447,
        "memfd_secret",
        &[Int32],
        "brings the process home: secret memory cannot be read, hence not be sent",
    ).does(Effect::Makes),
    here(449, "futex_waitv", &[Addr, Int32, Int32, Addr, Int32], "").timed(Wait::Deadline),
    special(
        450,
        "set_mempolicy_home_node",
        &[Addr, Int, Int, Int],
        "checked at home, and forgotten by a move",
    ),
    here(453, "map_shadow_stack", &[Addr, Int, Int32], ""),
    here(454, "futex_wake", &[Addr, Int, Int32, Int32], ""),
    here(455, "futex_wait", &[Addr, Int, Int, Int32, Addr, Int32], "").timed(Wait::Deadline),
    here(456, "futex_requeue", &[Addr, Int32, Int32, Int32], ""),
    go_home(
        462,
        "mseal",
        &[Addr, Int, Int],
        "brings the process home: sealed mappings do not travel",
    ),
];
