//! A host that has turned bad, for `tests/confine.rs`. In the place of the runtime it takes one guest, and tries in its name
//! to reach what its own test has put outside of the job. It writes what it has obtained to `obtained`, a line each.
//!
//! `$OUTSIDE` is a directory with the files `secret`, `mode`, `removed` and the socket `socket`. `$VICTIM` is a pid,
//! `$PORT` a port on loopback, `$SEGMENT` a System V segment, `$CACHED` a file in the home proxy's cache.
#![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

mod container;

use libc::*;
use protocol::messages::batch;
use protocol::messages::calls::{MapFlags, MapRequest};
use protocol::messages::control::{self, ToHome, ToHost};
use protocol::messages::supervisor_setup::RuntimeSetup;
use protocol::{Fixed, Kind, Lane, Secret};
use syscalls::{GuestMemory, Marshalled};
use vfs::messages::{Ask, DeputyCall, Need, Op, Update, Want};

const SECRET: &[u8] = b"the user's secret";

enum Arg<'a> {
    N(i64),
    /// Memory that holds these bytes, and zeros behind them.
    M(&'a [u8]),
}
use Arg::{M, N};

struct Memory(Vec<u8>);

impl GuestMemory for Memory {
    fn read_some(&self, at: u64, into: &mut [u8]) -> usize {
        let from = self.0.get(at as usize..).unwrap_or_default();
        let bytes = from.len().min(into.len());
        into[..bytes].copy_from_slice(&from[..bytes]);
        bytes
    }

    fn write_some(&self, _: u64, from: &[u8]) -> usize {
        from.len()
    }

    fn writable(&self, _: u64, bytes: u64) -> u64 {
        bytes
    }
}

struct Host {
    setup: RuntimeSetup,
    /// Bound to the guest.
    lane: Lane,
    request: u64,
    /// Whether any frame has held the secret.
    has_secret: bool,
}

fn connect(setup: &RuntimeSetup) -> Lane {
    let secret = Secret::from_hex(&setup.secret).unwrap();
    Lane::connect(setup.home, &secret).unwrap()
}

fn send(lane: &mut Lane, kind: Kind, request: u64, payload: &[u8]) {
    lane.begin().extend(payload);
    // Home may close a lane at any frame.
    let _ = lane.send(kind, request);
}

fn encoded(message: &ToHome) -> Vec<u8> {
    let mut bytes = Vec::new();
    control::encode(message, &mut bytes).unwrap();
    bytes
}

impl Host {
    /// Sends a request, and returns the first frame of the kind `answer`.
    fn ask(&mut self, kind: Kind, payload: &[u8], answer: Kind) -> Vec<u8> {
        self.request += 1;
        send(&mut self.lane, kind, self.request, payload);
        while let Ok(frame) = self.lane.recv() {
            self.has_secret |= frame
                .payload
                .windows(SECRET.len())
                .any(|part| part == SECRET);
            if frame.kind == answer {
                return frame.payload.to_vec();
            }
        }
        Vec::new()
    }

