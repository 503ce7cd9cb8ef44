//! The sockets of jobs that have addresses. Home binds a twin to the same address, and so decides whether that is free.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::{AsRawFd, OwnedFd};

use foldhash::{HashMap, HashSet};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use socket2::Socket;
use sys::thread::lock;

use super::sockets::{inode, own_address};
use super::{Network, filters, tcp};
use crate::host::calls::{Call, Verdict, error};
use crate::shared::sockets::{Binding, Endpoint, Kind, Notice, Twin, abstract_address};
use crate::shared::wire::Question;

/// The ports that are given out for port 0. Home's kernel takes its own from below, so nobody waits for its consent.
const FREE_PORTS: RangeInclusive<u16> = 61_000..=65_535;
/// Attempts to find one that is free, after which the host's kernel chooses.
const ATTEMPTS: u64 = 64;

pub(super) struct Bound {
    pub(super) binding: Binding,
    /// That of a Unix socket, with `O_PATH`.
    pub(super) file: Option<OwnedFd>,
    pub(super) is_listening: bool,
    /// Whether the job has named the address, which others may want, too.
    pub(super) is_named: bool,
}

impl Bound {
    /// Whether packets to this address reach it, if that is one of home's.
    fn receives(&self, to: SocketAddr) -> bool {
        let Endpoint::Internet(at) = self.binding.at else {
            return false;
        };
        let has_family = match at.ip().to_canonical() {
            IpAddr::V4(_) => to.is_ipv4(),
            IpAddr::V6(_) => to.is_ipv6() || !self.binding.is_v6_only,
        };
        let ip = at.ip().to_canonical();
        at.port() == to.port() && (ip == to.ip() || ip.is_unspecified() && has_family)
    }
}

/// By the inode numbers of their sockets.
pub(super) struct Twins {
    pub(super) bound: HashMap<u64, Bound>,
    /// An epoll instance does not keep a socket open, and forgets it when it is closed.
    watched: Epoll,
    is_watching: bool,
}

