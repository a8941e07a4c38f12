//! The I/O driver of the handshake state machine. It sends and receives messages, enforces the timeout, and
//! closes connections that fail.

mod link_registry;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use phalanx_base::release::Release;
use phalanx_base::{Boot, Entropy, Generation};
use quinn::{Connection, Incoming};
use tokio::time::{Instant, timeout, timeout_at};

use crate::admit::Admit;
use crate::auth_channel::{BytesChannel, Channel, ChannelError, QuicChannel};
use crate::bulk::{BulkConnector, BulkSlot, SIGNALS_MAX};
use crate::canonical::canonical;
use crate::close::CloseReason;
use crate::dial_error::DialError;
use crate::entropy::random_bytes;
use crate::evidence::Evidence;
use crate::handshake::{
    EXPORTER_BYTES, EXPORTER_LABEL, End, Handshake, HandshakeError, HandshakeEvent, Hello, Introduction,
    Proven, Refusal, Step, WireRange,
};
use crate::link::{HandshakeInfo, Link, Peer};
use crate::network::ByteStream;
use crate::quic::carrier::QuicCarrier;
use crate::quic::long_datagrams::LongDatagrams;
use crate::quic::lost::link_lost;
use crate::quic::settings::raise_limits;
use crate::tcp::{Purpose, Secured, TcpCarrier, TcpLinks, TcpSide};
use crate::traffic::StreamsMax;
use crate::trust::{Credential, LocalNode};

pub(crate) use link_registry::LinkRegistry;

/// Runs the handshakes of an endpoint and holds the state that they share.
pub(crate) struct Authenticator {
    pub(crate) local: LocalNode,
    /// The generation that this node had before its last restart, once it is known.
    pub(crate) previous: OnceLock<Generation>,
    /// Set if this node compares histories of the cluster state.
    pub(crate) knows_anchors: OnceLock<()>,
    /// Set if this node was built without the services.
    pub(crate) lacks_services: OnceLock<()>,
    /// The wire versions that this node advertises.
    pub(crate) wire: WireRange,
    pub(crate) credential: Credential,
    pub(crate) links: LinkRegistry,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) admit: Arc<dyn Admit>,
    pub(crate) handshake_timeout: Duration,
    pub(crate) endpoint_closed: Arc<OnceLock<CloseReason>>,
    pub(crate) evidence: Arc<Evidence>,
    /// The connector for bulk connections, or `None` if the network has no TCP.
    pub(crate) bulk_connector: Option<Arc<BulkConnector>>,
    /// The QUIC settings for paths with a large MTU, or `None` until the socket is bound.
    pub(crate) long_datagrams: Option<LongDatagrams>,
}

/// The reason why a handshake produced no link.
#[derive(Debug)]
pub(crate) enum AuthError {
    /// This end detected the failure.
    Local(HandshakeError),
    /// The peer detected the failure and reported it.
    Remote(HandshakeError),
    /// The connection was lost.
    Lost(DialError),
}

impl From<DialError> for AuthError {
    fn from(error: DialError) -> Self {
        Self::Lost(error)
    }
}

impl From<AuthError> for DialError {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::Local(error) | AuthError::Remote(error) => error.into(),
            AuthError::Lost(error) => error,
        }
    }
}

impl Authenticator {
    /// Authenticates an outgoing QUIC connection with the single secret in `credential`.
    pub(crate) async fn outgoing(
        &self,
        connection: Connection,
        credential: &Credential,
    ) -> Result<Link, AuthError> {
        let deadline = Instant::now() + self.handshake_timeout;
        let (handshake, outcome) = self.run(End::Dialler, credential, &connection, deadline).await;
        self.finish(End::Dialler, connection, HandshakeInfo::from_handshake(&handshake), outcome)
    }

