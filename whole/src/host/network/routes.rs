//! The container's interfaces: one with home's addresses, and a loopback on which all others are local, too.
//! rtnetlink(7).

use std::io::{self, Read};
use std::net::IpAddr;

use socket2::Type;

use super::sockets::Factory;
use crate::shared::error;
use crate::shared::sockets::Addresses;

/// Packets to other machines have this hop limit, by which a [filter](super::filters) knows them.
pub(super) const FOREIGN_HOPS: u8 = 173;
const LOOPBACK: [u8; 4] = 1u32.to_ne_bytes();
/// The index of the interface that has home's addresses. No packet leaves by it, but some programs ignore the loopback.
const OUTER: [u8; 4] = 2u32.to_ne_bytes();
/// The kinds that it may have, each of which a kernel may lack.
const OUTER_KINDS: [&[u8]; 2] = [b"dummy", b"bridge"];
const RTAX_HOPLIMIT: u16 = 10;
const HEADER_BYTES: usize = size_of::<libc::nlmsghdr>();

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len() as u16;
    let padding = &[0; 3][..value.len().wrapping_neg() % 4];
    [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        value,
        padding,
    ]
    .concat()
}

fn family_and_octets(address: IpAddr) -> (u8, Vec<u8>) {
    match address {
        IpAddr::V4(address) => (libc::AF_INET as u8, address.octets().to_vec()),
        IpAddr::V6(address) => (libc::AF_INET6 as u8, address.octets().to_vec()),
    }
}

fn request(factory: &Factory, kind: u16, parts: &[&[u8]]) -> io::Result<()> {
    let creates = [libc::RTM_NEWLINK, libc::RTM_NEWADDR, libc::RTM_NEWROUTE].contains(&kind);
    let flags =
        libc::NLM_F_REQUEST | libc::NLM_F_ACK | if creates { libc::NLM_F_CREATE } else { 0 };
    let body = parts.concat();
    let length = (HEADER_BYTES + body.len()) as u32;
    let message = [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &(flags as u16).to_ne_bytes(),
        &[0; 8],
        &body,
    ];
    let mut socket = factory.make(libc::AF_NETLINK.into(), Type::RAW, libc::NETLINK_ROUTE)?;
    socket.send(&message.concat())?;
    let mut answer = [0; HEADER_BYTES + 4];
    socket.read_exact(&mut answer)?;
    match answer.last_chunk().copied().map(i32::from_ne_bytes) {
        Some(errno @ ..0) => Err(error(-errno)),
        _ => Ok(()),
    }
}

pub(super) fn bring_up(factory: &Factory) -> io::Result<()> {
    let up = (libc::IFF_UP as u32).to_ne_bytes();
    // Otherwise the datagrams of one send with `UDP_SEGMENT` would be captured as one.
    let segments = attribute(libc::IFLA_GSO_MAX_SEGS, &1u32.to_ne_bytes());
    let name = attribute(libc::IFLA_IFNAME, b"eth0\0");
    // Without one the loopback gets the addresses.
    OUTER_KINDS.into_iter().any(|kind| {
        let kind = attribute(libc::IFLA_LINKINFO, &attribute(libc::IFLA_INFO_KIND, kind));
        request(
            factory,
            libc::RTM_NEWLINK,
            &[&[0; 4], &OUTER, &up, &up, &name, &kind],
        )
        .is_ok()
    });
    request(
        factory,
        libc::RTM_NEWLINK,
        &[&[0; 4], &LOOPBACK, &up, &up, &segments],
    )
}

fn change_address(factory: &Factory, kind: u16, address: IpAddr) -> io::Result<()> {
    let (family, octets) = family_and_octets(address);
    let header = [
        family,
        8 * octets.len() as u8,
        libc::IFA_F_NODAD as u8,
        libc::RT_SCOPE_UNIVERSE,
    ];
    let local = attribute(libc::IFA_LOCAL, &octets);
    let change = |interface: [u8; 4]| request(factory, kind, &[&header, &interface, &local]);
    // An IPv6 address on an interface without a carrier cannot be used.
    change(if address.is_ipv4() { OUTER } else { LOOPBACK }).or_else(|_| change(LOOPBACK))
}

/// Changes the default route of the family of this `source` address.
fn change_route(factory: &Factory, kind: u16, source: IpAddr) -> io::Result<()> {
    let (family, octets) = family_and_octets(source);
    let header = [
        family,
        0,
        0,
        0,
        libc::RT_TABLE_LOCAL,
        libc::RTPROT_STATIC,
        libc::RT_SCOPE_HOST,
        libc::RTN_LOCAL,
        0,
        0,
        0,
        0,
    ];
    let hops = attribute(RTAX_HOPLIMIT, &u32::from(FOREIGN_HOPS).to_ne_bytes());
    let attributes = [
        attribute(libc::RTA_OIF, &LOOPBACK),
        attribute(libc::RTA_PREFSRC, &octets),
        attribute(libc::RTA_METRICS, &hops),
    ];
    request(factory, kind, &[&header, &attributes.concat()])
}

/// Replaces home's `former` addresses. Without an address of a family no other machine can be reached by that family, as at home.
pub(super) fn follow(factory: &Factory, former: &Addresses, present: &Addresses) {
    let primaries = |all: &Addresses| [false, true].map(|is_v6| all.primary(is_v6));
    let routes =
        std::iter::zip(primaries(former), primaries(present)).filter(|(old, new)| old != new);
    let (old_routes, new_routes): (Vec<_>, Vec<_>) = routes.unzip();
    let only_in = |one: &Addresses, other: &Addresses| {
        Vec::from_iter(
            one.0
                .iter()
                .copied()
                .filter(|address| !other.0.contains(address)),
        )
    };
    // A host without IPv6 refuses those of that family, and so do its sockets.
    for source in old_routes.into_iter().flatten() {
        let _ = change_route(factory, libc::RTM_DELROUTE, source);
    }
    for address in only_in(former, present) {
        let _ = change_address(factory, libc::RTM_DELADDR, address);
    }
    for address in only_in(present, former) {
        let _ = change_address(factory, libc::RTM_NEWADDR, address);
    }
    for source in new_routes.into_iter().flatten() {
        let _ = change_route(factory, libc::RTM_NEWROUTE, source);
    }
}
