//! One MQTT client's connection: authenticates the client, then forwards its packets to the service.

use std::fmt::Display;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use phalanx_mqtt::{Clients, Connect, ConnectionId, Packet, Peer, Refused};
use phalanx_transport::ByteStream;
use tokio::io::AsyncWriteExt;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::accounts::Login;
use super::auth::{AuthMethod, Denial};
use super::broker::Input;
use super::certificate::Names;
use super::incoming::{Incoming, ReadError};
use super::proxy::{self, TrustedProxy};
use super::slots::{ConnectionSlots, HandshakeSlot};
use super::web::Web;
use super::writers::Writer;
use crate::Inbox;

/// How long a client may take to send CONNECT, including the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a refused client may take to read the refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client waits for a node of a strict cluster to regain its quorum. After a partition, the cluster state
/// is writable a moment before the broker learns of that.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

const HASHERS_BUSY: Denial =
    (Refused::Busy, "refused a client because too many passwords wait to be verified");
const NO_SLOT: Denial = (Refused::Busy, "refused a client because the open-file limit is reached");
const NOT_LOCAL: Denial =
    (Refused::NotAuthorized, "refused a client from another machine on a listener without authentication");
const NO_HEADER: &str = "refused a connection from a trusted proxy that sent no valid PROXY header";
const NO_TLS: &str = "refused a client whose TLS handshake failed";
const NO_WEBSOCKET: &str = "refused a client on the WebSocket port";
const NO_CONNECT: &str = "refused a client that did not start with a valid CONNECT packet";
const TIMED_OUT: &str = "refused a client that sent no CONNECT packet within 10 seconds";

