//! The real node under attack, which records the handshake failures that it sees.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx_base::{Boot, Generation, NodeId, Role};
use phalanx_transport::{
    Admit, DialError, Endpoint, EndpointConfig, HandshakeError, Link, LocalNode, Refusal, Seams, Secret,
    SystemEntropy,
};
use tokio::time::timeout;

use crate::refusals::raw::HandshakeStream;

/// A timeout that is long enough for a loaded machine, yet lets a failing test end quickly.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// An [`Admit`] implementation that counts admission requests and records handshake errors.
#[derive(Debug, Default)]
pub(crate) struct RecordingAdmit {
    requests: Mutex<u32>,
    errors: Mutex<Vec<HandshakeError>>,
}

impl Admit for RecordingAdmit {
    fn admit(&self, _peer: &Boot, _role: Role) -> Result<(), Refusal> {
        *self.requests.lock().unwrap() += 1;
        Ok(())
    }
    fn refused(&self, _remote: SocketAddr, error: &HandshakeError) {
        self.errors.lock().unwrap().push(error.clone());
    }
}

pub(crate) struct Victim {
    pub(crate) endpoint: Endpoint,
    pub(crate) secret: Secret,
    pub(crate) admit: Arc<RecordingAdmit>,
}

pub(crate) fn local(name: &str) -> LocalNode {
    let boot = Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(7) };
    LocalNode { cluster: "media".into(), boot, role: Role::Control }
}

impl Victim {
    pub(crate) fn new() -> Self {
        Self::with(EndpointConfig::default())
    }

    pub(crate) fn with(config: EndpointConfig) -> Self {
        Self::named("victim", &Secret::generate(&SystemEntropy::new()), config)
    }

    pub(crate) fn named(name: &str, secret: &Secret, config: EndpointConfig) -> Self {
        Self::at("127.0.0.1:0", name, secret, config)
    }

    pub(crate) fn at(listen: &str, name: &str, secret: &Secret, config: EndpointConfig) -> Self {
        test_kit::start_watchdog();
        let (admit, address) = (Arc::new(RecordingAdmit::default()), listen.parse().unwrap());
        let endpoint =
            Endpoint::bind(config, local(name), secret.into(), address, &Seams::real(), admit.clone());
        Self { endpoint: endpoint.unwrap(), secret: secret.clone(), admit }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.endpoint.local_addr()
    }

    /// Drives incoming handshakes while `work` runs. Panics if a peer is admitted.
    pub(crate) async fn while_listening<T>(&self, work: impl Future<Output = T>) -> T {
        let listen = async {
            tokio::select! {
                biased;
                done = work => done,
                link = self.endpoint.accept() => panic!("unexpectedly admitted: {link:?}"),
            }
        };
        timeout(TIMEOUT, listen).await.expect("the operation did not finish in time")
    }

    /// Listens until the attacker's connection is closed, and returns the handshake error. Panics if the
    /// attacker is granted a second stream.
    pub(crate) async fn refuses(&self, attacker: &HandshakeStream) -> HandshakeError {
        let before = self.error_count();
        let second = attacker.connection.open_bi();
        let closed = async {
            tokio::select! {
                biased;
                Ok(_) = second => panic!("an unauthenticated peer got a second stream"),
                error = attacker.connection.closed() => error,
            }
        };
        self.while_listening(closed).await;
        // The attacker may see the close before the victim has reported the error.
        self.wait_for_errors(before + 1).await;
        self.assert_no_admission();
        let errors = self.admit.errors.lock().unwrap();
        assert_eq!(errors.len(), before + 1, "{errors:?}");
        errors[before].clone()
    }

    /// Drives incoming handshakes until at least `count` errors have been reported.
    pub(crate) async fn wait_for_errors(&self, count: usize) {
        let reported = async {
            while self.error_count() < count {
                tokio::task::yield_now().await;
            }
        };
        self.while_listening(reported).await;
    }

    /// Dials an attacker and returns the dial's error. Panics if a link is established.
    pub(crate) async fn dial_fails(&self, address: SocketAddr) -> DialError {
        let outcome: Result<Link, _> = timeout(TIMEOUT, self.endpoint.dial(address)).await.unwrap();
        self.assert_no_admission();
        outcome.expect_err("a link to the attacker was established")
    }

    pub(crate) fn error_count(&self) -> usize {
        self.admit.errors.lock().unwrap().len()
    }

    pub(crate) fn errors(&self) -> Vec<HandshakeError> {
        self.admit.errors.lock().unwrap().clone()
    }

    /// Asserts that no peer has reached the admission hook.
    pub(crate) fn assert_no_admission(&self) {
        assert_eq!(
            *self.admit.requests.lock().unwrap(),
            0,
            "an unauthenticated peer reached the admission hook"
        );
    }
}
