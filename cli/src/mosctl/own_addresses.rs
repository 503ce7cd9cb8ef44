//! Addresses under which another machine may reach this one, the likeliest first.

use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

/// Beginnings of the names of interfaces that lead to containers and virtual machines on this one.
const INTERNAL: [&str; 12] = [
    "docker", "br-", "veth", "virbr", "vnet", "vmnet", "vboxnet", "lxc", "lxd", "cni", "flannel",
    "cali",
];

/// An address with the facts that decide how likely it is.
#[derive(Debug, Clone, PartialEq)]
struct Candidate {
    interface: String,
    address: IpAddr,
}

/// Addresses of this machine on which a daemon hears that listens on `listen`.
pub(crate) fn find(listen: IpAddr) -> Vec<IpAddr> {
    if !listen.is_unspecified() {
        return vec![listen];
    }
    let mut found = Vec::new();
    for interface in getifaddrs().into_iter().flatten() {
        let is_up = interface.flags.contains(InterfaceFlags::IFF_UP);
        let storage = interface.address.filter(|_| is_up);
        let v4 = storage.and_then(|s| Some(IpAddr::from(s.as_sockaddr_in()?.ip())));
        let v6 = storage.and_then(|s| Some(IpAddr::from(s.as_sockaddr_in6()?.ip())));
        let address = v4.or(v6);
        found.extend(address.map(|address| Candidate {
            interface: interface.interface_name,
            address,
        }));
    }
    let routes = procfs::net::route().unwrap_or_default();
    let defaults = routes
        .iter()
        .filter(|route| route.destination.is_unspecified());
    let default = defaults.min_by_key(|route| (route.metrics, &route.iface));
    rank(found, default.map(|route| &*route.iface))
}

fn rank(mut found: Vec<Candidate>, default: Option<&str>) -> Vec<IpAddr> {
    let is_local = |address: &IpAddr| match address {
        IpAddr::V4(address) => address.is_loopback() || address.is_link_local(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unicast_link_local(),
    };
    found.retain(|candidate| !is_local(&candidate.address));
    found.sort_by_key(|Candidate { interface, address }| {
        let is_internal = INTERNAL.iter().any(|start| interface.starts_with(start));
        (
            is_internal,
            Some(interface.as_str()) != default,
            address.is_ipv6(),
        )
    });
    found
        .into_iter()
        .map(|candidate| candidate.address)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_that_others_reach_comes_first() {
        let found = [
            ("lo", "127.0.0.1"),
            ("docker0", "172.17.0.1"),
            ("eth0", "192.168.7.2"),
            ("eth1", "fe80::1"),
            ("eth1", "fd00::2"),
            ("eth1", "10.0.0.2"),
        ];
        let found = found.map(|(interface, address)| Candidate {
            interface: interface.to_owned(),
            address: address.parse().unwrap(),
        });
        let expected = ["10.0.0.2", "fd00::2", "192.168.7.2", "172.17.0.1"];
        let expected = expected.map(|address| address.parse::<IpAddr>().unwrap());
        assert_eq!(rank(found.to_vec(), Some("eth1")), expected);
    }
}
