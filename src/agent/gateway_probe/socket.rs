//! A packet(7) socket on an uplink, beside Open vSwitch. It requires `CAP_NET_RAW`.

use std::io::{self, Read};
use std::os::fd::AsRawFd;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{LinkAddr, bind, setsockopt};
use nix::{libc, setsockopt_impl, sockopt_impl};
use socket2::{Domain, SockFilter, Socket, Type};

use super::frames::Mac;

/// Longer than any answer.
const MAX_FRAME_BYTES: usize = 256;
/// Limits the work that a flood of frames causes.
const MAX_FRAMES_PER_READ: usize = 256;
/// The offsets in a frame of the destination address, and of the target hardware address of ARP.
/// Some devices broadcast their ARP replies.
const ADDRESS_OFFSETS: [u32; 2] = [0, 32];

sockopt_impl!(
    /// Without it, the kernel clones every frame that the interface sends.
    IgnoreOutgoing,
    SetOnly,
    libc::SOL_PACKET,
    libc::PACKET_IGNORE_OUTGOING,
    bool
);

/// Sends frames on one interface, and receives those for the probe's addresses.
pub struct PacketSocket(Socket);

impl PacketSocket {
    /// Opens a socket for frames to `mac`, regardless of its first and last byte.
    pub fn open(interface: &str, mac: Mac) -> io::Result<Self> {
        // Open vSwitch consumes a frame before the sockets of a single protocol get it.
        let protocol = i32::from((libc::ETH_P_ALL as u16).to_be());
        let address = find_address(interface)?;
        let socket = Socket::new(
            Domain::PACKET,
            Type::RAW.nonblocking(),
            Some(protocol.into()),
        )?;
        socket.attach_filter(&filter(mac))?;
        bind(socket.as_raw_fd(), &address)?;
        // Linux has had this option since 4.20.
        let _ = setsockopt(&socket, IgnoreOutgoing, &true);
        Ok(Self(socket))
    }

    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        self.0.send(frame).map(drop)
    }

    /// Returns the frames that have arrived, without waiting.
    pub fn receive(&self) -> Vec<Vec<u8>> {
        let mut frames = Vec::new();
        let mut buffer = [0; MAX_FRAME_BYTES];
        while frames.len() < MAX_FRAMES_PER_READ
            && let Ok(length) = (&self.0).read(&mut buffer)
        {
            frames.push(buffer.iter().copied().take(length).collect());
        }
        frames
    }
}

fn find_address(interface: &str) -> io::Result<LinkAddr> {
    let mut entries = getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let address = entries.find_map(|entry| entry.address?.as_link_addr().copied());
    address.ok_or_else(|| io::Error::other("the kernel has no such device"))
}

/// A classic BPF program, so that the kernel does not copy the traffic of the uplink.
fn filter([_, middle @ .., _]: Mac) -> [SockFilter; 6] {
    const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
    const SKIP_IF_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;

    let expected = u32::from_be_bytes(middle);
    let [ethernet, arp] = ADDRESS_OFFSETS.map(|offset| offset + 1);
    [
        SockFilter::new(LOAD, 0, 0, ethernet),
        SockFilter::new(SKIP_IF_EQUAL, 3, 0, expected),
        SockFilter::new(LOAD, 0, 0, arp),
        SockFilter::new(SKIP_IF_EQUAL, 1, 0, expected),
        SockFilter::new(RETURN, 0, 0, 0),
        SockFilter::new(RETURN, 0, 0, MAX_FRAME_BYTES as u32),
    ]
}