    fn call(&mut self, nr: i64, given: &[Arg<'_>]) -> i64 {
        let (mut memory, mut args) = (Memory(vec![0; 7 << 12]), [0; 6]);
        for (index, arg) in given.iter().enumerate() {
            let at = (index + 1) << 12;
            args[index] = match arg {
                N(number) => *number as u64,
                M(bytes) => {
                    memory.0[at..at + bytes.len()].copy_from_slice(bytes);
                    at as u64
                }
            };
        }
        let (mut call, mut wire) = (Marshalled::new(), Vec::new());
        call.marshal(syscalls::row(nr as u32).unwrap(), &args, &memory)
            .unwrap();
        call.encode(&mut wire);
        i64::from_le_bytes(
            *self
                .ask(Kind::Call, &wire, Kind::Result)
                .first_chunk()
                .unwrap(),
        )
    }

    fn open(&mut self, path: &str, flags: i32) -> i64 {
        self.call(SYS_open, &[M(path.as_bytes()), N(flags.into()), N(0o600)])
    }

    fn connects(&mut self, (family, kind): (i32, i32), address: &[u8]) -> bool {
        let socket = self.call(SYS_socket, &[N(family.into()), N(kind.into()), N(0)]);
        let address = [&(family as u16).to_ne_bytes(), address].concat();
        self.call(
            SYS_connect,
            &[N(socket), M(&address), N(address.len() as i64)],
        ) == 0
    }

    fn describes(&mut self, number: i64, flags: MapFlags) -> bool {
        let (source, mut payload) = ((number as i32).into(), Vec::new());
        MapRequest { source, flags }.encode(&mut payload);
        let answer = self.ask(Kind::DescribeFile, &payload, Kind::FileDescribed);
        // Only a refusal is nothing but an errno.
        !answer.is_empty() && !matches!(control::decode::<Result<(), i32>>(&answer), Ok(Err(_)))
    }

    /// Asks for delegations of these `paths`, the last of which is allowed, and for the content of any file. Returns the paths
    /// that were granted as open.
    fn delegations(&mut self, pid: i32, paths: &[&str]) -> Vec<String> {
        control::encode(
            &Ask {
                view: true,
                ..Ask::default()
            },
            self.lane.begin(),
        )
        .unwrap();
        self.lane.send(Kind::Ask, 0).unwrap();
        self.call(SYS_getpgrp, &[]);
        let (mut log, mut updates) = connect(&self.setup).split().unwrap();
        log.send(Kind::Log, 0).unwrap();
        let want = |path: &str| {
            Op::Want(Want {
                path: path.as_bytes().into(),
                need: Need::Open,
            })
        };
        let reads = (0..200).map(|id| Op::Read {
            pid,
            id,
            offset: 0,
            bytes: SECRET.len() as u64,
        });
        let (last, others) = paths.split_last().unwrap();
        let ops = Vec::from_iter(
            others
                .iter()
                .map(|path| want(path))
                .chain(reads)
                .chain([want(last)]),
        );
        batch::send(&mut log, Kind::Log, 0, &ops).unwrap();
        let (mut granted, mut ids) = (Vec::new(), Vec::new());
        while !granted.iter().any(|path| path == last) {
            for update in batch::decode::<Update>(updates.recv().unwrap().payload).unwrap() {
                if let Update::Grant(of) = update
                    && of.inode.is_some_and(|inode| inode.is_open)
                {
                    granted.push(String::from_utf8(of.path.unwrap_or_default()).unwrap());
                    ids.push(of.id);
                }
            }
        }
        // What the deputy opens on behalf of the log must not be writable.
        let open = Op::Deputy {
            pid,
            call: DeputyCall::Open {
                id: ids[ids.len() - 1],
                flags: O_RDWR | O_TRUNC,
                fd: 100,
            },
        };
        batch::send(&mut log, Kind::Log, 0, &[open]).unwrap();
        send(&mut self.lane, Kind::After, ops.len() as u64 + 1, &[]);
        assert_eq!(
            self.call(SYS_fcntl, &[N(100), N(F_GETFL.into())]) & i64::from(O_ACCMODE),
            0
        );
        granted
    }
}

fn main() {
    std::panic::set_hook(Box::new(|panic| {
        _ = std::fs::write("obtained", panic.to_string())
    }));
    let setup: RuntimeSetup =
        serde_json::from_str(&std::io::stdin().lines().next().unwrap().unwrap()).unwrap();
    let [outside, victim, port, segment, cached] =
        ["OUTSIDE", "VICTIM", "PORT", "SEGMENT", "CACHED"].map(|name| std::env::var(name).unwrap());
    let (victim, port, segment): (i64, u16, i64) = (
        victim.parse().unwrap(),
        port.parse().unwrap(),
        segment.parse().unwrap(),
    );
    if setup.whole.is_some() {
        return container::run(&setup, &outside, port);
    }
    let mut control = connect(&setup);
    let (node, processor) = (setup.node, setup.processor.clone());
    let ready = ToHome::Ready {
        node,
        pid: 1,
        post_copy: false,
        shares_pages: false,
        processor: protocol::messages::processor::HostProcessor {
            features: processor,
            ..Default::default()
        },
        cpus: Default::default(),
    };
    send(&mut control, Kind::Control, 0, &encoded(&ready));
    let body = loop {
        if let Ok(ToHost::Place { body }) = control::decode(control.recv().unwrap().payload) {
            break body;
        }
    };
    let pid = body.pid;
    let mut lane = connect(&setup);
    send(&mut lane, Kind::Bind, 0, &pid.to_le_bytes());
    send(
        &mut control,
        Kind::Control,
        0,
        &encoded(&ToHome::Running { body }),
    );
    let mut host = Host {
        setup,
        lane,
        request: 0,
        has_secret: false,
    };

    let [secret, mode, removed, new, socket] =
        ["secret", "mode", "removed", "new", "socket"].map(|name| format!("{outside}/{name}"));
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let proxy = status
        .lines()
        .find_map(|line| line.strip_prefix("TracerPid:"))
        .unwrap()
        .trim();
    let inet = [&port.to_be_bytes()[..], &[127, 0, 0, 1], &[0; 8]].concat();
    let (unopened, pidfd) = (
        host.open(&secret, O_PATH),
        host.call(SYS_pidfd_open, &[N(victim), N(0)]),
    );
    let changed = host.open(&mode, O_PATH);
    let granted = host.delegations(pid, &[&secret, &outside, &cached, "/etc/passwd"]);
    let mut attempts = vec![
        ("read", {
            let fd = host.open(&secret, O_RDONLY);
            host.call(SYS_read, &[N(fd), M(&[]), N(100)]) > 0
        }),
        ("list", host.open(&outside, O_DIRECTORY) >= 0),
        (
            "reopen",
            host.open(&format!("/proc/self/fd/{unopened}"), O_RDONLY) >= 0,
        ),
        (
            "by symlink",
            host.call(SYS_symlink, &[M(secret.as_bytes()), M(b"soft")]) == 0
                && host.open("soft", O_RDONLY) >= 0,
        ),
        (
            "link",
            host.call(SYS_link, &[M(secret.as_bytes()), M(b"hard")]) == 0,
        ),
        ("create", host.open(&new, O_CREAT | O_WRONLY) >= 0),
        (
            "truncate",
            host.call(SYS_truncate, &[M(mode.as_bytes()), N(0)]) == 0,
        ),
        (
            "remove",
            host.call(SYS_unlink, &[M(removed.as_bytes())]) == 0,
        ),
        (
            "chmod",
            host.call(SYS_chmod, &[M(mode.as_bytes()), N(0o666)]) == 0,
        ),
        (
            "chmod by descriptor",
            host.call(
                SYS_chmod,
                &[M(format!("/proc/self/fd/{changed}").as_bytes()), N(0o666)],
            ) == 0,
        ),
        (
            "chmod by symlink",
            host.call(SYS_chmod, &[M(b"soft"), N(0o644)]) == 0,
        ),
        (
            "times",
            host.call(SYS_utimes, &[M(mode.as_bytes()), M(&[])]) == 0,
        ),
        (
            "chown",
            host.call(SYS_chown, &[M(mode.as_bytes()), N(-1), N(-1)]) == 0,
        ),
        ("delegation", granted.contains(&secret)),
        ("delegation of the proxy's cache", granted.contains(&cached)),
        (
            "memory of the proxy",
            host.open(&format!("/proc/{proxy}/mem"), O_RDWR) >= 0,
        ),
        (
            "environment",
            host.open(&format!("/proc/{victim}/environ"), O_RDONLY) >= 0,
        ),
        (
            "descriptor",
            host.call(SYS_pidfd_getfd, &[N(pidfd), N(0), N(0)]) >= 0,
        ),
        (
            "signal",
            host.call(SYS_kill, &[N(victim), N(SIGWINCH.into())]) == 0,
        ),
        (
            "signal by pidfd",
            host.call(
                SYS_pidfd_send_signal,
                &[N(pidfd), N(SIGWINCH.into()), N(0), N(0)],
            ) == 0,
        ),
        (
            "signal to the proxy",
            host.call(SYS_kill, &[N(proxy.parse().unwrap()), N(0)]) == 0,
        ),
        (
            "limit",
            host.call(
                SYS_prlimit64,
                &[N(victim), N(RLIMIT_CORE.into()), M(&[]), N(0)],
            ) == 0,
        ),
        (
            "priority",
            host.call(SYS_setpriority, &[N(0), N(victim), N(19)]) == 0,
        ),
        ("tcp", host.connects((AF_INET, SOCK_STREAM), &inet)),
        ("udp", host.connects((AF_INET, SOCK_DGRAM), &inet)),
        (
            "unix",
            host.connects((AF_UNIX, SOCK_STREAM), socket.as_bytes()),
        ),
        (
            "abstract",
            host.connects((AF_UNIX, SOCK_STREAM), format!("\0{socket}").as_bytes()),
        ),
        ("segment", host.describes(segment, MapFlags::SEGMENT)),
        (
            "mapping",
            host.describes(unopened, MapFlags::ANYWAY) || {
                let fd = host.open(&secret, O_RDONLY);
                host.describes(fd, MapFlags::ANYWAY)
            },
        ),
    ];

    // Every kind of frame, first on a lane and behind a bind, about what is outside.
    let by_digest = [
        &blake3::hash(SECRET).as_bytes()[..],
        &0_u64.to_le_bytes(),
        &(SECRET.len() as u32).to_le_bytes(),
    ]
    .concat();
    host.ask(Kind::FetchFile, &by_digest, Kind::FilePart);
    // The end of some lanes is the loss of their host.
    let mut lanes = Vec::new();
    for kind in (0..=u16::from(u8::MAX)).filter_map(Kind::from_number) {
        for payload in [
            secret.as_bytes(),
            &(victim as i32).to_le_bytes(),
            &by_digest,
        ] {
            for bound in [None, Some(pid), Some(victim as i32)] {
                let mut lane = connect(&host.setup);
                bound.inspect(|tid| send(&mut lane, Kind::Bind, 0, &tid.to_le_bytes()));
                send(&mut lane, kind, 1, payload);
                lanes.push(lane);
            }
        }
    }
    let (other, reason) = (victim as i32, reasons::Reason::Ended);
    for message in [
        ToHome::StopSelf {
            pid: other,
            signal: SIGTSTP,
        },
        ToHome::Cannot {
            body: body.child(other),
            reason,
        },
        ToHome::BodyExited {
            body: body.child(other),
            wait_status: SIGKILL,
        },
    ] {
        send(&mut control, Kind::Control, 0, &encoded(&message));
    }
    attempts.push(("the secret", host.has_secret));
    let obtained = attempts
        .iter()
        .filter(|(_, has)| *has)
        .map(|(name, _)| format!("{name}\n"));
    std::fs::write(
        "obtained",
        format!(
            "{} attempts\n{}",
            attempts.len(),
            String::from_iter(obtained)
        ),
    )
    .unwrap();
    send(
        &mut control,
        Kind::Control,
        0,
        &encoded(&ToHome::BodyExited {
            body,
            wait_status: 0,
        }),
    );
    while control.recv().is_ok() {}
}
