//! The error queue of a UDP socket on Linux (`IP_RECVERR`, see `ip(7)`). On an unconnected socket, this is
//! the only way to learn *which* destination reported a closed port.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, SocketAddrV4, SocketAddrV6, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::libc::{SO_EE_ORIGIN_ICMP, SO_EE_ORIGIN_ICMP6, sock_extended_err};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};

/// The size of the buffer for the ancillary data (control messages) that comes with a socket error. It holds
/// the error, its sender, and the data that quinn requests with each datagram (addresses, ECN marks). These
/// total about 160 bytes on a dual-stack socket.
const CONTROL_BYTES: usize = 512;

/// Enables the error queue of `socket`, so that ICMP errors for its datagrams are kept.
pub(super) fn enable(socket: &UdpSocket) -> io::Result<()> {
    if socket.local_addr()?.is_ipv6() {
        setsockopt(socket, sockopt::Ipv6RecvErr, &true)?;
    }
    // A dual-stack socket also needs this option, for its IPv4 datagrams.
    Ok(setsockopt(socket, sockopt::Ipv4RecvErr, &true)?)
}

/// Takes one error from the queue. Returns the destination if the error is a port-unreachable message, and
/// `None` for any other error.
///
/// # Errors
/// Returns `WouldBlock` if the queue is empty.
pub(super) fn read(socket: &impl AsFd) -> io::Result<Option<SocketAddr>> {
    // The kernel also returns the original datagram, which is not needed.
    let mut payload = [0; 0];
    let mut buffers = [IoSliceMut::new(&mut payload)];
    let mut control = nix::cmsg_space!([u8; CONTROL_BYTES]);
    let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
    let fd = socket.as_fd().as_raw_fd();
    let message = recvmsg::<SockaddrStorage>(fd, &mut buffers, Some(&mut control), flags)?;
    // Truncated control messages cannot be parsed, so treat this as an unrelated error.
    let Ok(mut controls) = message.cmsgs() else { return Ok(None) };
    let is_refusal = controls.any(|control| match control {
        ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _) => {
            is_port_unreachable(&error)
        }
        _ => false,
    });
    if !is_refusal {
        return Ok(None);
    }
    Ok(message.address.and_then(|address| destination(&address)))
}

/// Returns whether `error` can be caused by an ICMP message. With the socket's error queue enabled, such an
/// error also fails the next call on the socket. Any host can forge ICMP messages, so none of these errors
/// may be treated as fatal.
pub(super) fn is_from_network(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error().map(Errno::from_raw),
        Some(
            Errno::ECONNREFUSED
                | Errno::EHOSTUNREACH
                | Errno::ENETUNREACH
                | Errno::EHOSTDOWN
                | Errno::ENONET
                | Errno::ENOPROTOOPT
                | Errno::EOPNOTSUPP
                | Errno::EPROTO
                | Errno::EACCES
                | Errno::EMSGSIZE
        )
    )
}

/// Returns whether `error` is an ICMP port-unreachable message, which only the peer's host sends. A router's
/// host or network errors may be transient.
fn is_port_unreachable(error: &sock_extended_err) -> bool {
    let from_network = matches!(error.ee_origin, SO_EE_ORIGIN_ICMP | SO_EE_ORIGIN_ICMP6);
    from_network && error.ee_errno == Errno::ECONNREFUSED as u32
}

fn destination(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| SocketAddrV4::from(*v4).into());
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| SocketAddrV6::from(*v6).into()))
}
