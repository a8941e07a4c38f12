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

use super::certificate;
use super::door::Input;
use super::incoming::{Ended, Incoming};
use super::places::{Introducing, Places};
use super::proof::Proof;
use super::web::Web;
use super::writers::Writer;
use crate::topics::Inbox;

/// How long a client may take to send CONNECT, including the TLS handshake.
const INTRODUCED_WITHIN: Duration = Duration::from_secs(10);

/// How long a refused client may take to read the refusal.
const REFUSED_WITHIN: Duration = Duration::from_secs(2);

/// The settings and state that all connections of a listener share.
pub(super) struct Entrance {
    pub(super) tls: Option<TlsAcceptor>,
    pub(super) web: Option<Web>,
    pub(super) proof: Proof,
    pub(super) places: Arc<Places>,
    pub(super) inbox: Inbox,
}

impl Entrance {
    /// Serves a connection until it closes.
    pub(super) async fn serve(
        self: Arc<Self>,
        connection: ConnectionId,
        stream: Box<dyn ByteStream>,
        address: SocketAddr,
        mut introducing: Introducing,
    ) {
        let introduced = tokio::select! {
            biased;
            // Boxed, so that the large TLS handshake state is freed afterwards.
            introduced = timeout(INTRODUCED_WITHIN, Box::pin(self.introduce(stream, address))) => introduced,
            // A newer client has taken the handshake slot.
            _ = &mut introducing => return,
        };
        drop(introducing);
        let Ok(Ok(Introduced { mut incoming, mut writer, connect, names })) = introduced else { return };
        let identity = self.proof.identity(&connect, &names).inspect_err(|_| {
            tracing::info!(%address, client = %connect.client_id.escape_debug(), "refused an MQTT client that failed authentication");
        });
        let let_in = identity.and_then(|identity| Ok((identity, self.places.let_in().ok_or(Refused::Busy)?)));
        // The slot is held until the connection closes.
        let (identity, _place) = match let_in {
            Ok(let_in) => let_in,
            Err(refused) => {
                let words = Clients::refusal(&connect, refused);
                let _ = timeout(REFUSED_WITHIN, async {
                    writer.write_all(&words).await?;
                    writer.shutdown().await
                })
                .await;
                return;
            }
        };
        incoming.accepted();
        let ((alive, mut is_over), (admitted, is_admitted)) = (oneshot::channel(), oneshot::channel());
        let from = Peer { address, identity };
        let opened = Input::Opened { connection, from, connect, writer, admitted, alive };
        if self.inbox.tell(opened.into()).await.is_err() {
            return;
        }
        tokio::select! {
            biased;
            _ = &mut is_over => return incoming.drain().await,
            _ = is_admitted => {}
        }
        self.pass_on(connection, incoming, is_over).await;
    }

    /// Forwards a client's packets to the service until the connection closes.
    async fn pass_on(
        &self,
        connection: ConnectionId,
        mut incoming: Incoming,
        mut is_over: oneshot::Receiver<()>,
    ) {
        loop {
            let next = tokio::select! {
                biased;
                _ = &mut is_over => return incoming.drain().await,
                next = incoming.next() => next,
            };
            let (input, is_last) = match next {
                Ok(packets) => (Input::Packets(connection, packets), false),
                Err(Ended::Malformed(malformed)) => (Input::Malformed(connection, malformed), true),
                Err(Ended::Lost) => (Input::Lost(connection), true),
            };
            if self.inbox.tell(input.into()).await.is_err() {
                return;
            }
            if is_last {
                // Wait for the write half to send the final packet.
                let _ = is_over.await;
                return incoming.drain().await;
            }
        }
    }

    /// Performs the TLS and WebSocket handshakes if configured, and reads the CONNECT packet.
    async fn introduce(&self, stream: Box<dyn ByteStream>, address: SocketAddr) -> io::Result<Introduced> {
        let mut names = Vec::new();
        let stream: Box<dyn ByteStream> = match &self.tls {
            None => stream,
            Some(acceptor) => {
                let stream = acceptor.accept(stream).await?;
                let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
                names = certificates
                    .first()
                    .map(|of_client: &CertificateDer<'_>| certificate::names(of_client))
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
            Ok(Packet::Connect(connect)) => Ok(Introduced { incoming, writer, connect, names }),
            // The decoder rejects any other first packet.
            Ok(_) => Err(io::ErrorKind::InvalidData.into()),
            Err(Ended::Lost) => {
                // Give a client that violated the WebSocket protocol time to read the close frame.
                incoming.drain().await;
                Err(io::ErrorKind::UnexpectedEof.into())
            }
            Err(Ended::Malformed(malformed)) => {
                writer.write_all(&malformed.last_words()).await?;
                writer.shutdown().await?;
                Err(io::ErrorKind::InvalidData.into())
            }
        }
    }
}

/// A connection whose client has sent CONNECT.
struct Introduced {
    incoming: Incoming,
    writer: Writer,
    connect: Box<Connect>,
    /// The DNS names in the client's certificate.
    names: Vec<String>,
}