    /// Accepts and authenticates an incoming QUIC connection. Logs the reason and returns `None` on failure.
    pub(crate) async fn incoming(self: Arc<Self>, incoming: Incoming) -> Option<Link> {
        let deadline = Instant::now() + self.handshake_timeout;
        let remote = canonical(incoming.remote_address());
        let long = self.long_datagrams.as_ref().and_then(|long| long.server(remote));
        let connecting = match long {
            Some(settings) => incoming.accept_with(settings),
            None => incoming.accept(),
        };

        let connection = match timeout_at(deadline, connecting.ok()?).await {
            Ok(Ok(connection)) => connection,
            // TLS did not complete, so this is probably a scanner or a forged source address. Such failures
            // are too easy to cause to be logged above debug level.
            Ok(Err(error)) => {
                let error = link_lost(&error);
                tracing::debug!(%remote, %error, "an incoming QUIC connection failed during TLS setup");
                return None;
            }
            Err(_elapsed) => {
                tracing::debug!(%remote, "an incoming QUIC connection timed out during TLS setup");
                return None;
            }
        };

        let (handshake, outcome) = self.run(End::Acceptor, &self.credential, &connection, deadline).await;
        let sent_verdict = matches!(outcome, Err(AuthError::Local(HandshakeError::Refused(_))));
        if sent_verdict {
            // Wait for the dialler to close. Closing first could discard the refusal before the dialler has
            // read it.
            let _ = timeout_at(deadline, connection.closed()).await;
        }

        match self.finish(End::Acceptor, connection, HandshakeInfo::from_handshake(&handshake), outcome) {
            Ok(link) => Some(link),
            Err(error) => {
                self.report_failure(remote, handshake.claimed(), &error);
                None
            }
        }
    }

    /// Returns the introduction to send to a peer at `remote`.
    fn introduction(&self, remote: SocketAddr) -> Introduction {
        if self.wire != WireRange::SUPPORTED {
            // This node imitates an older version, which sends no introduction.
            return Introduction::default();
        }
        let previous = self.previous.get().copied();
        let seen_at = Some(canonical(remote));
        Introduction {
            previous,
            seen_at,
            knows_passports: true,
            knows_anchors: self.knows_anchors.get().is_some(),
            release: Some(Release::CURRENT),
            lacks_services: self.lacks_services.get().is_some(),
        }
    }

    /// Creates the link for a successful handshake, or closes the connection after a failed one.
    fn finish(
        &self,
        end: End,
        connection: Connection,
        handshake_info: HandshakeInfo,
        outcome: Result<Proven, AuthError>,
    ) -> Result<Link, AuthError> {
        match outcome {
            Ok(Proven { boot, role, wire }) => {
                let signals_max = if self.bulk_connector.is_some() { SIGNALS_MAX } else { 0 };
                raise_limits(&connection, end, StreamsMax::between(self.local.role, role, wire), signals_max);
                let remote = Some(canonical(connection.remote_address()));
                let peer = Peer { boot, role, remote, dialled: end == End::Dialler, wire };
                let bulk = BulkSlot::for_quic(self.bulk_connector.clone(), end, role, wire);
                let carrier = Arc::new(QuicCarrier::new(connection, self.endpoint_closed.clone(), bulk));
                self.evidence.watch(&carrier);
                let link = Link::quic(carrier, peer, handshake_info);
                self.links.add(&self.credential, &link);
                Ok(link)
            }
            Err(error) => {
                refuse(&connection, &error);
                Err(error)
            }
        }
    }

    /// Logs one line for a failed incoming handshake, and reports a refusal to the admission hook. The line
    /// contains only what the peer openly claimed, and no secrets.
    fn report_failure(&self, remote: SocketAddr, claimed: Option<&Boot>, error: &AuthError) {
        let claimed = claimed.map_or_else(|| "unknown".to_owned(), ToString::to_string);
        match error {
            // A node that is given the list of all nodes will dial itself, so this is not worth a warning.
            AuthError::Local(error @ (HandshakeError::Myself | HandshakeError::Refused(Refusal::Myself))) => {
                tracing::info!(%remote, "this node has dialled itself");
                self.admit.refused(remote, error);
            }
            AuthError::Local(error) => {
                tracing::warn!(%remote, %claimed, %error, "a peer was refused");
                self.admit.refused(remote, error);
            }
            AuthError::Remote(error) => {
                tracing::warn!(%remote, %claimed, %error, "a peer refused this node");
                self.admit.refused(remote, error);
            }
            AuthError::Lost(error) => {
                tracing::warn!(%remote, %claimed, %error, "a peer was lost during its handshake");
            }
        }
    }