/// The settings and state that all connections of a listener share.
pub(super) struct Acceptor {
    /// The addresses whose connections start with a PROXY header.
    pub(super) proxies: Vec<TrustedProxy>,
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
        handshake_slot: HandshakeSlot,
    ) {
        // Boxed, so that an established connection does not keep the memory that its admission needed.
        let Some(Admitted { incoming, closed, login, slot: _slot }) =
            Box::pin(self.admit(connection, stream, address, handshake_slot)).await
        else {
            return;
        };
        tokio::select! {
            biased;
            () = logged_out(login) => drop(self.inbox.send(Input::Lost(connection).into()).await),
            () = self.forward(connection, incoming, closed) => {}
        }
    }

    /// Authenticates a client, and waits until the service admits it. Returns `None` if the connection ends
    /// first.
    async fn admit(
        &self,
        connection: ConnectionId,
        stream: Box<dyn ByteStream>,
        address: SocketAddr,
        mut handshake_slot: HandshakeSlot,
    ) -> Option<Admitted> {
        let handshake = tokio::select! {
            biased;
            // Boxed, so that the large TLS handshake state is freed afterwards.
            handshake = timeout(HANDSHAKE_TIMEOUT, Box::pin(self.handshake(stream, address))) => handshake,
            // A newer client has taken the handshake slot.
            _ = &mut handshake_slot => return None,
        };
        let Ok(handshake) = handshake else {
            self.report(TIMED_OUT, address, &"").await;
            return None;
        };
        let Handshake { mut incoming, mut writer, mut connect, names, address, is_proxied } =
            handshake.ok()?;
        let context = self.inbox.context();
        let is_foreign = is_proxied && !address.ip().to_canonical().is_loopback();
        // The handshake slot also bounds the clients that wait for a password hash.
        let identity = tokio::select! {
            biased;
            () = async {}, if is_foreign && matches!(self.auth, AuthMethod::None) => Err(NOT_LOCAL),
            identity = self.auth.authenticate(context, &mut connect, &names) => identity,
            _ = &mut handshake_slot => Err(HASHERS_BUSY),
        };
        drop((handshake_slot, names));
        let admission = identity.and_then(|identity| Ok((identity, self.slots.try_admit().ok_or(NO_SLOT)?)));
        let ((identity, login), slot) = match admission {
            Ok(admission) => admission,
            Err(denial) => {
                self.refuse(&mut writer, &connect, address, denial).await;
                return None;
            }
        };
        incoming.accepted();
        if !matches!(self.auth, AuthMethod::Worker(_)) {
            incoming.restrict(&context.mqtt_limits);
            self.wait_for_quorum().await;
        }
        let ((alive, mut closed), (admitted, is_admitted)) = (oneshot::channel(), oneshot::channel());
        let from = Peer { address, identity };
        let client = connect.client_id.clone();
        let is_abandoned = incoming.is_abandoned().now_or_never() == Some(true);
        let opened = Input::Opened { connection, from, connect, is_abandoned, writer, admitted, alive };
        self.inbox.send(opened.into()).await.ok()?;
        tokio::select! {
            biased;
            _ = &mut closed => {
                incoming.drain().await;
                None
            }
            _ = is_admitted => Some(Admitted { incoming, closed, login, slot }),
            never = self.watch_pending(connection, client, &mut incoming) => match never {},
        }
    }

    /// Waits briefly if the service would refuse a client because this node has no quorum.
    async fn wait_for_quorum(&self) {
        let mut has_lost_quorum = self.inbox.context().has_lost_quorum.subscribe();
        // The service decides about the client whatever the outcome.
        let _ = timeout(QUORUM_TIMEOUT, has_lost_quorum.wait_for(|is_lost| !is_lost)).await;
    }

    /// Notifies the service if a client gives up while it waits for its session.
    async fn watch_pending(&self, connection: ConnectionId, client: String, incoming: &mut Incoming) -> ! {
        if incoming.is_abandoned().await {
            let _ = self.inbox.send(Input::Abandoned(connection, client).into()).await;
        }
        pending().await
    }

    /// Logs the refusal of a client that has sent CONNECT, and sends it a CONNACK.
    async fn refuse(&self, writer: &mut Writer, connect: &Connect, address: SocketAddr, denial: Denial) {
        let ((refused, reason), client) = (denial, connect.client_id.clone());
        let user: String = connect.user.as_deref().unwrap_or("-").chars().take(64).collect();
        let detail = format!("{address}, user {user}");
        let _ = self.inbox.send(Input::Refused { reason, client, detail }.into()).await;
        let refusal = Clients::refusal(connect, refused);
        let _ = timeout(REFUSAL_TIMEOUT, async {
            writer.write_all(&refusal).await?;
            writer.shutdown().await
        })
        .await;
    }

    /// Logs the refusal of a client whose ID is not known.
    async fn report(&self, reason: &'static str, address: SocketAddr, detail: &(dyn Display + Sync)) {
        let (client, detail) = (address.ip().to_string(), detail.to_string());
        let _ = self.inbox.send(Input::Refused { reason, client, detail }.into()).await;
    }

    /// Logs a failed step of the handshake, unless the client merely closed the connection, as a health check
    /// does.
    async fn check<T>(
        &self,
        step: io::Result<T>,
        reason: &'static str,
        address: SocketAddr,
    ) -> io::Result<T> {
        if let Some(error) = step.as_ref().err().filter(|error| error.kind() == io::ErrorKind::InvalidData) {
            self.report(reason, address, error).await;
        }
        step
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

    /// Reads the PROXY header and performs the TLS and WebSocket handshakes if configured, and reads the
    /// CONNECT packet.
    async fn handshake(
        &self,
        mut stream: Box<dyn ByteStream>,
        mut address: SocketAddr,
    ) -> io::Result<Handshake> {
        let is_proxied = self.proxies.iter().any(|proxy| proxy.contains(address.ip()));
        if is_proxied {
            address = self
                .check(proxy::read_header(&mut stream).await, NO_HEADER, address)
                .await?
                .unwrap_or(address);
        }
        let mut names = Names::default();
        let stream: Box<dyn ByteStream> = match &self.tls {
            None => stream,
            Some(acceptor) => {
                let stream = self.check(acceptor.accept(stream).await, NO_TLS, address).await?;
                let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
                names = certificates.first().map(Names::of).unwrap_or_default();
                Box::new(stream)
            }
        };
        let stream = match &self.web {
            None => stream,
            Some(web) => self.check(web.accept(stream).await, NO_WEBSOCKET, address).await?,
        };
        let (reader, mut writer) = tokio::io::split(stream);
        let mut incoming = Incoming::new(reader);
        match incoming.first().await {
            Ok(Packet::Connect(connect)) => {
                Ok(Handshake { incoming, writer, connect, names, address, is_proxied })
            }
            // The decoder rejects any other first packet.
            Ok(_) => Err(io::ErrorKind::InvalidData.into()),
            Err(ReadError::Lost) => {
                // Give a client that violated the WebSocket protocol time to read the close frame.
                incoming.drain().await;
                Err(io::ErrorKind::UnexpectedEof.into())
            }
            Err(ReadError::Malformed(malformed)) => {
                self.report(NO_CONNECT, address, &malformed.what).await;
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
    names: Names,
    /// The client's address. If the client `is_proxied`, it comes from the PROXY header.
    address: SocketAddr,
    is_proxied: bool,
}

/// A connection that the service has admitted.
struct Admitted {
    incoming: Incoming,
    /// Resolves when the service has closed the connection.
    closed: oneshot::Receiver<()>,
    login: Option<Login>,
    /// Must be held until the connection closes.
    slot: OwnedSemaphorePermit,
}

/// Waits until a client's stored account is removed or gets another password, or forever if it has none.
async fn logged_out(login: Option<Login>) {
    match login {
        Some(login) => login.ended().await,
        None => pending().await,
    }
}
