//! The I/O driver of the handshake state machine. It sends and receives messages, enforces the timeout, and
//! closes connections that fail.

pub(crate) mod annex;
mod channel;
mod proved;
mod tcp;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use phalanx_base::{Boot, Entropy, Generation};
use quinn::{Connection, Incoming};
use tokio::time::{Instant, timeout_at};

use crate::admit::Admit;
use crate::annex::{Annex, Annexes, SIGNALS_MAX};
use crate::canonical::canonical;
use crate::close::CloseReason;
use crate::dial_error::DialError;
use crate::entropy::draw;
use crate::evidence::Evidence;
use crate::handshake::{
    EXPORTER_BYTES, EXPORTER_LABEL, End, Handshake, HandshakeError, HandshakeEvent, Hello, Introduction,
    Proven, Refusal, Step, WireRange,
};
use crate::link::{Link, Peer, Told};
use crate::quic::carrier::QuicCarrier;
use crate::quic::long_datagrams::LongDatagrams;
use crate::quic::lost::link_lost;
use crate::quic::settings::widen;
use crate::traffic::StreamsMax;
use crate::trust::{Credential, LocalNode};
use channel::{Channel, ChannelError, QuicChannel};
pub(crate) use proved::Proved;

/// Runs the handshakes of an endpoint and holds the state that they share.
pub(crate) struct Prover {
    pub(crate) local: LocalNode,
    /// The generation of this node's previous boot, once it is known.
    pub(crate) previous: OnceLock<Generation>,
    /// The wire versions that this node advertises.
    pub(crate) wire: WireRange,
    pub(crate) credential: Credential,
    pub(crate) proved: Proved,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) admit: Arc<dyn Admit>,
    pub(crate) handshake_timeout: Duration,
    pub(crate) endpoint_closed: Arc<OnceLock<CloseReason>>,
    pub(crate) evidence: Arc<Evidence>,
    /// The connector for bulk connections, or `None` if the network has no TCP.
    pub(crate) annexes: Option<Arc<Annexes>>,
    /// The QUIC settings for paths with a large MTU, or `None` until the socket is bound.
    pub(crate) long_datagrams: Option<LongDatagrams>,
}

/// The reason why a handshake produced no link.
#[derive(Debug)]
pub(crate) enum ProofError {
    /// This end detected the failure.
    Here(HandshakeError),
    /// The peer detected the failure and reported it.
    There(HandshakeError),
    /// The connection was lost.
    Lost(DialError),
}

impl From<ProofError> for DialError {
    fn from(error: ProofError) -> Self {
        match error {
            ProofError::Here(error) | ProofError::There(error) => error.into(),
            ProofError::Lost(error) => error,
        }
    }
}

impl Prover {
    /// Authenticates an outgoing QUIC connection with the single secret in `credential`.
    pub(crate) async fn dialled(&self, connection: Connection, by: &Credential) -> Result<Link, ProofError> {
        let deadline = Instant::now() + self.handshake_timeout;
        let (handshake, outcome) = self.run(End::Dialler, by, &connection, deadline).await;
        self.conclude(End::Dialler, connection, Told::of(&handshake), outcome)
    }

