//! Internal calls, which the runtime makes at home, as rows of the system-call table.

use protocol::messages::calls::NOTES_FILTER;
use protocol::messages::map_query::Asked;
use syscalls::row::Arg::{self, Fd, In, InOut, Int, Int32, IovOut, Out, Unknown};
use syscalls::row::Size::{self, Bytes, Nodes, Times};
use syscalls::row::{Route, Row};

const fn row(nr: i64, name: &'static str, args: &'static [Arg]) -> Row {
    Row {
        nr: nr as u32,
        name,
        route: Route::Home,
        args,
        gap: "",
        interruption: syscalls::interruption::Interruption::NONE,
        needs: None,
        effect: syscalls::effects::Effect::Uses,
        replay: syscalls::replay::Replay::Never,
    }
}

/// rt_sigaction with a new disposition, without the old one.
pub(crate) static SET_ACTION: Row = row(
    libc::SYS_rt_sigaction,
    "rt_sigaction",
    &[Int, In(Bytes(32)), Int, Int],
);
/// rt_sigprocmask with a new mask, without the old one.
pub(crate) static SET_MASK: Row = row(
    libc::SYS_rt_sigprocmask,
    "rt_sigprocmask",
    &[Int, In(Bytes(8)), Int, Int],
);
/// rt_sigprocmask without a set. If the sixth argument is not 0, the fifth is the mask of the program that is executed next.
pub(crate) static PUSH_MASK: Row = row(libc::SYS_rt_sigprocmask, "rt_sigprocmask", &[Int; 6]);
/// clone of a process or thread. The third argument receives a pidfd if one is requested. The
/// sixth, which clone does not have, tells home that the guest called vfork.
pub(crate) static CLONE: Row = row(
    libc::SYS_clone,
    "clone",
    &[Int, Int, Out(Bytes(4)), Int, Int, Int],
);
/// futex with FUTEX_TRYLOCK_PI, to learn whether the thread that a word names can own a lock.
pub(crate) static TRY_LOCK: Row = row(libc::SYS_futex, "futex", &[In(Bytes(4)), Int]);
/// clock_gettime, to read a clock of home.
pub(crate) static CLOCK: Row = row(
    libc::SYS_clock_gettime,
    "clock_gettime",
    &[Int, Out(Bytes(16))],
);
/// lseek, to learn whether a descriptor has a position.
pub(crate) static SEEK: Row = row(libc::SYS_lseek, "lseek", &[Fd, Int, Int]);
/// fcntl with F_GETFL, to learn whether a descriptor appends, or which end of a pipe it is.
pub(crate) static FLAGS: Row = row(libc::SYS_fcntl, "fcntl", &[Fd, Int]);
/// rt_tgsigqueueinfo: sends a signal with its details to the deputy's thread.
pub(crate) static QUEUE_SIGNAL: Row = row(
    libc::SYS_rt_tgsigqueueinfo,
    "rt_tgsigqueueinfo",
    &[Int, Int, Int, In(Bytes(128))],
);
/// rt_sigqueueinfo: sends a signal with its details to the deputy.
pub(crate) static QUEUE_PROCESS_SIGNAL: Row = row(
    libc::SYS_rt_sigqueueinfo,
    "rt_sigqueueinfo",
    &[Int, Int, In(Bytes(128))],
);
/// rt_sigpending: reads which signals are pending for the deputy's thread.
pub(crate) static PENDING: Row = row(
    libc::SYS_rt_sigpending,
    "rt_sigpending",
    &[Out(Bytes(8)), Int],
);
/// rt_sigtimedwait: takes a pending signal with its details. The timeout is argument 2.
pub(crate) static TAKE_DETAILS: Row = row(
    libc::SYS_rt_sigtimedwait,
    "rt_sigtimedwait",
    &[In(Bytes(8)), Out(Bytes(128)), In(Bytes(16)), Int],
);
/// rt_sigtimedwait: takes a pending signal. The timeout is argument 2.
pub(crate) static TAKE_SIGNAL: Row = row(
    libc::SYS_rt_sigtimedwait,
    "rt_sigtimedwait",
    &[In(Bytes(8)), Int, In(Bytes(16)), Int],
);
/// getsockopt with a value of sixteen bytes.
pub(crate) static GET_OPTION: Row = row(
    libc::SYS_getsockopt,
    "getsockopt",
    &[Fd, Int, Int, Out(Bytes(16)), InOut(Bytes(4))],
);
/// setsockopt with a value of sixteen bytes.
pub(crate) static SET_OPTION: Row = row(
    libc::SYS_setsockopt,
    "setsockopt",
    &[Fd, Int, Int, In(Bytes(16)), Int],
);
/// poll of one descriptor, to learn whether it has failed.
pub(crate) static POLL: Row = row(libc::SYS_poll, "poll", &[InOut(Bytes(8)), Int, Int32]);
/// fstat, to learn the type of a descriptor.
pub(crate) static STATUS: Row = row(libc::SYS_fstat, "fstat", &[Fd, Out(Bytes(144))]);
/// ioctl(TCGETS), with the kernel's `struct termios`.
pub(crate) static GET_TERMINAL: Row = row(libc::SYS_ioctl, "ioctl", &[Fd, Int32, Out(Bytes(36))]);
/// ioctl with an unknown command, on something that is not a device.
pub(crate) static UNKNOWN_CONTROL: Row = row(libc::SYS_ioctl, "ioctl", &[Fd, Int32, Unknown]);
/// seccomp(SECCOMP_GET_ACTION_AVAIL).
pub(crate) static ACTION_KNOWN: Row =
    row(libc::SYS_seccomp, "seccomp", &[Int32, Int32, In(Bytes(4))]);
