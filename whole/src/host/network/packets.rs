//! Raw sockets on the container's loopback: they capture the datagrams of jobs, and send packets in the names of other machines.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};

use etherparse::icmpv4::DestUnreachableHeader as Why4;
use etherparse::icmpv6::DestUnreachableCode as Why6;
use etherparse::{
    Icmpv4Type, Icmpv6Type, IpHeaders, Ipv4Slice, PacketBuilder, PacketBuilderStep, UdpSlice,
};
use nix::poll::PollFlags;
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrIn6, recv, recvmsg, setsockopt, sockopt,
};
use socket2::{Domain, Socket, Type};

use super::filters;
use super::sockets::Factory;
use crate::shared::threads;

const HOPS: u8 = 64;
/// Room for any packet.
pub(super) const BYTES_MAX: usize = 66 << 10;
/// Asked for as the buffer of captured datagrams. The host has its limit.
const BUFFER_BYTES: usize = 16 << 20;

/// The sender and the receiver of a packet. They have the same family.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ends {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
}

impl Ends {
    pub(super) fn reversed(self) -> Ends {
        Ends {
            from: self.to,
            to: self.from,
        }
    }

    fn header(self) -> Option<PacketBuilderStep<IpHeaders>> {
        match (self.from.ip(), self.to.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                Some(PacketBuilder::ipv4(from.octets(), to.octets(), HOPS))
            }
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                Some(PacketBuilder::ipv6(from.octets(), to.octets(), HOPS))
            }
            _ => None,
        }
    }

    fn datagram(self, bytes: &[u8]) -> Option<Vec<u8>> {
        let (header, mut packet) = (
            self.header()?.udp(self.from.port(), self.to.port()),
            Vec::new(),
        );
        header.write(&mut packet, bytes).ok().map(|()| packet)
    }

    /// Returns a segment with this sequence `number`: a SYN, or a reset that `acknowledges` one.
    fn segment(self, number: u32, acknowledges: Option<u32>) -> Option<Vec<u8>> {
        let (header, mut packet) = (
            self.header()?
                .tcp(self.from.port(), self.to.port(), number, 0),
            Vec::new(),
        );
        let header = match acknowledges {
            Some(next) => header.rst().ack(next),
            None => header.syn(),
        };
        header.write(&mut packet, &[]).ok().map(|()| packet)
    }

    /// Returns the ICMP message by which the sender of this `packet` gets this errno, or a similar one.
    fn unreachable(self, packet: &[u8], errno: i32) -> Option<Vec<u8>> {
        let (why4, why6) = match errno {
            libc::ECONNREFUSED => (Why4::Port, Why6::Port),
            libc::ENETUNREACH | libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT => {
                (Why4::NetworkProhibited, Why6::NoRoute)
            }
            libc::EACCES | libc::EPERM => (Why4::FilterProhibited, Why6::Prohibited),
            _ => (Why4::HostProhibited, Why6::Address),
        };
        let (header, mut message) = (self.reversed().header()?, Vec::new());
        let written = match self.from.is_ipv6() {
            false => header
                .icmpv4(Icmpv4Type::DestinationUnreachable(why4))
                .write(&mut message, packet),
            true => header
                .icmpv6(Icmpv6Type::DestinationUnreachable(why6))
                .write(&mut message, packet),
        };
        written.ok().map(|()| message)
    }
}

/// The raw sockets of one family.
struct Raw {
    capture: Socket,
    inject: Socket,
}

impl Raw {
    fn open(factory: &Factory, domain: Domain) -> io::Result<Raw> {
        let capture = factory.make(domain, Type::RAW, libc::IPPROTO_UDP)?;
        capture.attach_filter(&filters::OF_JOBS)?;
        capture.set_recv_buffer_size(BUFFER_BYTES)?;
        if domain == Domain::IPV6 {
            setsockopt(&capture, sockopt::Ipv6RecvPacketInfo, &true)?;
        }
        let inject = factory.make(domain, Type::RAW, libc::IPPROTO_RAW)?;
        inject.set_mark(filters::OWN_MARK)?;
        Ok(Raw { capture, inject })
    }
}

