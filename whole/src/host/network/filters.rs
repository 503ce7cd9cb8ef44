//! Socket filters, socket(7). A filter of TCP or UDP sees a packet from that protocol's header on.

use libc::{BPF_ABS, BPF_B, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W};
use socket2::SockFilter;

use super::routes::FOREIGN_HOPS;

/// The mark of the packets that this process sends.
pub(super) const OWN_MARK: u32 = 0x686e;

const fn load(size: u32, offset: i32) -> SockFilter {
    SockFilter::new(
        (BPF_LD | size | BPF_ABS) as u16,
        0,
        0,
        offset.cast_unsigned(),
    )
}

/// Skips so many instructions if a `test` with `value` holds, and if not.
const fn skip(test: u32, value: u32, then: u8, otherwise: u8) -> SockFilter {
    SockFilter::new((BPF_JMP | test) as u16, then, otherwise, value)
}

const DROP: SockFilter = SockFilter::new(BPF_RET as u16, 0, 0, 0);
const ACCEPT: SockFilter = SockFilter::new(BPF_RET as u16, 0, 0, u32::MAX);

pub(super) const NOTHING: [SockFilter; 1] = [DROP];

pub(super) const OF_JOBS: [SockFilter; 4] = [
    load(BPF_W, libc::SKF_AD_OFF + libc::SKF_AD_MARK),
    skip(BPF_JEQ, OWN_MARK, 0, 1),
    DROP,
    ACCEPT,
];

/// For a TCP socket that connects: drops the reset by which the host's kernel says that nobody listens. That has the sequence number 0.
pub(super) const NO_REFUSAL: [SockFilter; 6] = [
    load(BPF_B, 13),
    skip(BPF_JSET, 0x04, 0, 3),
    load(BPF_W, 4),
    skip(BPF_JEQ, 0, 0, 1),
    DROP,
    ACCEPT,
];

/// For a socket with the wildcard address: drops what is meant for the same port of another machine. One bit of the version tells
/// IPv6 from IPv4.
pub(super) const NOT_FOREIGN: [SockFilter; 8] = [
    load(BPF_B, libc::SKF_NET_OFF),
    skip(BPF_JSET, 0x20, 0, 2),
    load(BPF_B, libc::SKF_NET_OFF + 7),
    skip(BPF_JEQ, FOREIGN_HOPS as u32, 2, 3),
    load(BPF_B, libc::SKF_NET_OFF + 8),
    skip(BPF_JEQ, FOREIGN_HOPS as u32, 0, 1),
    DROP,
    ACCEPT,
];
