//! The transport of one Phalanx member. Like Serf, it sends datagrams over UDP and reliable messages over TCP
//! on the same port.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::{Boot, NodeId};
use phalanx_membership::Channel;
use phalanx_membership::driver::{DatagramSocket, Incoming};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::{Mutex, mpsc};

use super::frame::PACKET_BYTES_MAX;
use super::links::Links;
use crate::Failure;

/// The capacity of the queue of messages received on all TCP connections.
const INCOMING_MAX: usize = 256;

/// The number of ports to try when looking for one that is free for both UDP and TCP.
const PORTS_MAX: usize = 16;

/// The UDP and TCP sockets of one member.
pub(super) struct Carrier {
    links: Arc<Links>,
    incoming: Mutex<mpsc::Receiver<Incoming>>,
}

impl Carrier {
    /// Binds the sockets on loopback and returns the carrier and its address.
    pub(super) async fn open(boot: Boot) -> Result<(Self, SocketAddr), Failure> {
        let (socket, listener) = bind().await?;
        let address = socket.local_addr()?;
        let (sender, incoming) = mpsc::channel(INCOMING_MAX);
        let links = Arc::new(Links::new(boot, socket, sender));
        links.spawn(links.clone().accept(listener));
        Ok((Self { links, incoming: Mutex::new(incoming) }, address))
    }

    /// Returns the carrier's links to other members.
    pub(super) fn links(&self) -> Arc<Links> {
        self.links.clone()
    }
}

async fn bind() -> Result<(UdpSocket, TcpListener), Failure> {
    for _ in 0..PORTS_MAX {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        if let Ok(listener) = TcpListener::bind(socket.local_addr()?).await {
            return Ok((socket, listener));
        }
    }
    Err("cannot find a port that is free for both UDP and TCP".into())
}

impl DatagramSocket for Carrier {
    fn send(&self, to: &NodeId, channel: Channel, payload: Bytes) {
        match channel {
            Channel::Datagram => self.links.send_datagram(to, &payload),
            Channel::Sync => self.links.send_sync(to, payload),
        }
    }

    async fn recv(&self) -> Option<Incoming> {
        let mut incoming = self.incoming.lock().await;
        let mut packet = [0; PACKET_BYTES_MAX];
        loop {
            tokio::select! {
                message = incoming.recv() => return message,
                received = self.links.socket().recv_from(&mut packet) => {
                    let (length, from) = received.ok()?;
                    if let Some(message) = self.links.handle(&packet[..length], from) {
                        return Some(message);
                    }
                }
            }
        }
    }
}