    /// Runs a handshake over a QUIC connection.
    async fn run(
        &self,
        end: End,
        credential: &Credential,
        connection: &Connection,
        deadline: Instant,
    ) -> (Handshake, Result<Proven, AuthError>) {
        let mut exporter = [0; EXPORTER_BYTES];
        let exported = connection.export_keying_material(&mut exporter, EXPORTER_LABEL, b"");
        let exporter = exported.is_ok().then_some(exporter);
        let mut channel = QuicChannel::new(end, connection);
        let (handshake, outcome) = self
            .run_over(end, credential, &mut channel, exporter, connection.remote_address(), deadline)
            .await;
        if let Err(error) = &outcome
            && !matches!(error, AuthError::Local(HandshakeError::Refused(_)))
        {
            // Close the connection before the channel is dropped, which ends the handshake stream. A peer
            // that saw the end of the stream first would not know the reason.
            refuse(connection, error);
        }
        (handshake, outcome)
    }

    async fn run_over(
        &self,
        end: End,
        credential: &Credential,
        channel: &mut impl Channel,
        exporter: Option<[u8; EXPORTER_BYTES]>,
        remote: SocketAddr,
        deadline: Instant,
    ) -> (Handshake, Result<Proven, AuthError>) {
        let nonce = random_bytes(&*self.entropy);
        let exported = exporter.unwrap_or([0; EXPORTER_BYTES]);
        let hello = Hello {
            wire: self.wire,
            introduction: self.introduction(remote),
            ..Hello::new(&self.local, nonce)
        };
        let mut handshake = Handshake::with_hello(end, hello, credential, exported);
        if exporter.is_none() {
            // The exporter is only missing if TLS has not finished, which cannot be the case here.
            return (handshake, Err(AuthError::Local(HandshakeError::WrongSecret)));
        }
        let outcome = match timeout_at(deadline, self.exchange(channel, &mut handshake)).await {
            Ok(outcome) => outcome,
            Err(_elapsed) => Err(AuthError::Local(HandshakeError::TimedOut)),
        };
        (handshake, outcome)
    }

    async fn exchange(
        &self,
        channel: &mut impl Channel,
        handshake: &mut Handshake,
    ) -> Result<Proven, AuthError> {
        loop {
            while let Some(event) = handshake.poll_event() {
                match event {
                    HandshakeEvent::AskAdmission(peer) => {
                        let introduction = *handshake.introduction();
                        let admission = self.admit.admit_introduced(&peer.boot, peer.role, &introduction);
                        handshake.handle_admission(admission);
                    }
                    HandshakeEvent::Done(peer) => {
                        send_all(channel, handshake).await?;
                        return Ok(peer);
                    }
                    HandshakeEvent::Failed(error) => {
                        if matches!(error, HandshakeError::Refused(_)) {
                            send_all(channel, handshake).await?;
                        }
                        return Err(AuthError::Local(error));
                    }
                }
            }

            send_all(channel, handshake).await?;
            let message = channel.receive().await.map_err(|error| auth_error(error, handshake))?;
            handshake.handle_message(&message);
        }
    }
}

/// If this end detected the failure, closes the connection with the code that reports it to the peer.
fn refuse(connection: &Connection, error: &AuthError) {
    if let AuthError::Local(error) = error {
        let (code, detail) = error.encode();
        connection.close(code.into(), &detail);
    }
}

/// Sends all pending messages of `handshake`.
async fn send_all(channel: &mut impl Channel, handshake: &mut Handshake) -> Result<(), AuthError> {
    while let Some(message) = handshake.poll_transmit() {
        channel.send(&message).await.map_err(|error| auth_error(error, handshake))?;
    }
    Ok(())
}

/// Converts a channel error into an authentication error, decoding the peer's close code if there is one.
fn auth_error(error: ChannelError, handshake: &Handshake) -> AuthError {
    match error {
        ChannelError::Malformed => {
            let expected = handshake.expected().unwrap_or(Step::Hello);
            AuthError::Local(HandshakeError::Malformed { expected })
        }
        ChannelError::Lost { error, peer_close } => {
            let peer_close = peer_close
                .and_then(|(code, detail)| HandshakeError::decode(code, &detail, handshake.local()));
            peer_close.map_or(AuthError::Lost(error), AuthError::Remote)
        }
    }
}

