//! Ports for servers that cannot listen on port 0, or whose port must be known before they start.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, UdpSocket};

use crate::wait::eventually;

/// The first port and the number of ports. They and their lock ports are below the ephemeral range of Linux,
/// so the kernel never assigns one of them to another socket.
const FIRST: u16 = 20_000;
const COUNT: u16 = 6_000;

/// Returns a loopback port that is free for TCP and UDP. No other call, in this or another process, returns
/// the same port until this process exits.
pub fn free_port() -> u16 {
    let bind_udp = |port| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok();
    let reserve = |port: &u16| {
        // A socket on a second port serves as the lock. Unlike a lock file, it leaves nothing behind.
        let Some(lock) = bind_udp(port + COUNT) else { return false };
        std::mem::forget(lock);
        let is_free = bind_udp(*port).is_some() && TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();

        // A child that another thread is starting holds copies of those two sockets until its `exec`.
        is_free && !is_bound(SocketAddrV4::new(Ipv4Addr::LOCALHOST, *port))
    };
    // Each process starts elsewhere, so that a port is not reused right after its test has ended.
    let start = (std::process::id() % u32::from(COUNT)) as u16;
    (start..COUNT).chain(0..start).map(|offset| FIRST + offset).find(reserve).expect("a port should be free")
}

/// Waits until the sockets that this process has closed at an IPv4 address are gone. A child that another thread
/// is starting holds copies of them until its `exec`.
#[track_caller]
pub fn wait_until_unbound(address: SocketAddr) {
    if let SocketAddr::V4(address) = address {
        eventually(&format!("{address} is free"), || !is_bound(address));
    }
}

/// Returns whether Linux lists a UDP socket or a TCP listener at exactly this address.
fn is_bound(address: SocketAddrV4) -> bool {
    const LISTENING: &str = "0A";

    let local = format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port());
    ["udp", "tcp"].into_iter().any(|protocol| {
        let Ok(table) = File::open(format!("/proc/net/{protocol}")) else { return false };
        let rows = BufReader::new(table).lines().skip(1).map_while(Result::ok);

        // Listeners come first, and thousands of connections may follow.
        rows.take_while(|row| protocol == "udp" || row.split_whitespace().nth(3) == Some(LISTENING))
            .any(|row| row.split_whitespace().nth(1) == Some(local.as_str()))
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn unused_port_is_not_returned_again() {
        assert_ne!(super::free_port(), super::free_port());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn bound_sockets_are_found() {
        use super::*;

        let address = || SocketAddrV4::new(Ipv4Addr::LOCALHOST, free_port());
        let (udp, tcp) = (address(), address());
        let sockets = (UdpSocket::bind(udp).unwrap(), TcpListener::bind(tcp).unwrap());
        assert!(is_bound(udp) && is_bound(tcp));

        drop(sockets);
        wait_until_unbound(udp.into());
        wait_until_unbound(tcp.into());
    }
}
