//! Ticket connections: TLS over TCP to a worker, authenticated by a ticket instead of a cluster credential.
//!
//! A *ticket* consists of claims, which this module treats as opaque bytes, and a key. The key is an HMAC of the
//! claims under a secret that the worker shares only with control nodes. Both ends authenticate with that key in the
//! same way as those of a bulk connection, so the key is never sent. A ticket connection cannot become a link.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ring::hmac;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use tokio_rustls::TlsConnector;

use crate::bulk::auth::{KEY_BYTES, authenticate_incoming, authenticate_outgoing};
use crate::network::{ByteStream, Tcp};
use crate::seams::Seams;
use crate::tcp::{ReadAhead, Secured, TicketAcceptor, export};
use crate::tls::{ALPN_TICKET, Tls};

/// A permission to connect to one worker.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    claims: Vec<u8>,
    key: [u8; KEY_BYTES],
}

impl Ticket {
    /// Issues a ticket for the listener that has `secret`.
    #[must_use]
    pub fn new(secret: &[u8; KEY_BYTES], claims: Vec<u8>) -> Self {
        let mut key = [0; KEY_BYTES];
        key.copy_from_slice(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), &claims).as_ref());
        Self { claims, key }
    }
}

impl std::fmt::Debug for Ticket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ticket").finish_non_exhaustive()
    }
}

impl TicketAcceptor {
    pub(crate) async fn incoming(&self, Secured { mut io, exporter, route, .. }: Secured) {
        let Some(exporter) = exporter else { return };
        let derive = |claims: &[u8]| {
            let Ticket { claims, key } = Ticket::new(&self.secret, claims.to_vec());
            Some((key, claims))
        };
        match authenticate_incoming(&mut io, derive, &exporter).await {
            Ok(claims) => drop(self.connections.send((claims, io)).await),
            // A ticket for an earlier run of this worker ends here too.
            Err(_) => tracing::debug!(remote = %route.remote, "refused a connection without a valid ticket"),
        }
    }
}

/// Opens ticket connections. Cheap to clone.
#[derive(Clone)]
pub struct TicketDialler {
    tcp: Arc<dyn Tcp>,
    client: Arc<ClientConfig>,
}

phalanx_base::opaque_debug!(TicketDialler);

impl TicketDialler {
    /// Returns `None` if the network has no TCP, or TLS cannot be set up.
    #[must_use]
    pub fn new(seams: &Seams<'_>) -> Option<Self> {
        let tcp = seams.network.tcp()?;
        Some(Self { tcp, client: Tls::new(&seams.tls, &*seams.entropy).ok()?.over_tcp.client(ALPN_TICKET) })
    }

    /// Connects, and authenticates both ends. The caller sets the timeout. `on_connected` is called as soon as the TCP
    /// connection is established.
    ///
    /// # Errors
    /// Returns an error if the address is unreachable, or the ticket was not issued for its listener.
    pub async fn dial(
        &self,
        address: SocketAddr,
        ticket: &Ticket,
        on_connected: impl FnOnce(),
    ) -> io::Result<Box<dyn ByteStream>> {
        let io = ReadAhead::new(self.tcp.connect(Ipv4Addr::UNSPECIFIED.into(), address).await?);
        on_connected();
        let mut io = TlsConnector::from(self.client.clone()).connect(address.ip().into(), io).await?;
        let exporter = export(&**io.get_ref().1).ok_or(io::ErrorKind::InvalidData)?;
        let authenticated = authenticate_outgoing(&mut io, &ticket.claims, &ticket.key, &exporter).await;
        authenticated.map_err(|_| io::ErrorKind::PermissionDenied)?;
        Ok(Box::new(io))
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Generation, NodeId, Role, TransportKind};

    use super::*;
    use crate::{AdmitAll, Endpoint, EndpointConfig, LocalNode, Secret, TicketListener};

    #[tokio::test]
    async fn worker_accepts_only_its_own_unaltered_tickets() {
        let seams = Seams::real();
        let listen = (Ipv4Addr::LOCALHOST, 0).into();
        let secret = Secret::generate(&*seams.entropy);
        let [worker, control] = [("w", Role::Worker), ("c", Role::Control)].map(|(name, role)| {
            let boot = Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) };
            let local = LocalNode { cluster: "test".into(), boot, role };
            let config = EndpointConfig { listen_tls: false, listen_websocket: false, ..Default::default() };
            Endpoint::bind(config, local, (&secret).into(), listen, &seams, Arc::new(AdmitAll)).unwrap()
        });
        let TicketListener { address, secret, mut connections } = worker.listen_for_tickets().unwrap();
        tokio::spawn(async move { worker.accept().await });
        let dialler = TicketDialler::new(&seams).unwrap();
        let valid = Ticket::new(&secret, b"read".into());
        for forged in [Ticket { claims: b"write".into(), ..valid }, Ticket::new(&[1; 32], b"other".into())] {
            let refused = dialler.dial(address, &forged, || ()).await.err().unwrap();
            assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
        }
        for transport in [TransportKind::Tls, TransportKind::WebSocket] {
            assert!(control.dial_over(address, transport).await.is_err(), "the port carries no links");
        }
        let _connection = dialler.dial(address, &valid, || ()).await.unwrap();
        assert_eq!(connections.recv().await.unwrap().0, b"read");
    }

    #[tokio::test]
    async fn handshake_is_stable() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

        const DIALLER_TAG: [u8; 32] = [
            145, 28, 106, 161, 193, 243, 5, 163, 167, 70, 94, 94, 58, 243, 132, 142, 19, 244, 148, 132, 244,
            77, 208, 177, 156, 159, 219, 238, 3, 122, 103, 235,
        ];
        const ACCEPTOR_TAG: [u8; 32] = [
            21, 134, 16, 244, 100, 24, 78, 102, 129, 233, 54, 6, 82, 214, 14, 211, 231, 132, 167, 198, 189,
            50, 90, 61, 220, 130, 5, 48, 100, 241, 254, 192,
        ];
        let header = |bytes: u8| [12, 0, 0, 0, 0, 0, 0, 0, 0, bytes, 0];
        assert_eq!(ALPN_TICKET, b"phalanx-ticket/1");

        let (mut dialler, mut acceptor) = duplex(256);
        acceptor.write_all(&[&header(32)[..], &ACCEPTOR_TAG].concat()).await.unwrap();
        let ticket = Ticket::new(&[1; 32], b"read".into());
        authenticate_outgoing(&mut dialler, &ticket.claims, &ticket.key, &[2; 32]).await.unwrap();
        drop(dialler);

        let mut sent = Vec::new();
        acceptor.read_to_end(&mut sent).await.unwrap();
        assert_eq!(sent, [&header(36)[..], b"read", &DIALLER_TAG].concat());
    }
}