// The handshake over TLS over TCP.

/// How long a refused peer is given to read the reason and close the connection.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(500);

impl Authenticator {
    /// Authenticates an outgoing TCP connection with the single secret in `credential`.
    pub(crate) async fn outgoing_tcp(
        &self,
        secured: Secured,
        links: &TcpLinks,
        credential: &Credential,
    ) -> Result<Link, AuthError> {
        let deadline = Instant::now() + self.handshake_timeout;
        self.authenticate_tcp(End::Dialler, credential, secured, links, deadline).await
    }

    /// Sets up TLS on an incoming TCP connection and authenticates it. Returns `None` for a bulk connection,
    /// and on failure, which is logged.
    pub(crate) async fn incoming_tcp(
        self: Arc<Self>,
        tcp: Arc<TcpSide>,
        io: Box<dyn ByteStream>,
        remote: SocketAddr,
    ) -> Option<Link> {
        let deadline = Instant::now() + self.handshake_timeout;
        let (purpose, secured) = match timeout_at(deadline, tcp.secure(io, remote)).await {
            Ok(Ok(secured)) => secured,
            // Probably a scanner. Such failures are too easy to cause to be logged above debug level.
            Ok(Err(error)) => {
                tracing::debug!(%remote, %error, "an incoming TCP connection failed during TLS or WebSocket setup");
                return None;
            }
            Err(_elapsed) => {
                tracing::debug!(%remote, "an incoming TCP connection timed out during TLS or WebSocket setup");
                return None;
            }
        };

        match purpose {
            Purpose::Link => self
                .authenticate_tcp(End::Acceptor, &self.credential, secured, &tcp.links, deadline)
                .await
                .ok(),
            Purpose::Bulk => {
                self.bulk_connector.as_ref()?.incoming(secured, deadline).await;
                None
            }
            Purpose::Ticket => {
                let _ = timeout_at(deadline, tcp.tickets.get()?.incoming(secured)).await;
                None
            }
        }
    }

    async fn authenticate_tcp(
        &self,
        end: End,
        credential: &Credential,
        Secured { mut io, exporter, link_secret, route }: Secured,
        links: &TcpLinks,
        deadline: Instant,
    ) -> Result<Link, AuthError> {
        let mut channel = BytesChannel(&mut *io);
        let (handshake, outcome) =
            self.run_over(end, credential, &mut channel, exporter, route.remote, deadline).await;

        let Proven { boot, role, wire } = match outcome {
            Ok(proven) => proven,
            Err(error) => {
                match &error {
                    AuthError::Local(HandshakeError::Refused(_)) if end == End::Acceptor => {
                        // Wait for the dialler to close. Closing first could discard the refusal before the
                        // dialler has read it.
                        let _ = timeout_at(deadline, channel.closed()).await;
                    }
                    AuthError::Local(error) => {
                        let (code, detail) = error.encode();
                        let send_close = async {
                            if channel.close(code, &detail).await.is_ok() {
                                channel.closed().await;
                            }
                        };
                        let _ = timeout(REFUSAL_TIMEOUT, send_close).await;
                    }
                    AuthError::Remote(_) | AuthError::Lost(_) => {}
                }
                if end == End::Acceptor {
                    self.report_failure(route.remote, handshake.claimed(), &error);
                }
                return Err(error);
            }
        };

        let peer = Peer { boot, role, remote: Some(route.remote), dialled: end == End::Dialler, wire };
        let mux = links.begin(io, end, route, (self.local.role, role), wire);
        let bulk = BulkSlot::for_tcp(self.bulk_connector.clone(), end, role, wire);
        let carrier = Arc::new(TcpCarrier::new(mux, link_secret, bulk));
        links.add(&carrier);

        if let Some(reason) = self.endpoint_closed.get() {
            // The endpoint is closing, and the closing task may have missed this link.
            carrier.close(reason.clone());
            return Err(AuthError::Lost(DialError::Closed));
        }

        let link = Link::tcp(carrier, peer, HandshakeInfo::from_handshake(&handshake));
        self.links.add(&self.credential, &link);
        Ok(link)
    }
}
