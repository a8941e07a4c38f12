//! Ports for servers that cannot listen on port 0, or whose port must be known before they start.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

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
        bind_udp(*port).is_some() && TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()
    };
    // Each process starts elsewhere, so that a port is not reused right after its test has ended.
    let start = (std::process::id() % u32::from(COUNT)) as u16;
    (start..COUNT).chain(0..start).map(|offset| FIRST + offset).find(reserve).expect("a port should be free")
}

#[cfg(test)]
mod tests {
    #[test]
    fn unused_port_is_not_returned_again() {
        assert_ne!(super::free_port(), super::free_port());
    }
}
