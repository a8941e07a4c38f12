//! An endpoint's external dependencies, bundled so that a simulator can replace them.

use std::fmt::{self, Debug, Formatter};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use phalanx_base::sorted::SharedSort;
use phalanx_base::{Entropy, Spawn, Work};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;

use crate::entropy::SystemEntropy;
use crate::network::Network;
use crate::network_tokio::TokioNetwork;

/// The network, randomness, cryptography and task spawner that an [`Endpoint`](crate::Endpoint) uses.
#[derive(Clone)]
pub struct Seams<'a> {
    /// The network on which sockets are created.
    pub network: &'a dyn Network,
    /// The source of random bytes.
    pub entropy: Arc<dyn Entropy>,
    /// The TLS algorithms, which have their own source of randomness.
    pub tls: TlsProvider,
    /// The spawner for the endpoint's background tasks.
    pub spawn: Arc<dyn Spawn>,
}

phalanx_base::opaque_debug!(Seams<'a>);

impl Seams<'_> {
    /// Returns the production implementations. Tasks are spawned on the tokio runtime of the task that starts
    /// them.
    #[must_use]
    pub fn real() -> Self {
        Self {
            network: &TokioNetwork,
            entropy: Arc::new(SystemEntropy::new()),
            tls: TlsProvider::ring(),
            spawn: Arc::new(TokioSpawn),
        }
    }
}

/// The cryptography provider for TLS, which is ring by default. A build can substitute a validated module,
/// and a simulator can substitute a provider with seeded keys. The provider must support TLS 1.3 with
/// Ed25519, and also AES-128-GCM because QUIC's initial packets use that cipher.
#[derive(Clone)]
pub struct TlsProvider(pub(crate) Arc<CryptoProvider>);

impl TlsProvider {
    /// Returns the ring provider with AES-128-GCM preferred. AES-128 is secure enough, and its cipher suite
    /// uses SHA-256, which processors accelerate in hardware.
    #[must_use]
    pub fn ring() -> Self {
        let mut provider = phalanx_base::crypto::provider();
        provider
            .cipher_suites
            .shared_sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
        Self(Arc::new(provider))
    }

    /// Wraps a custom rustls provider.
    #[must_use]
    pub fn new(provider: CryptoProvider) -> Self {
        Self(Arc::new(provider))
    }

    /// Returns the underlying rustls provider.
    #[must_use]
    pub fn provider(&self) -> Arc<CryptoProvider> {
        self.0.clone()
    }
}

impl Debug for TlsProvider {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("TlsProvider")
    }
}

/// A spawner that starts all tasks on the caller's tokio runtime.
struct TokioSpawn;

impl Spawn for TokioSpawn {
    fn spawn(&self, work: Work) {
        tokio::spawn(work);
    }

    fn spawn_user(&self, work: Work) {
        tokio::spawn(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }
}

/// A quinn runtime that uses tokio's clock and timers, and starts tasks through a [`Spawn`].
pub(crate) struct SpawnRuntime(pub(crate) Arc<dyn Spawn>);

impl Debug for SpawnRuntime {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("SpawnRuntime")
    }
}

impl Runtime for SpawnRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, work: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.0.spawn(work);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> std::io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}
