//! The handshake over TLS over TCP.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use super::channel::BytesChannel;
use super::{AuthError, Authenticator};
use crate::dial_error::DialError;
use crate::handshake::{End, HandshakeError, Proven};
use crate::link::{HandshakeInfo, Link, Peer};
use crate::network::ByteStream;
use crate::tcp::{Purpose, Secured, TcpLinks, TcpSide};
use crate::trust::Credential;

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
        match timeout_at(deadline, tcp.secure(io, remote)).await {
            Ok(Ok((Purpose::Link, secured))) => self
                .authenticate_tcp(End::Acceptor, &self.credential, secured, &tcp.links, deadline)
                .await
                .ok(),
            Ok(Ok((Purpose::Bulk, secured))) => {
                if let Some(connector) = &self.bulk_connector {
                    connector.incoming(secured, deadline).await;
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

    async fn authenticate_tcp(
        &self,
        end: End,
        credential: &Credential,
        Secured { mut io, exporter, route }: Secured,
        links: &TcpLinks,
        deadline: Instant,
    ) -> Result<Link, AuthError> {
        let mut channel = BytesChannel(&mut *io);
        let (handshake, outcome) =
            self.run_over(end, credential, &mut channel, exporter, route.remote, deadline).await;
        match outcome {
            Ok(Proven { boot, role, wire }) => {
                let peer =
                    Peer { boot, role, remote: Some(route.remote), dialled: end == End::Dialler, wire };
                let carrier = links.begin(io, end, route, (self.local.role, role));
                if let Some(reason) = self.endpoint_closed.get() {
                    // The endpoint is closing, and the closing task may have missed this link.
                    carrier.close(reason.clone());
                    return Err(AuthError::Lost(DialError::Closed));
                }
                let link = Link::mux(carrier, peer, HandshakeInfo::from_handshake(&handshake));
                self.links.add(&self.credential, &link);
                Ok(link)
            }
            Err(error) => {
                match &error {
                    AuthError::Local(HandshakeError::Refused(_)) if end == End::Acceptor => {
                        // Closing now could discard the verdict before the dialler has read it.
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
                Err(error)
            }
        }
    }
}
