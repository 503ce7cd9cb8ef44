//! TCP connections among the processes of a checkpoint, with their unread data. A restart makes them anew on the
//! loopback interface: their former ports may be in TIME_WAIT.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use image::checkpoint::file::Writer;
use image::checkpoint::schema::{Socket, Target};
use nix::errno::Errno;
use nix::sys::socket::{self, MsgFlags};
use sys::tcp::{State, progress};

use super::{SocketKind, refill};
use crate::checkpoint::descriptors::Found;
use crate::checkpoint::{duplicate, has_event};

/// Most unread bytes of a socket: a new connection has room for them.
const UNREAD_BYTES_MAX: usize = 1 << 20;
/// Longest wait for an acknowledgement, which Linux delays by up to 200 ms.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the kind of a TCP socket. The error is the end of a sentence about it.
pub(super) fn kind(socket: OwnedFd) -> Result<SocketKind, &'static str> {
    let stream = TcpStream::from(socket);
    let state = progress(stream.as_fd()).map(|progress| progress.state);
    match (state, addresses(&stream)) {
        (Ok(State::Listening), _) => Ok(SocketKind::Endpoint),
        // It has never been connected.
        (Ok(State::Closed), _) if !has_event(&stream, libc::POLLRDHUP) => Ok(SocketKind::Endpoint),
        (Ok(State::Closed), _) => Ok(SocketKind::Tcp),
        (_, Some((own, peer))) if own.ip() == peer.ip() || peer.ip().is_loopback() => {
            Ok(SocketKind::Tcp)
        }
        (_, Some(_)) => Err("is a connection to another machine"),
        (_, None) => Err("is a connection that is being made"),
    }
}

/// Own address and that of the peer, as both ends agree on them.
fn addresses(stream: &TcpStream) -> Option<(SocketAddr, SocketAddr)> {
    let plain = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    Some((
        plain(stream.local_addr().ok()?),
        plain(stream.peer_addr().ok()?),
    ))
}

/// Own port and that of the peer, of each TCP socket that a process has open: proc_net(5).
pub(super) fn ports_in_use() -> Vec<(u16, u16)> {
    let open = sys::proc_text::tcp_sockets().filter(|socket| socket.inode != 0);
    open.map(|socket| (socket.local_address.port(), socket.remote_address.port()))
        .collect()
}

/// The connections of the processes of a checkpoint: the first socket of each, and the second if they hold it.
#[derive(Default)]
pub(in crate::checkpoint) struct Connections(Vec<(Held, Option<Held>)>);

struct Held {
    stream: TcpStream,
    /// Its descriptor, for messages.
    name: String,
    /// `None`: the connection has ended.
    addresses: Option<(SocketAddr, SocketAddr)>,
}

impl Connections {
    /// Adds a socket of [`SocketKind::Tcp`].
    pub(in crate::checkpoint) fn add(&mut self, found: &Found) -> io::Result<Target> {
        let stream = TcpStream::from(duplicate(found.pid, found.number)?);
        let held = Held {
            name: format!("{} of process {}", found.name(), found.pid),
            addresses: addresses(&stream),
            stream,
        };
        let first = held.addresses.and_then(|(own, peer)| {
            (self.0.iter()).position(|(first, _)| first.addresses == Some((peer, own)))
        });
        match first {
            Some(index) => self.0[index].1 = Some(held),
            None => self.0.push((held, None)),
        }
        Ok(Target::Connection {
            index: first.unwrap_or(self.0.len() - 1) as u32,
            is_second: first.is_some(),
        })
    }

    /// Describes the connections, and appends their unread data, which stay in them.
    ///
    /// # Errors
    /// Also if another process has the peer of one.
    pub(in crate::checkpoint) fn save(
        self,
        writer: &mut Writer<&File>,
    ) -> anyhow::Result<Vec<[Socket; 2]>> {
        let save = |(first, second): (Held, Option<Held>)| {
            ensure!(
                second.is_some() || first.is_widowed(),
                "{} is a connection to a process that is not saved, or has not accepted it yet",
                first.name
            );
            // Both before either is read: otherwise data could arrive in between.
            if let Some(second) = &second {
                first.await_delivery()?;
                second.await_delivery()?;
            }
            let second = second.map(|second| second.save(writer)).transpose()?;
            Ok([first.save(writer)?, second.unwrap_or_default()])
        };
        self.0.into_iter().map(save).collect()
    }
}

impl Held {
    /// Whether the peer is closed, and all that it has sent has arrived.
    fn is_widowed(&self) -> bool {
        let is_open = |(own, peer): (SocketAddr, SocketAddr)| {
            ports_in_use().contains(&(peer.port(), own.port()))
        };
        has_event(&self.stream, libc::POLLRDHUP) && !self.addresses.is_some_and(is_open)
    }

    /// Waits until the peer has all that this socket has sent: only a privileged process can read a send queue.
    fn await_delivery(&self) -> anyhow::Result<()> {
        let since = Instant::now();
        while !progress(self.stream.as_fd())?.is_delivered {
            ensure!(
                since.elapsed() < ACKNOWLEDGEMENT_TIMEOUT,
                "{} has sent more than its peer has room for: try again later",
                self.name
            );
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    fn save(&self, writer: &mut Writer<&File>) -> anyhow::Result<Socket> {
        let mut unread = vec![0; UNREAD_BYTES_MAX + 1];
        let flags = MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT;
        // Receiving would take the error away from the program.
        ensure!(
            !has_event(&self.stream, libc::POLLERR),
            "{} has failed, and the process has not learned that yet",
            self.name
        );
        let bytes = match socket::recv(self.stream.as_raw_fd(), &mut unread, flags) {
            Err(Errno::EAGAIN | Errno::ENOTCONN) => 0,
            bytes => bytes.with_context(|| format!("read {}", self.name))?,
        };
        ensure!(
            bytes <= UNREAD_BYTES_MAX,
            "{} has over 1 MiB of unread data: try again later",
            self.name
        );
        Ok(Socket {
            unread: writer.append(&unread[..bytes])?,
            send_bytes: 0,
            is_shut: progress(self.stream.as_fd())?.state != State::Sending,
        })
    }
}

/// Makes a connection with its unread data; `checkpoint` is the content of that file.
pub(in crate::checkpoint) fn make(saved: &[Socket; 2], checkpoint: &[u8]) -> io::Result<[File; 2]> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let first = TcpStream::connect(listener.local_addr()?)?;
    let second = loop {
        // Any user may connect meanwhile.
        let (second, from) = listener.accept()?;
        if from == first.local_addr()? {
            break second;
        }
    };
    first.set_nodelay(true)?;
    second.set_nodelay(true)?;
    let ends = [first, second].map(OwnedFd::from);
    for (index, end) in ends.iter().enumerate() {
        refill(end, &saved[index], &saved[1 - index], checkpoint)?;
    }
    Ok(ends.map(File::from))
}