/// seccomp(SECCOMP_GET_NOTIF_SIZES).
pub(crate) static LISTENER_SIZES: Row =
    row(libc::SYS_seccomp, "seccomp", &[Int32, Int32, Out(Bytes(6))]);
/// Not a call of the kernel's: home notes a filter of the process. Its index, flags, instructions and
/// their length.
pub(crate) static NOTE_FILTER: Row = row(
    NOTES_FILTER as i64,
    "seccomp",
    &[Int, Int, In(Size::Arg(3)), Int],
);
/// semctl(GETALL) of as many semaphores as the fifth argument says.
pub(crate) static GET_SEMAPHORES: Row = row(
    libc::SYS_semctl,
    "semctl",
    &[Int32, Int32, Int32, Out(Times(4, 2)), Int],
);
/// semctl(SETALL), likewise.
pub(crate) static SET_SEMAPHORES: Row = row(
    libc::SYS_semctl,
    "semctl",
    &[Int32, Int32, Int32, In(Times(4, 2)), Int],
);
/// ioctl with PROCMAP_QUERY and room for all that it can tell.
pub(crate) static FIND_MAPPING: Row = row(
    libc::SYS_ioctl,
    "ioctl",
    &[Fd, Int32, InOut(Bytes(Asked::BYTES as u32))],
);
/// vmsplice from a pipe to memory. The table's row is for the other direction.
pub(crate) static VMSPLICE_OUT: Row =
    row(libc::SYS_vmsplice, "vmsplice", &[Fd, IovOut(2), Int, Int32]);
/// mbind of an unmapped range, to check all other arguments.
pub(crate) static BIND: Row = row(
    libc::SYS_mbind,
    "mbind",
    &[Int, Int, Int32, In(Nodes(4)), Int, Int32],
);
/// get_mempolicy with MPOL_F_MEMS_ALLOWED, for all nodes there may be.
pub(crate) static ALLOWED_NODES: Row = row(
    libc::SYS_get_mempolicy,
    "get_mempolicy",
    &[Int, Out(Bytes(128)), Int, Int, Int],
);
/// get_mempolicy with MPOL_F_MEMS_ALLOWED, to learn whether a set of nodes is large enough.
pub(crate) static ROOM_FOR_NODES: Row = row(
    libc::SYS_get_mempolicy,
    "get_mempolicy",
    &[Int, Out(Nodes(2)), Int, Int, Int],
);
/// get_mempolicy with MPOL_F_NODE and MPOL_F_ADDR, for memory of the deputy.
pub(crate) static NODE_OF_DEPUTY: Row = row(
    libc::SYS_get_mempolicy,
    "get_mempolicy",
    &[Out(Bytes(4)), Int, Int, In(Bytes(8)), Int],
);
/// getuid, for the details of a signal that a guest sends to itself.
pub(crate) static USER: Row = row(libc::SYS_getuid, "getuid", &[]);
/// process_vm_readv from an unmapped range, to check the permission.
pub(crate) static PROBE_MEMORY: Row = row(
    libc::SYS_process_vm_readv,
    "process_vm_readv",
    &[Int32, In(Bytes(16)), Int, In(Bytes(16)), Int, Int],
);
/// capget of the caller: version and pid, then the sets.
pub(crate) static GET_CAPABILITIES: Row = row(
    libc::SYS_capget,
    "capget",
    &[InOut(Bytes(8)), Out(Bytes(24))],
);
/// prlimit64 of the caller that sets nothing.
pub(crate) static GET_LIMIT: Row = row(
    libc::SYS_prlimit64,
    "prlimit64",
    &[Int, Int, Int, Out(Bytes(16))],
);

/// A call without an effect, for what comes with its reply.
pub(crate) static NOTHING: Row = row(libc::SYS_getpid, "getpid", &[]);

/// Stands for a read or a write while only the delegation of its descriptor is asked for.
pub(crate) static RENEW: Row = Row {
    effect: syscalls::effects::Effect::Transfers,
    ..row(libc::SYS_lseek, "lseek", &[Fd])
};
