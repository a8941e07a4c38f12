//! The agent's DNS listener, which serves the endpoints of services over UDP and TCP.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx::Services;
use phalanx_operator::Operated;
use phalanx_orchestrator::services::Zone;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::config::ServiceSettings;
use crate::exit::Failure;

/// The maximum size of a query.
const QUERY_BYTES_MAX: usize = 4_096;

/// The maximum number of TCP connections. Further ones wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 256;

/// The time within which a TCP client must send its next query and read the response.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The backoff after a socket error, such as a lack of file descriptors.
const ERROR_BACKOFF: Duration = Duration::from_millis(50);

/// A DNS listener that is bound but not serving yet.
pub(super) struct Dns {
    udp: UdpSocket,
    tcp: TcpListener,
    zone: Zone,
}

impl Dns {
    /// Binds the configured address. Returns `None` if DNS is not configured.
    pub(super) async fn bind_at(settings: &ServiceSettings) -> Result<Option<Self>, Failure> {
        let Some((listen, zone)) = settings.dns.clone() else { return Ok(None) };
        let failed = |error| Failure::failed(format!("services.dns: cannot listen on {listen}: {error}"));
        let tcp = TcpListener::bind(listen).await.map_err(failed)?;
        let udp = UdpSocket::bind(tcp.local_addr().map_err(failed)?).await.map_err(failed)?;
        #[cfg(target_os = "linux")]
        enable_packet_info(&udp).map_err(failed)?;
        Ok(Some(Self { udp, tcp, zone }))
    }

    /// Starts serving a control node's services.
    pub(super) fn spawn(self, node: &Operated) -> Option<JoinHandle<()>> {
        let Operated::Control(control) = node else { return None };
        if let Ok(address) = self.udp.local_addr() {
            tracing::info!(%address, "serving DNS");
        }
        let server = Server { zone: self.zone, services: control.services(), turn: AtomicUsize::new(0) };
        Some(tokio::spawn(async move {
            tokio::join!(server.serve_udp(self.udp), server.serve_tcp(self.tcp));
        }))
    }
}

struct Server {
    zone: Zone,
    services: Services,
    turn: AtomicUsize,
}

impl Server {
    fn respond(&self, query: &[u8], is_udp: bool) -> Option<Vec<u8>> {
        let catalog = Arc::clone(&self.services.catalog().borrow());
        // The hash keeps a client's fixed cycle of queries, such as A and AAAA, from always getting the same order.
        let turn = blake3::hash(&self.turn.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        let [a, b, c, ..] = *turn.as_bytes();
        self.zone.respond(&catalog, query, is_udp, u32::from_le_bytes([a, b, c, 0]) as usize)
    }

    async fn serve_udp(&self, socket: UdpSocket) {
        let mut buffer = vec![0; QUERY_BYTES_MAX];
        loop {
            if exchange_udp(&socket, &mut buffer, |query| self.respond(query, true)).await.is_err() {
                sleep(ERROR_BACKOFF).await;
            }
        }
    }

    async fn serve_tcp(&self, listener: TcpListener) {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(()) = connections.next() => {}
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, _)) => connections.push(self.serve_connection(stream)),
                    Err(_) => sleep(ERROR_BACKOFF).await,
                },
            }
        }
    }

    async fn serve_connection(&self, mut stream: TcpStream) {
        while let Ok(Ok(())) = timeout(EXCHANGE_TIMEOUT, self.exchange(&mut stream)).await {}
    }

    async fn exchange(&self, stream: &mut TcpStream) -> io::Result<()> {
        let length = usize::from(stream.read_u16().await?);
        if length > QUERY_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut query = vec![0; length];
        stream.read_exact(&mut query).await?;
        let response = self.respond(&query, false).ok_or(io::ErrorKind::InvalidData)?;
        let length = u16::try_from(response.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes()[..], &response].concat()).await
    }
}

/// Makes the socket report each datagram's destination address. `quinn-udp` would also forbid fragmentation,
/// which large EDNS responses need.
#[cfg(target_os = "linux")]
fn enable_packet_info(socket: &UdpSocket) -> io::Result<()> {
    use nix::sys::socket::{setsockopt, sockopt};
    Ok(match socket.local_addr()?.is_ipv4() {
        true => setsockopt(socket, sockopt::Ipv4PacketInfo, &true),
        false => setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true),
    }?)
}

/// Answers one query from the address to which it was sent, as RFC 2181, section 4.1 requires.
#[cfg(target_os = "linux")]
async fn exchange_udp(
    socket: &UdpSocket,
    buffer: &mut [u8],
    respond: impl Fn(&[u8]) -> Option<Vec<u8>>,
) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    use nix::sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg,
    };
    use tokio::io::Interest;

    let (fd, flags) = (socket.as_raw_fd(), MsgFlags::empty());
    let receive = || {
        let (mut parts, mut control) =
            ([io::IoSliceMut::new(buffer)], nix::cmsg_space!(nix::libc::in6_pktinfo));
        let query = recvmsg::<SockaddrStorage>(fd, &mut parts, Some(&mut control), flags)?;
        Ok((query.bytes, query.address, query.cmsgs()?.next()))
    };
    let (length, client, mut destination) = socket.async_io(Interest::READABLE, receive).await?;
    let Some(response) = respond(&buffer[..length]) else { return Ok(()) };
    // Index 0 leaves the choice of the interface to the routing table.
    let source = match &mut destination {
        Some(ControlMessageOwned::Ipv4PacketInfo(info)) => {
            info.ipi_ifindex = 0;
            Some(ControlMessage::Ipv4PacketInfo(info))
        }
        Some(ControlMessageOwned::Ipv6PacketInfo(info)) => {
            info.ipi6_ifindex = 0;
            Some(ControlMessage::Ipv6PacketInfo(info))
        }
        _ => None,
    };
    let send = || Ok(sendmsg(fd, &[io::IoSlice::new(&response)], source.as_slice(), flags, client.as_ref())?);
    // The client repeats a query whose response is lost.
    let _ = socket.async_io(Interest::WRITABLE, send).await;
    Ok(())
}

/// Answers one query from the address that the routing table selects.
#[cfg(not(target_os = "linux"))]
async fn exchange_udp(
    socket: &UdpSocket,
    buffer: &mut [u8],
    respond: impl Fn(&[u8]) -> Option<Vec<u8>>,
) -> io::Result<()> {
    let (length, client) = socket.recv_from(buffer).await?;
    if let Some(response) = respond(&buffer[..length]) {
        let _ = socket.send_to(&response, client).await;
    }
    Ok(())
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_response_comes_from_the_queried_address() {
        check_response_address("0.0.0.0:0").await;
    }

    #[tokio::test]
    #[ignore = "needs: IPv6"]
    async fn a_response_of_a_dual_stack_socket_comes_from_the_queried_address() {
        check_response_address("[::]:0").await;
    }

    async fn check_response_address(listen: &str) {
        let server = UdpSocket::bind(listen).await.unwrap();
        enable_packet_info(&server).unwrap();
        let queried = std::net::SocketAddr::from(([127, 0, 0, 2], server.local_addr().unwrap().port()));
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.send_to(b"query", queried).await.unwrap();
        exchange_udp(&server, &mut [0; 8], |query| Some(query.to_vec())).await.unwrap();
        let response = test_kit::soon("the response arrives", client.recv_from(&mut [0; 8])).await;
        assert_eq!(response.unwrap(), (5, queried));
    }
}
