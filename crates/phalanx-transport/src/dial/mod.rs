//! Dialling, over one given transport or over each in turn until one yields a link.
//!
//! As Happy Eyeballs (RFC 8305) does for addresses, the dialler does not wait for an unresponsive transport,
//! but starts the next one in parallel after a short delay. Only one attempt authenticates at a time, so the
//! peer sees a single link rather than two of which one is dropped.

mod accepted_secrets;
mod paths;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use phalanx_base::TransportKind;
use quinn::ConnectError;
use tokio::sync::{Mutex as AsyncMutex, Notify, SetOnce};
use tokio::time::{Instant, sleep_until};

use crate::auth::{AuthError, Authenticator};
use crate::canonical::canonical;
use crate::dial_error::DialError;
use crate::handshake::HandshakeError;
use crate::link::Link;
use crate::tcp::TcpSide;
use crate::tls::SERVER_NAME;
use crate::trust::Credential;
use accepted_secrets::AcceptedSecrets;
use paths::Paths;

/// How long a dial tries only QUIC before it also tries other transports. This is enough for QUIC's first
/// packet and two retransmissions.
const HEAD_START: Duration = Duration::from_secs(2);

/// How long TLS over TCP is tried before WebSocket starts in parallel. Shorter than QUIC's head start, so
/// that WebSocket also has time to connect.
const TCP_HEAD_START: Duration = Duration::from_secs(1);

/// The total time allowed for a dial that the peer has answered. A busy peer queues diallers until a
/// handshake slot is free.
const ANSWERED_TIMEOUT: Duration = Duration::from_secs(12);

/// The outgoing side of an endpoint, which dials peers and authenticates the connections.
pub(crate) struct Dialler {
    pub(crate) quinn: quinn::Endpoint,
    pub(crate) client: quinn::ClientConfig,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) tcp: Option<Arc<TcpSide>>,
    pub(crate) timeout: Duration,
    paths: Mutex<Paths>,
    accepted_secrets: Mutex<AcceptedSecrets>,
}

impl Dialler {
    pub(crate) fn new(
        quinn: quinn::Endpoint,
        client: quinn::ClientConfig,
        authenticator: Arc<Authenticator>,
        tcp: Option<Arc<TcpSide>>,
        timeout: Duration,
    ) -> Self {
        Self {
            quinn,
            client,
            authenticator,
            tcp,
            timeout,
            paths: Mutex::default(),
            accepted_secrets: Mutex::default(),
        }
    }

    /// Returns the available transports in the order in which to try them for `address`.
    fn order(&self, address: SocketAddr) -> Vec<TransportKind> {
        if self.tcp.is_none() {
            return vec![TransportKind::Quic];
        }
        let paths = self.paths.lock().unwrap_or_else(PoisonError::into_inner);
        paths.order(Instant::now(), canonical(address))
    }

    fn record_success(&self, address: SocketAddr, kind: TransportKind) {
        let mut paths = self.paths.lock().unwrap_or_else(PoisonError::into_inner);
        paths.record_success(Instant::now(), canonical(address), kind);
    }

    fn accepted_secrets(&self) -> MutexGuard<'_, AcceptedSecrets> {
        self.accepted_secrets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Dials `address` with the given transport. If `over` is `None`, tries each transport in turn. If the
    /// peer rejects the current secret, retries with each older secret.
    pub(crate) async fn dial(
        &self,
        address: SocketAddr,
        over: Option<TransportKind>,
        answered: &SetOnce<()>,
    ) -> Result<Link, DialError> {
        self.check_alive(address)?;
        let mut secrets = self.authenticator.credential.split_by_secret();
        let peer = canonical(address);
        let current = secrets[0].present_public();
        if secrets.len() > 1 {
            self.accepted_secrets().order(Instant::now(), peer, &mut secrets);
        }
        for secret in &secrets {
            match self.dial_with_secret(secret, address, over, answered).await {
                Err(DialError::WrongSecret) => {}
                Ok(link) if secrets.len() > 1 => {
                    let accepted = secret.present_public();
                    self.accepted_secrets().record(Instant::now(), peer, &accepted, accepted == current);
                    return Ok(link);
                }
                outcome => return outcome,
            }
        }
        Err(DialError::WrongSecret)
    }

