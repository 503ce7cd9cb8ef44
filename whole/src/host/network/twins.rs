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
use crate::host::calls::{Call, Verdict};
use crate::shared::error;
use crate::shared::sockets::{Binding, Endpoint, Kind, Notice, Twin, abstract_address};
use crate::shared::wire::Question;

/// The ports that are given out for port 0, each range with the number of attempts. Both kernels take their own ports
/// from the second range, so the first is likelier to be free.
const FREE_PORTS: [(RangeInclusive<u16>, u64); 2] = [(61_000..=65_535, 8), (32_768..=60_999, 120)];

pub(super) struct Bound {
    pub(super) binding: Binding,
    /// That of a Unix socket, with `O_PATH`.
    pub(super) file: Option<OwnedFd>,
    pub(super) is_listening: bool,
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
        is_unnamed: false,
    }
}

/// Returns random ports to try for port 0.
fn candidates() -> impl Iterator<Item = u16> {
    FREE_PORTS.into_iter().flat_map(|(ports, attempts)| {
        let random = RandomState::new();
        (0..attempts).map(move |attempt| {
            ports.start() + (random.hash_one(attempt) % ports.len() as u64) as u16
        })
    })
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
            // Connections of the former twin may still have the port.
            let binding = Binding {
                is_unnamed: false,
                ..bound.binding.clone()
            };
            for question in [Question::Bind(twin, binding)].into_iter().chain(listen) {
                self.questions.ask(question, |_, _| ());
            }
        }
    }

    pub(super) fn bind(
        &self,
        call: &Call<'_>,
        socket: &Socket,
        kind: Kind,
        mut at: SocketAddr,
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
        if !ip.is_unspecified() && !self.is_local((ip, 0).into()) {
            return Err(error(libc::EADDRNOTAVAIL));
        }
        let is_taken = |port| {
            let has_it =
                |it: &Bound| matches!(it.binding.at, Endpoint::Internet(at) if at.port() == port);
            lock(&self.table).twins.bound.values().any(has_it)
        };
        for port in candidates().filter(|port| !is_taken(*port)) {
            at.set_port(port);
            let binding = Binding {
                is_unnamed: true,
                ..binding(socket, kind, Endpoint::Internet(at))
            };
            match self.bind_twin_first(call, socket, binding, || socket.bind(&at.into())) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                result => return result,
            }
        }
        Err(error(libc::EADDRINUSE))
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
            .map(|bound| !bound.binding.is_unnamed)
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
