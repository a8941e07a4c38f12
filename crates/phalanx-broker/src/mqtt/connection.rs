//! One MQTT client's connection: authenticates the client, then forwards its packets to the service.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use phalanx_mqtt::{Clients, Connect, ConnectionId, Packet, Peer, Refused};
use phalanx_transport::ByteStream;
use rustls::pki_types::CertificateDer;
use tokio::io::AsyncWriteExt;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::auth::AuthMethod;
use super::broker::Input;
use super::certificate;
use super::incoming::{Incoming, ReadError};
use super::slots::{ConnectionSlots, HandshakeSlot};
use super::web::Web;
use super::writers::Writer;
use crate::Inbox;

/// How long a client may take to send CONNECT, including the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a refused client may take to read the refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings and state that all connections of a listener share.
pub(super) struct Acceptor {
    pub(super) tls: Option<TlsAcceptor>,
    pub(super) web: Option<Web>,
    pub(super) auth: AuthMethod,
    pub(super) slots: Arc<ConnectionSlots>,
    pub(super) inbox: Inbox,
}

impl Acceptor {
    /// Serves a connection until it closes.
    pub(super) async fn serve(
        self: Arc<Self>,
        connection: ConnectionId,
        stream: Box<dyn ByteStream>,
        address: SocketAddr,
        mut handshake_slot: HandshakeSlot,
    ) {
        let handshake = tokio::select! {
            biased;
            // Boxed, so that the large TLS handshake state is freed afterwards.
            handshake = timeout(HANDSHAKE_TIMEOUT, Box::pin(self.handshake(stream, address))) => handshake,
            // A newer client has taken the handshake slot.
            _ = &mut handshake_slot => return,
        };
        drop(handshake_slot);
        let Ok(Ok(Handshake { mut incoming, mut writer, connect, names })) = handshake else { return };
        let identity = self.auth.identity(&connect, &names).inspect_err(|_| {
            tracing::info!(%address, client = %connect.client_id.escape_debug(), "refused an MQTT client that failed authentication");
        });
        let admission =
            identity.and_then(|identity| Ok((identity, self.slots.try_admit().ok_or(Refused::Busy)?)));
        // The slot is held until the connection closes.
        let (identity, _slot) = match admission {
            Ok(admission) => admission,
            Err(refused) => {
                let refusal = Clients::refusal(&connect, refused);
                let _ = timeout(REFUSAL_TIMEOUT, async {
                    writer.write_all(&refusal).await?;
                    writer.shutdown().await
                })
                .await;
                return;
            }
        };
        incoming.accepted();
        let ((alive, mut closed), (admitted, is_admitted)) = (oneshot::channel(), oneshot::channel());
        let from = Peer { address, identity };
        let opened = Input::Opened { connection, from, connect, writer, admitted, alive };
        if self.inbox.send(opened.into()).await.is_err() {
            return;
        }
        tokio::select! {
            biased;
            _ = &mut closed => return incoming.drain().await,
            _ = is_admitted => {}
        }
        self.forward(connection, incoming, closed).await;
    }

    /// Forwards a client's packets to the service until the connection closes.
    async fn forward(
        &self,
        connection: ConnectionId,
        mut incoming: Incoming,
        mut closed: oneshot::Receiver<()>,
    ) {
        loop {
            let next = tokio::select! {
                biased;
                _ = &mut closed => return incoming.drain().await,
                next = incoming.next() => next,
            };
            let (input, is_last) = match next {
                Ok(packets) => (Input::Packets(connection, packets), false),
                Err(ReadError::Malformed(malformed)) => (Input::Malformed(connection, malformed), true),
                Err(ReadError::Lost) => (Input::Lost(connection), true),
            };
            if self.inbox.send(input.into()).await.is_err() {
                return;
            }
            if is_last {
                // Wait for the write half to send the final packet.
                let _ = closed.await;
                return incoming.drain().await;
            }
        }
    }

    /// Performs the TLS and WebSocket handshakes if configured, and reads the CONNECT packet.
    async fn handshake(&self, stream: Box<dyn ByteStream>, address: SocketAddr) -> io::Result<Handshake> {
        let mut names = Vec::new();
        let stream: Box<dyn ByteStream> = match &self.tls {
            None => stream,
            Some(acceptor) => {
                let stream = acceptor.accept(stream).await?;
                let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
                names = certificates
                    .first()
                    .map(|leaf: &CertificateDer<'_>| certificate::names(leaf))
                    .unwrap_or_default();
                Box::new(stream)
            }
        };
        let stream = match &self.web {
            None => stream,
            Some(web) => web.accept(stream, address).await?,
        };
        let (reader, mut writer) = tokio::io::split(stream);
        let mut incoming = Incoming::new(reader);
        match incoming.first().await {
            Ok(Packet::Connect(connect)) => Ok(Handshake { incoming, writer, connect, names }),
            // The decoder rejects any other first packet.
            Ok(_) => Err(io::ErrorKind::InvalidData.into()),
            Err(ReadError::Lost) => {
                // Give a client that violated the WebSocket protocol time to read the close frame.
                incoming.drain().await;
                Err(io::ErrorKind::UnexpectedEof.into())
            }
            Err(ReadError::Malformed(malformed)) => {
                writer.write_all(&malformed.last_words()).await?;
                writer.shutdown().await?;
                Err(io::ErrorKind::InvalidData.into())
            }
        }
    }
}

/// A connection whose client has sent CONNECT.
struct Handshake {
    incoming: Incoming,
    writer: Writer,
    connect: Box<Connect>,
    /// The DNS names in the client's certificate.
    names: Vec<String>,
}