pub(super) struct Wire {
    v4: Raw,
    /// `None`: the host has no IPv6.
    v6: Option<Raw>,
}

impl Wire {
    pub(super) fn open(factory: &Factory) -> io::Result<Wire> {
        Ok(Wire {
            v4: Raw::open(factory, Domain::IPV4)?,
            v6: Raw::open(factory, Domain::IPV6).ok(),
        })
    }

    pub(super) fn await_datagram(&self) {
        let both = [Some(&self.v4), self.v6.as_ref()];
        threads::poll(
            both.map(|raw| Some((raw?.capture.as_fd(), PollFlags::POLLIN))),
            None,
        );
    }

    /// Returns the next datagram that a job has sent, if there is one.
    pub(super) fn capture<'a>(&self, room: &'a mut [u8]) -> Option<(Ends, &'a [u8])> {
        let (from, to, udp): (IpAddr, IpAddr, _) =
            match recv(self.v4.capture.as_raw_fd(), room, MsgFlags::empty()) {
                Ok(bytes) => {
                    let packet = Ipv4Slice::from_slice(&room[..bytes]).ok()?;
                    let header = packet.header();
                    (
                        header.source_addr().into(),
                        header.destination_addr().into(),
                        packet.payload().payload,
                    )
                }
                Err(_) => {
                    let (mut parts, mut control) =
                        ([IoSliceMut::new(room)], nix::cmsg_space!(libc::in6_pktinfo));
                    let socket = self.v6.as_ref()?.capture.as_raw_fd();
                    let message = recvmsg::<SockaddrIn6>(
                        socket,
                        &mut parts,
                        Some(&mut control),
                        MsgFlags::empty(),
                    )
                    .ok()?;
                    let ControlMessageOwned::Ipv6PacketInfo(info) = message.cmsgs().ok()?.next()?
                    else {
                        return None;
                    };
                    let (from, bytes) = (message.address?.ip(), message.bytes);
                    (from.into(), info.ipi6_addr.s6_addr.into(), &room[..bytes])
                }
            };
        let udp = UdpSlice::from_slice_lax(udp).ok()?;
        let ends = Ends {
            from: (from, udp.source_port()).into(),
            to: (to, udp.destination_port()).into(),
        };
        Some((ends, udp.payload()))
    }

    /// A packet that cannot be built or sent is lost, as on any network.
    fn send(&self, to: SocketAddr, packet: Option<Vec<u8>>) {
        let raw = if to.is_ipv6() {
            self.v6.as_ref()
        } else {
            Some(&self.v4)
        };
        if let Some((raw, packet)) = raw.zip(packet) {
            let _ = raw
                .inject
                .send_to(&packet, &SocketAddr::new(to.ip(), 0).into());
        }
    }

    pub(super) fn send_datagram(&self, ends: Ends, bytes: &[u8]) {
        self.send(ends.to, ends.datagram(bytes));
    }

    /// Tells a job's socket that a datagram has failed with this errno.
    pub(super) fn refuse_datagram(&self, ends: Ends, errno: i32) {
        self.send(
            ends.from,
            ends.datagram(&[])
                .and_then(|sent| ends.unreachable(&sent, errno)),
        );
    }

    /// Tells a job's socket that its connection has failed with this errno. `next` is the sequence number behind its SYN.
    pub(super) fn refuse_connection(&self, ends: Ends, next: u32, errno: i32) {
        if errno == libc::ECONNREFUSED {
            return self.send(ends.from, ends.reversed().segment(1, Some(next)));
        }
        let sent = ends.segment(next.wrapping_sub(1), None);
        let message = sent.and_then(|sent| ends.unreachable(&sent, errno));
        // The kernel only notes a message that comes while a thread is within a call on the socket.
        self.send(ends.from, message.clone());
        std::thread::sleep(std::time::Duration::from_millis(1));
        self.send(ends.from, message);
    }
}
