//! What the host has besides Open vSwitch: addresses with their devices, and kernel modules.

use std::net::IpAddr;
use std::path::Path;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;

/// Modules that forward packets and build tunnels. A kernel with `openvswitch` built in does not show that one.
const MODULES: [&str; 3] = ["openvswitch", "geneve", "vxlan"];

/// An address of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    pub ip: IpAddr,
    /// The network device that has it.
    pub device: String,
    /// Largest packet that the device sends, in bytes.
    pub mtu: Option<i64>,
    /// Its prefix is /32 or /128.
    pub is_alone: bool,
}

/// The addresses of this node. Those with a host prefix come last: they may be virtual, and move to another node.
pub fn read_addresses() -> Vec<Address> {
    let ip = |address: SockaddrStorage| {
        let v4 = address
            .as_sockaddr_in()
            .map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| {
            address
                .as_sockaddr_in6()
                .map(|address| IpAddr::V6(address.ip()))
        })
    };
    let addresses = getifaddrs().into_iter().flatten().filter_map(|interface| {
        let is_alone = interface.netmask.and_then(ip).is_some_and(is_of_one_host);
        Some(Address {
            ip: ip(interface.address?)?,
            device: interface.interface_name,
            mtu: None,
            is_alone,
        })
    });
    let mut addresses = in_order(addresses.collect());
    for address in &mut addresses {
        let mtu = std::fs::read_to_string(format!("/sys/class/net/{}/mtu", address.device));
        address.mtu = mtu.ok().and_then(|text| text.trim().parse().ok());
    }
    addresses
}

/// Drops IPv6 link-local addresses, which reach no other chassis, and puts those with a host prefix last.
fn in_order(mut addresses: Vec<Address>) -> Vec<Address> {
    addresses.retain(|address| !matches!(address.ip, IpAddr::V6(ip) if ip.is_unicast_link_local()));
    addresses.sort_by_key(|address| address.is_alone);
    addresses
}

/// The mask of an address without a network: keepalived, kube-vip and kube-proxy give such ones to virtual addresses, which belong
/// to another node tomorrow, or to all nodes. On hosts that route by BGP the node's own has it too.
fn is_of_one_host(mask: IpAddr) -> bool {
    match mask {
        IpAddr::V4(mask) => mask.is_broadcast(),
        IpAddr::V6(mask) => u128::from(mask) == u128::MAX,
    }
}

/// The kernel's hostname. A pod on the host network shares it with the host.
pub fn read_hostname() -> Option<String> {
    let text = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(text.trim().to_owned())
}

/// Those of [`MODULES`] that the kernel has not loaded.
pub fn read_missing_modules() -> Vec<&'static str> {
    MODULES
        .into_iter()
        .filter(|module| !Path::new("/sys/module").join(module).exists())
        .collect()
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// An address on `eth1`; `/32` makes it one without a network.
    pub fn address(text: &str) -> Address {
        let ip = text.trim_end_matches("/32").parse().unwrap();
        Address {
            ip,
            device: "eth1".into(),
            mtu: None,
            is_alone: text.ends_with("/32"),
        }
    }

    #[test]
    fn field34_a_virtual_address_comes_after_the_nodes_own() {
        let given = [
            ("10.20.0.100", "255.255.255.255"),
            ("fe80::1", "ffff:ffff:ffff:ffff::"),
            ("10.20.0.11", "255.255.255.0"),
            ("2001:db8::100", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"),
            ("2001:db8::11", "ffff:ffff:ffff:ffff::"),
        ];
        let given = given.map(|(ip, mask)| Address {
            is_alone: is_of_one_host(mask.parse().unwrap()),
            ..address(ip)
        });
        let found = in_order(given.to_vec());
        let found: Vec<String> = found.iter().map(|address| address.ip.to_string()).collect();
        assert_eq!(
            found,
            ["10.20.0.11", "2001:db8::11", "10.20.0.100", "2001:db8::100"]
        );
    }

    #[test]
    fn the_loopback_device_is_read_with_its_mtu() {
        let loopback = read_addresses()
            .into_iter()
            .find(|address| address.ip.is_loopback())
            .unwrap();
        assert_eq!(loopback.device, "lo");
        assert!(loopback.mtu.is_some_and(|mtu| mtu >= 1500), "{loopback:?}");
    }
}
