//! The multicast sockets: one per interface and address family, each joined to its group.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::task::{Context, Poll};

use socket2::{Domain, InterfaceIndexOrAddress, Protocol, SockRef, Socket, Type};
use tokio::io::ReadBuf;
use tokio::net::UdpSocket;
use tracing::debug;

use super::interfaces::{InterfaceError, InterfaceId, Interfaces};
use super::options::Options;
use super::packet::PACKET_BYTES_MAX;

/// The reason why no multicast socket is usable.
#[derive(Debug, thiserror::Error)]
pub(super) enum SocketError {
    #[error(transparent)]
    Interface(#[from] InterfaceError),
    #[error(
        "no interface has an address in the multicast group's family: wait for one, or give both an \
         IPv4 and an IPv6 group"
    )]
    NoGroup,
    #[error("cannot use the multicast group {0} on {1}: {2}; choose another interface or port")]
    Socket(SocketAddr, String, #[source] io::Error),
    #[error("multicast needs a tokio runtime")]
    NoRuntime,
}

/// A UDP socket for one multicast group on one interface.
struct GroupSocket {
    interface_id: InterfaceId,
    name: String,
    group: SocketAddr,
    socket: UdpSocket,
}

/// All multicast sockets of one strategy.
pub(super) struct Sockets {
    entries: Vec<GroupSocket>,
    /// The index of the socket to poll first. It rotates so that no interface starves the others.
    next_index: usize,
    buffer: Box<[u8]>,
}

impl Sockets {
    pub(super) fn new() -> Self {
        // The extra byte distinguishes an oversized packet from one of maximum size.
        Self { entries: Vec::new(), next_index: 0, buffer: vec![0; PACKET_BYTES_MAX + 1].into() }
    }

    /// Opens and closes sockets to match the current interfaces, and returns whether any was opened. Fails
    /// only if no socket is left; individual failures are logged.
    pub(super) fn refresh(&mut self, options: &Options) -> Result<bool, SocketError> {
        if tokio::runtime::Handle::try_current().is_err() {
            return Err(SocketError::NoRuntime);
        }
        let interfaces = Interfaces::list()?;
        let wanted = interfaces.selected(&options.interfaces);
        let interface_ids = wanted.inspect_err(|_| self.entries.clear())?;
        self.entries.retain(|entry| interface_ids.contains(&entry.interface_id));
        let mut failed = SocketError::NoGroup;
        let mut is_new = false;
        for interface_id in interface_ids {
            let Some(group) =
                options.groups.iter().copied().find(|group| group.is_ipv4() == interface_id.is_v4())
            else {
                continue;
            };
            if self.entries.iter().any(|entry| entry.interface_id == interface_id) {
                continue;
            }
            let name = interfaces.name(interface_id);
            match open(group, interface_id, options) {
                Ok(socket) => {
                    debug!(%group, interface = %name, "multicast socket opened");
                    is_new = true;
                    self.entries.push(GroupSocket { interface_id, name, group, socket });
                }
                Err(error) => {
                    debug!(%group, interface = %name, %error, "cannot open a multicast socket on this interface");
                    failed = SocketError::Socket(group, name, error);
                }
            }
        }
        if self.entries.is_empty() { Err(failed) } else { Ok(is_new) }
    }

    /// Lists the groups and interfaces in use, for the journal.
    pub(super) fn names(&self) -> String {
        let names = self.entries.iter().map(|entry| format!("{} on {}", entry.group, entry.name));
        names.collect::<Vec<_>>().join(", ")
    }

    /// Sends a packet on every socket, and fails only if all sends fail. A packet that cannot be sent
    /// immediately is dropped, because it will be sent again soon.
    pub(super) fn send(&self, packet: &[u8]) -> Result<(), SocketError> {
        let mut failed = SocketError::NoGroup;
        let mut is_sent = false;
        for entry in &self.entries {
            match SockRef::from(&entry.socket).send_to(packet, &entry.group.into()) {
                Ok(_) => is_sent = true,
                Err(error) => {
                    debug!(group = %entry.group, interface = %entry.name, %error, "cannot send a multicast packet");
                    failed = SocketError::Socket(entry.group, entry.name.clone(), error);
                }
            }
        }
        if is_sent { Ok(()) } else { Err(failed) }
    }

