//! The handshake over TLS over TCP.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use super::channel::BytesChannel;
use super::{ProofError, Prover};
use crate::dial_error::DialError;
use crate::handshake::{End, HandshakeError, Proven};
use crate::link::{Link, Peer, Told};
use crate::network::ByteStream;
use crate::tcp::{Purpose, Secured, TcpLinks, TcpSide};
use crate::trust::Credential;

/// How long a refused peer is given to read the reason and close the connection.
const REFUSAL_TIME: Duration = Duration::from_millis(500);

impl Prover {
    /// Authenticates an outgoing TCP connection with the single secret in `credential`.
    pub(crate) async fn dialled_tcp(
        &self,
        secured: Secured,
        links: &TcpLinks,
        by: &Credential,
    ) -> Result<Link, ProofError> {
        let deadline = Instant::now() + self.handshake_timeout;
        self.prove_tcp(End::Dialler, by, secured, links, deadline).await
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
        match timeout_at(deadline, tcp.secure(io, remote)).await {
            Ok(Ok((Purpose::Link, secured))) => {
                self.prove_tcp(End::Acceptor, &self.credential, secured, &tcp.links, deadline).await.ok()
            }
            Ok(Ok((Purpose::Annex, secured))) => {
                if let Some(annexes) = &self.annexes {
                    annexes.incoming(secured, deadline).await;
                }
                None
            }
            // Probably a scanner. Such failures are too easy to cause to be logged above debug level.
            Ok(Err(error)) => {
                tracing::debug!(%remote, %error, "an incoming TCP connection failed during TLS or WebSocket setup");
                None
            }
            Err(_elapsed) => {
                tracing::debug!(%remote, "an incoming TCP connection timed out during TLS or WebSocket setup");
                None
            }
        }
    }

    async fn prove_tcp(
        &self,
        end: End,
        by: &Credential,
        Secured { mut io, exporter, route }: Secured,
        links: &TcpLinks,
        deadline: Instant,
    ) -> Result<Link, ProofError> {
        let mut channel = BytesChannel(&mut *io);
        let (handshake, outcome) =
            self.run_over(end, by, &mut channel, exporter, route.remote, deadline).await;
        match outcome {
            Ok(Proven { boot, role, wire }) => {
                let peer =
                    Peer { boot, role, remote: Some(route.remote), dialled: end == End::Dialler, wire };
                let carrier = links.begin(io, end, route, (self.local.role, role));
                if let Some(reason) = self.endpoint_closed.get() {
                    // The endpoint is closing, and the closing task may have missed this link.
                    carrier.close(reason.clone());
                    return Err(ProofError::Lost(DialError::Closed));
                }
                let link = Link::mux(carrier, peer, Told::of(&handshake));
                self.proved.add(&self.credential, &link);
                Ok(link)
            }
            Err(error) => {
                match &error {
                    ProofError::Here(HandshakeError::Refused(_)) if end == End::Acceptor => {
                        // Closing now could discard the verdict before the dialler has read it.
                        let _ = timeout_at(deadline, channel.closed()).await;
                    }
                    ProofError::Here(error) => {
                        let (code, detail) = error.encode();
                        let told = async {
                            if channel.close(code, &detail).await.is_ok() {
                                channel.closed().await;
                            }
                        };
                        let _ = timeout(REFUSAL_TIME, told).await;
                    }
                    ProofError::There(_) | ProofError::Lost(_) => {}
                }
                if end == End::Acceptor {
                    self.refused(route.remote, handshake.claimed(), &error);
                }
                Err(error)
            }
        }
    }
}