    /// Accepts and authenticates an incoming QUIC connection. Logs the reason and returns `None` on failure.
    pub(crate) async fn incoming(self: Arc<Self>, incoming: Incoming) -> Option<Link> {
        let deadline = Instant::now() + self.handshake_timeout;
        let remote = canonical(incoming.remote_address());
        let long = self.long_datagrams.as_ref().and_then(|long| long.server(remote));
        let connecting = match long {
            Some(settings) => incoming.accept_with(settings),
            None => incoming.accept(),
        }
        .ok()?;
        let connection = match timeout_at(deadline, connecting).await {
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
        let told = matches!(outcome, Err(ProofError::Here(HandshakeError::Refused(_))));
        if told {
            // Closing now could discard the verdict before the dialler has read it.
            let _ = timeout_at(deadline, connection.closed()).await;
        }
        match self.conclude(End::Acceptor, connection, Told::of(&handshake), outcome) {
            Ok(link) => Some(link),
            Err(error) => {
                self.refused(remote, handshake.claimed(), &error);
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
        let (previous, seen_at) = (self.previous.get().copied(), Some(canonical(remote)));
        Introduction { previous, seen_at, knows_passports: true }
    }

    /// Creates the link for a successful handshake, or closes the connection after a failed one.
    fn conclude(
        &self,
        end: End,
        connection: Connection,
        told: Told,
        outcome: Result<Proven, ProofError>,
    ) -> Result<Link, ProofError> {
        match outcome {
            Ok(Proven { boot, role, wire }) => {
                let signals_max = if self.annexes.is_some() { SIGNALS_MAX } else { 0 };
                widen(&connection, end, StreamsMax::between(self.local.role, role), signals_max);
                let remote = Some(canonical(connection.remote_address()));
                let peer = Peer { boot, role, remote, dialled: end == End::Dialler, wire };
                let annex = Annex::new(self.annexes.clone(), end, role);
                let carrier = Arc::new(QuicCarrier::new(connection, self.endpoint_closed.clone(), annex));
                self.evidence.watch(&carrier);
                let link = Link::quic(carrier, peer, told);
                self.proved.add(&self.credential, &link);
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
    fn refused(&self, remote: SocketAddr, claimed: Option<&Boot>, error: &ProofError) {
        let claimed = claimed.map_or_else(|| "unknown".to_owned(), ToString::to_string);
        match error {
            // A node that is given the list of all nodes will dial itself, so this is not worth a warning.
            ProofError::Here(error @ (HandshakeError::Myself | HandshakeError::Refused(Refusal::Myself))) => {
                tracing::info!(%remote, "this node has dialled itself");
                self.admit.refused(remote, error);
            }
            ProofError::Here(error) => {
                tracing::warn!(%remote, %claimed, %error, "a peer was refused");
                self.admit.refused(remote, error);
            }
            ProofError::There(error) => {
                tracing::warn!(%remote, %claimed, %error, "a peer refused this node");
                self.admit.refused(remote, error);
            }
            ProofError::Lost(error) => {
                tracing::warn!(%remote, %claimed, %error, "a peer was lost during its handshake");
            }
        }
    }

    /// Runs a handshake over a QUIC connection.
    async fn run(
        &self,
        end: End,
        by: &Credential,
        connection: &Connection,
        deadline: Instant,
    ) -> (Handshake, Result<Proven, ProofError>) {
        let mut exporter = [0; EXPORTER_BYTES];
        let exported = connection.export_keying_material(&mut exporter, EXPORTER_LABEL, b"");
        let exporter = exported.is_ok().then_some(exporter);
        let mut channel = QuicChannel::new(end, connection);
        let (handshake, outcome) =
            self.run_over(end, by, &mut channel, exporter, connection.remote_address(), deadline).await;
        if let Err(error) = &outcome
            && !matches!(error, ProofError::Here(HandshakeError::Refused(_)))
        {
            // Close before dropping the channel ends the stream. A peer that saw the end of the stream first
            // would not know the reason.
            refuse(connection, error);
        }
        (handshake, outcome)
    }

    async fn run_over(
        &self,
        end: End,
        by: &Credential,
        channel: &mut impl Channel,
        exporter: Option<[u8; EXPORTER_BYTES]>,
        remote: SocketAddr,
        deadline: Instant,
    ) -> (Handshake, Result<Proven, ProofError>) {
        let nonce = draw(&*self.entropy);
        let exported = exporter.unwrap_or([0; EXPORTER_BYTES]);
        let hello = Hello {
            wire: self.wire,
            introduction: self.introduction(remote),
            ..Hello::new(&self.local, nonce)
        };
        let mut handshake = Handshake::with_hello(end, hello, by, exported);
        if exporter.is_none() {
            // The exporter is only missing if TLS has not finished, which cannot be the case here.
            return (handshake, Err(ProofError::Here(HandshakeError::WrongSecret)));
        }
        let outcome = match timeout_at(deadline, self.exchange(channel, &mut handshake)).await {
            Ok(outcome) => outcome,
            Err(_elapsed) => Err(ProofError::Here(HandshakeError::TimedOut)),
        };
        (handshake, outcome)
    }

    async fn exchange(
        &self,
        channel: &mut impl Channel,
        handshake: &mut Handshake,
    ) -> Result<Proven, ProofError> {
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
                        return Err(ProofError::Here(error));
                    }
                }
            }
            send_all(channel, handshake).await?;
            let message = channel.receive().await.map_err(|error| failed(error, handshake))?;
            handshake.handle_message(&message);
        }
    }
}

/// If this end detected the failure, closes the connection with the code that reports it to the peer.
fn refuse(connection: &Connection, error: &ProofError) {
    if let ProofError::Here(error) = error {
        let (code, detail) = error.encode();
        connection.close(code.into(), &detail);
    }
}

/// Sends all pending messages of `handshake`.
async fn send_all(channel: &mut impl Channel, handshake: &mut Handshake) -> Result<(), ProofError> {
    while let Some(message) = handshake.poll_transmit() {
        channel.send(&message).await.map_err(|error| failed(error, handshake))?;
    }
    Ok(())
}

/// Converts a channel error into an authentication error, decoding the peer's close code if there is one.
fn failed(error: ChannelError, handshake: &Handshake) -> ProofError {
    match error {
        ChannelError::Broken => {
            let expected = handshake.expected().unwrap_or(Step::Hello);
            ProofError::Here(HandshakeError::Malformed { expected })
        }
        ChannelError::Lost { error, told } => {
            let told =
                told.and_then(|(code, detail)| HandshakeError::decode(code, &detail, handshake.local()));
            told.map_or(ProofError::Lost(error), ProofError::There)
        }
    }
}