    /// Waits for the next packet, and returns the index of its interface and its bytes. Never returns if
    /// there are no sockets. Cancellation safe.
    pub(super) async fn receive(&mut self) -> (u32, &[u8]) {
        let Self { entries, next_index, buffer } = self;
        let received = std::future::poll_fn(|context| poll_receive(entries, next_index, buffer, context));
        let (index, length) = received.await;
        (index, &self.buffer[..length])
    }
}

fn poll_receive(
    entries: &mut Vec<GroupSocket>,
    next_index: &mut usize,
    buffer: &mut [u8],
    context: &mut Context<'_>,
) -> Poll<(u32, usize)> {
    let mut at = 0;
    while at < entries.len() {
        let which = (*next_index + at) % entries.len();
        let mut buffer = ReadBuf::new(buffer);
        match entries[which].socket.poll_recv_from(context, &mut buffer) {
            Poll::Pending => at += 1,
            Poll::Ready(Ok(_)) => {
                *next_index = which + 1;
                return Poll::Ready((entries[which].interface_id.index(), buffer.filled().len()));
            }
            Poll::Ready(Err(error)) => {
                // The interface may be gone. If it still exists, the next refresh reopens the socket.
                let entry = entries.swap_remove(which);
                debug!(group = %entry.group, interface = %entry.name, %error, "multicast socket closed");
                at = 0;
            }
        }
    }
    Poll::Pending
}

/// Opens a socket for a group on one interface. Enables address reuse so that several nodes on one machine
/// can receive from the group.
fn open(group: SocketAddr, interface_id: InterfaceId, options: &Options) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(group), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    match group.ip() {
        IpAddr::V4(ip) => set_up_v4(&socket, ip, group.port(), interface_id, options)?,
        IpAddr::V6(ip) => set_up_v6(&socket, ip, group.port(), interface_id.index(), options)?,
    }
    UdpSocket::from_std(socket.into())
}

fn set_up_v4(
    socket: &Socket,
    group: Ipv4Addr,
    port: u16,
    interface_id: InterfaceId,
    options: &Options,
) -> io::Result<()> {
    let interface = match interface_id {
        InterfaceId::V4Address(ip) => {
            socket.set_multicast_if_v4(&ip)?;
            InterfaceIndexOrAddress::Address(ip)
        }
        interface_id => {
            let any = Ipv4Addr::UNSPECIFIED;
            rustix::net::sockopt::set_ip_multicast_if_with_ifindex(socket, &any, &any, interface_id.index())?;
            InterfaceIndexOrAddress::Index(interface_id.index())
        }
    };
    socket.set_multicast_ttl_v4(options.hops_max.into())?;
    socket.set_multicast_loop_v4(options.loops)?;
    if options.mode.listens() {
        // Receive only from the interface that this socket joined; by default Linux delivers the group's
        // packets from all interfaces. If the option is unavailable, packets arrive more than once, which
        // costs little.
        let _ = socket.set_multicast_all_v4(false);
        socket.bind(&SocketAddrV4::new(group, port).into())?;
        socket.join_multicast_v4_n(&group, &interface)?;
    }
    Ok(())
}

fn set_up_v6(socket: &Socket, group: Ipv6Addr, port: u16, index: u32, options: &Options) -> io::Result<()> {
    socket.set_only_v6(true)?;
    socket.set_multicast_if_v6(index)?;
    socket.set_multicast_hops_v6(options.hops_max.into())?;
    socket.set_multicast_loop_v6(options.loops)?;
    if options.mode.listens() {
        let _ = socket.set_multicast_all_v6(false);
        socket.bind(&SocketAddrV6::new(group, port, 0, index).into())?;
        socket.join_multicast_v6(&group, index)?;
    }
    Ok(())
}
