//! The addresses by which other machines may reach this one.

use std::net::IpAddr;

/// Whether an address means this machine to others, too.
pub(crate) fn is_external(address: &IpAddr) -> bool {
    let is_of_link = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    !address.is_loopback() && !is_of_link
}

/// Returns those of all network interfaces.
pub(crate) fn addresses() -> impl Iterator<Item = IpAddr> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let addresses = interfaces.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address
            .as_sockaddr_in()
            .map(|address| IpAddr::from(address.ip()));
        v4.or(address.as_sockaddr_in6().map(|address| address.ip().into()))
    });
    addresses.filter(is_external)
}