impl Twins {
    pub(super) fn new() -> io::Result<Twins> {
        Ok(Twins {
            bound: HashMap::default(),
            watched: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            is_watching: false,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_watching
    }

    /// Has a socket listed by [`open_sockets`](Self::open_sockets). Returns its inode number.
    pub(super) fn watch(&mut self, socket: &Socket) -> io::Result<u64> {
        let inode = inode(socket)?;
        self.is_watching = true;
        match self
            .watched
            .add(socket, EpollEvent::new(EpollFlags::EPOLLONESHOT, inode))
        {
            Ok(()) | Err(nix::errno::Errno::EEXIST) => Ok(inode),
            Err(errno) => Err(errno.into()),
        }
    }

    pub(super) fn add(&mut self, socket: &Socket, bound: Bound) -> io::Result<()> {
        let inode = self.watch(socket)?;
        self.bound.insert(inode, bound);
        Ok(())
    }

    /// Returns the inode numbers of the watched sockets that are still open, proc_pid_fdinfo(5).
    pub(super) fn open_sockets(&mut self) -> HashSet<u64> {
        if !self.is_watching {
            return HashSet::default();
        }
        let Ok(text) =
            sys::proc_text::read(format!("/proc/self/fdinfo/{}", self.watched.0.as_raw_fd()))
        else {
            return self.bound.keys().copied().collect();
        };
        let data = |line: &str| {
            u64::from_str_radix(line.split_once("data:")?.1.split_whitespace().next()?, 16).ok()
        };
        let open = HashSet::from_iter(text.lines().filter_map(data));
        self.is_watching = !open.is_empty();
        open
    }

    /// Forgets all but the `open` sockets. Returns the twins of the others.
    pub(super) fn retain(&mut self, open: &HashSet<u64>) -> Vec<Twin> {
        let closed = self.bound.extract_if(|inode, _| !open.contains(inode));
        closed.map(|(inode, _)| Twin::Bound(inode)).collect()
    }

    /// Returns the sockets of this kind that have this address of home.
    pub(super) fn at(
        &self,
        kind: Kind,
        address: SocketAddr,
    ) -> impl Iterator<Item = (u64, &Bound)> {
        let all = self.bound.iter().map(|(inode, bound)| (*inode, bound));
        all.filter(move |(_, bound)| bound.binding.kind == kind && bound.receives(address))
    }
}

pub(super) fn binding(socket: &Socket, kind: Kind, at: Endpoint) -> Binding {
    Binding {
        kind,
        reuses_address: socket.reuse_address().unwrap_or(false),
        reuses_port: socket.reuse_port().unwrap_or(false),
        is_v6_only: matches!(at, Endpoint::Internet(SocketAddr::V6(_)))
            && socket.only_v6().unwrap_or(false),
        at,
    }
}

/// Binds a socket to this address and a port that is free on both sides.
fn bind_to_free_port(
    socket: &Socket,
    ip: IpAddr,
    is_taken: impl Fn(u16) -> bool,
) -> io::Result<()> {
    let random = RandomState::new();
    let port =
        |attempt| FREE_PORTS.start() + (random.hash_one(attempt) % FREE_PORTS.len() as u64) as u16;
    let ports = (0..ATTEMPTS).map(port).filter(|port| !is_taken(*port));
    let mut results = ports
        .chain([0])
        .map(|port| socket.bind(&SocketAddr::new(ip, port).into()));
    let is_in_use = |result: &io::Result<()>| {
        result
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    };
    results
        .find(|result| !is_in_use(result))
        .unwrap_or(Err(error(libc::EADDRINUSE)))
}

impl Network {
    /// Has a new deputy bind all twins. An address that is taken at home by now serves the container alone.
    pub(in crate::host) fn restore_twins(&self) {
        for (inode, bound) in &lock(&self.table).twins.bound {
            let (twin, kind) = (Twin::Bound(*inode), bound.binding.kind);
            if let Endpoint::File(node) = bound.binding.at {
                self.announce_listener(twin, kind, node);
                continue;
            }
            let listen = bound.is_listening.then_some(Question::Listen(twin));
            for question in [Question::Bind(twin, bound.binding.clone())]
                .into_iter()
                .chain(listen)
            {
                self.questions.ask(question, |_, _| ());
            }
        }
    }

    pub(super) fn bind(
        &self,
        call: &Call<'_>,
        socket: &Socket,
        kind: Kind,
        at: SocketAddr,
    ) -> io::Result<Verdict> {
        if own_address(socket)?.port() != 0 {
            return Ok(Verdict::Proceed);
        }
        call.commit();
        let ip = at.ip().to_canonical();
        if ip.is_unspecified() {
            socket.attach_filter(&filters::NOT_FOREIGN)?;
        }
        if at.port() != 0 {
            let bind = || {
                lock(&self.table).datagrams.vacate(at.port());
                // The address is free at home, so only stand-ins can be in the way.
                socket.bind(&at.into()).or_else(|error| match kind {
                    Kind::Stream => tcp::bind_by_force(socket, at),
                    _ => Err(error),
                })
            };
            return self.bind_twin_first(
                call,
                socket,
                binding(socket, kind, Endpoint::Internet(at)),
                bind,
            );
        }
        self.change(|table| {
            if !ip.is_unspecified() && !table.addresses.is_local(ip) {
                return Err(error(libc::EADDRNOTAVAIL));
            }
            let ports = table
                .twins
                .bound
                .values()
                .filter_map(|bound| match bound.binding.at {
                    Endpoint::Internet(at) => Some(at.port()),
                    _ => None,
                });
            let taken = HashSet::from_iter(ports);
            bind_to_free_port(socket, at.ip(), |port| taken.contains(&port))?;
            let binding = binding(socket, kind, Endpoint::Internet(own_address(socket)?));
            let twin = Twin::Bound(inode(socket)?);
            table.twins.add(
                socket,
                Bound {
                    binding: binding.clone(),
                    file: None,
                    is_listening: false,
                    is_named: false,
                },
            )?;
            self.questions.ask(Question::Bind(twin, binding), |_, _| ());
            Ok(Verdict::Done)
        })
    }

    pub(super) fn bind_abstract(
        &self,
        call: &Call<'_>,
        socket: &Socket,
        kind: Kind,
        name: &[u8],
    ) -> io::Result<Verdict> {
        if !socket.local_addr()?.is_unnamed() {
            return Ok(Verdict::Proceed);
        }
        call.commit();
        let binding = binding(socket, kind, Endpoint::Abstract(name.to_vec().into()));
        self.bind_twin_first(call, socket, binding, || {
            socket.bind(&abstract_address(name)?)
        })
    }

    /// Calls `bind` when home has bound a twin.
    fn bind_twin_first(
        &self,
        call: &Call<'_>,
        socket: &Socket,
        binding: Binding,
        bind: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Verdict> {
        // The twin of a socket that has just been closed may have the address.
        self.catch_up();
        let twin = Twin::Bound(inode(socket)?);
        let answer = self
            .questions
            .ask(Question::Bind(twin, binding.clone()), |_, answer| answer);
        let bound = Bound {
            binding,
            file: None,
            is_listening: false,
            is_named: true,
        };
        call.await_result(&answer, false)
            .and_then(|answer| answer.map_err(error))
            .and_then(|_| bind())
            .and_then(|()| self.change(|table| table.twins.add(socket, bound)))
            .inspect_err(|_| self.tell(Notice::Close(twin)))
            .map(|()| Verdict::Done)
    }

    pub(super) fn listen(
        &self,
        call: &Call<'_>,
        socket: &Socket,
        kind: Kind,
    ) -> io::Result<Verdict> {
        let (backlog, inode) = (call.argument(1) as i32, inode(socket)?);
        let address = socket.local_addr()?;
        if kind == Kind::Datagram || socket.is_listener()? || socket.peer_addr().is_ok() {
            return Ok(Verdict::Proceed);
        } else if address.as_pathname().is_some() {
            return self.listen_at_file(call, socket, kind, backlog);
        } else if let Some(at) = address.as_socket().filter(|at| at.port() == 0) {
            self.bind(call, socket, kind, at)?;
        }
        let Some(is_named) = lock(&self.table)
            .twins
            .bound
            .get(&inode)
            .map(|bound| bound.is_named)
        else {
            return Ok(Verdict::Proceed);
        };
        // Before the twin, whose first connection may come at once.
        socket
            .listen(backlog)
            .or_else(|_| tcp::listen_beside_stand_ins(socket, backlog))?;
        self.change(|table| {
            _ = table
                .twins
                .bound
                .entry(inode)
                .and_modify(|bound| bound.is_listening = true)
        });
        let answer = self
            .questions
            .ask(Question::Listen(Twin::Bound(inode)), |_, answer| answer);
        if is_named {
            call.await_result(&answer, false)?.map_err(error)?;
        }
        Ok(Verdict::Done)
    }
}