    async fn dial_with_secret(
        &self,
        secret: &Credential,
        address: SocketAddr,
        over: Option<TransportKind>,
        answered: &SetOnce<()>,
    ) -> Result<Link, DialError> {
        let start = Instant::now();
        let mut deadline = start + self.timeout;
        let mut order = over.map_or_else(|| self.order(address), |kind| vec![kind]).into_iter();
        let auth_lock = AsyncMutex::new(());

        // A busy peer answers on one transport long before it authenticates. Trying the other transports too
        // would only add to its load.
        let responded = Notify::new();
        let mut has_responded = false;
        // The handshake on a new TCP connection gets a full dial timeout, regardless of earlier attempts.
        let connected = Notify::new();
        let on_connected = || connected.notify_one();
        let on_response = || {
            responded.notify_one();
            let _ = answered.set(()); // Fails only if the value is already set.
        };

        let mut attempts = FuturesUnordered::new();
        let mut next_at = Instant::now();
        let mut failed = None;
        loop {
            let has_next = order.len() > 0 && !has_responded;
            if attempts.is_empty() || (Instant::now() >= next_at && has_next) {
                let Some(kind) = order.next() else {
                    return Err(failed.unwrap_or(DialError::TimedOut));
                };
                attempts.push(self.attempt(secret, address, kind, &auth_lock, &on_response, &on_connected));
                next_at = Instant::now() + head_start(kind);
            }

            let has_next = order.len() > 0 && !has_responded;
            tokio::select! {
                biased;
                // Checked first, so that a response to an attempt that is ending is not attributed to the
                // next attempt.
                () = responded.notified() => {
                    has_responded = true;
                    deadline = deadline.max(start + ANSWERED_TIMEOUT);
                }
                () = connected.notified() => deadline = deadline.max(Instant::now() + self.timeout),
                Some((kind, outcome)) = attempts.next() => match outcome {
                    Ok(link) => {
                        if over.is_none() {
                            self.record_success(address, kind);
                        }
                        return Ok(link);
                    }
                    // The peer's report has arrived, so the path works. Another transport would only add load.
                    Err(AuthError::Remote(HandshakeError::TimedOut)) if attempts.is_empty() => {
                        return Err(DialError::TimedOut);
                    }
                    Err(error) => {
                        let error = DialError::from(error);
                        if !is_path_error(&error) {
                            return Err(error);
                        }
                        tracing::debug!(%address, %kind, %error, "cannot connect over this transport");
                        failed.get_or_insert(error);
                        has_responded = false;
                        next_at = Instant::now();
                    }
                },
                () = sleep_until(deadline) => return Err(failed.unwrap_or(DialError::TimedOut)),
                () = sleep_until(next_at), if has_next => {}
            }
        }
    }

    /// Fails if the process at `address` was recently found dead.
    fn check_alive(&self, address: SocketAddr) -> Result<(), DialError> {
        if !self.authenticator.evidence.is_gone(address) {
            return Ok(());
        }
        Err(DialError::Unreachable { address, why: "the process at that address has just died".to_owned() })
    }

    async fn attempt(
        &self,
        secret: &Credential,
        address: SocketAddr,
        kind: TransportKind,
        auth_lock: &AsyncMutex<()>,
        on_response: &(dyn Fn() + Sync),
        on_connected: &(dyn Fn() + Sync),
    ) -> (TransportKind, Result<Link, AuthError>) {
        // Boxed because dials are rare and these futures would otherwise enlarge the future of every caller.
        let outcome = match kind {
            TransportKind::Quic => Box::pin(self.over_quic(secret, address, auth_lock, on_response)).await,
            TransportKind::Tls | TransportKind::WebSocket => {
                Box::pin(self.over_tcp(secret, address, kind, auth_lock, on_response, on_connected)).await
            }
        };
        (kind, outcome)
    }

    async fn over_quic(
        &self,
        secret: &Credential,
        address: SocketAddr,
        auth_lock: &AsyncMutex<()>,
        on_response: &(dyn Fn() + Sync),
    ) -> Result<Link, AuthError> {
        let long = self.authenticator.long_datagrams.as_ref().and_then(|long| long.client(address));
        let settings = long.unwrap_or_else(|| self.client.clone());
        let connecting = self.quinn.connect_with(settings, address, SERVER_NAME);
        let connecting = connecting.map_err(|error| match error {
            ConnectError::EndpointStopping => DialError::Closed,
            error => DialError::Unreachable { address, why: error.to_string() },
        })?;
        let mut watch = self.authenticator.evidence.watch_dial(address);
        let connection = tokio::select! {
            biased;
            connection = connecting => connection.map_err(DialError::from)?,
            () = watch.unreachable(on_response) => {
                let why = "its host reports that no process listens on that port".to_owned();
                return Err(DialError::Unreachable { address, why }.into());
            }
        };
        drop(watch);
        let _guard = auth_lock.lock().await;
        self.authenticator.outgoing(connection, secret).await
    }

    async fn over_tcp(
        &self,
        secret: &Credential,
        address: SocketAddr,
        kind: TransportKind,
        auth_lock: &AsyncMutex<()>,
        on_response: &(dyn Fn() + Sync),
        on_connected: &(dyn Fn() + Sync),
    ) -> Result<Link, AuthError> {
        let Some(tcp) = &self.tcp else {
            let why = format!("this network has no TCP, which {kind} needs");
            return Err(DialError::Unreachable { address, why }.into());
        };
        let secured = tcp.connect(address, kind, on_connected).await?;
        on_response();
        let _guard = auth_lock.lock().await;
        self.authenticator.outgoing_tcp(secured, &tcp.links, secret).await
    }
}

/// Returns how long a transport is tried before the next one starts in parallel.
fn head_start(kind: TransportKind) -> Duration {
    match kind {
        TransportKind::Quic => HEAD_START,
        TransportKind::Tls | TransportKind::WebSocket => TCP_HEAD_START,
    }
}

/// Returns whether `error` concerns the network path rather than the peer, so that another transport may
/// succeed.
fn is_path_error(error: &DialError) -> bool {
    matches!(error, DialError::Unreachable { .. } | DialError::TimedOut | DialError::Lost(_))
}

#[cfg(test)]
mod tests;
