//! The settings of an MQTT listener: its address, transport and authentication.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use phalanx_transport::TlsProvider;
use rustls::ServerConfig;

use super::certificate::{self, MqttCertificate};
use super::proxy::TrustedProxy;
use super::web::{Web, WebOrigin};

/// The settings of a control node's MQTT listener. By default, clients connect over TCP and each needs a
/// [password](crate::Topics::mqtt_password).
#[derive(Debug, Clone)]
#[must_use = "pass it to `Topics::listen_mqtt`"]
pub struct Mqtt {
    pub(super) listen: SocketAddr,
    pub(super) is_open: bool,
    pub(super) tls: Option<Tls>,
    pub(super) has_certificate_users: bool,
    pub(super) proxies: Vec<TrustedProxy>,
    is_web: bool,
    origins: Vec<WebOrigin>,
}

/// The unparsed PEM data for a TLS listener.
#[derive(Debug, Clone)]
pub(super) struct Tls {
    certificate: Vec<u8>,
    key: Arc<zeroize::Zeroizing<Vec<u8>>>,
    clients: Option<Vec<u8>>,
    handle: MqttCertificate,
}

/// An error starting an MQTT listener or renewing its certificate.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MqttError {
    /// A listener without authentication was given an address that is not a loopback address.
    #[error(
        "{listen} is open to other machines; require passwords or client certificates, or listen on \
         127.0.0.1"
    )]
    OpenToOthers {
        /// The requested listen address.
        listen: SocketAddr,
    },
    /// The address could not be bound.
    #[error("cannot listen on {listen}: {error}")]
    Listen {
        /// The requested listen address.
        listen: SocketAddr,
        /// The underlying I/O error.
        #[source]
        error: io::Error,
    },
    /// The certificate, its private key or the client CA certificates are invalid.
    #[error("{what}: {error}")]
    Certificate {
        /// A message that names the invalid item.
        what: &'static str,
        /// The reason why the item is invalid.
        error: String,
    },
    /// The node's network does not support TCP.
    #[error("this node's network does not support TCP")]
    NoTcp,
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopped,
}

impl Mqtt {
    /// Creates settings for plain TCP. All traffic, including passwords, is unencrypted.
    pub fn tcp(listen: SocketAddr) -> Self {
        Self {
            listen,
            is_open: false,
            tls: None,
            has_certificate_users: false,
            proxies: Vec::new(),
            is_web: false,
            origins: Vec::new(),
        }
    }

    /// Creates settings for TLS, with a certificate chain and its private key in PEM.
    pub fn tls(listen: SocketAddr, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        let key = Arc::new(zeroize::Zeroizing::new(key.into()));
        let tls = Some(Tls {
            certificate: certificate.into(),
            key,
            clients: None,
            handle: MqttCertificate::default(),
        });
        Self { tls, ..Self::tcp(listen) }
    }

    /// Authenticates clients with certificates from these CAs (in PEM) instead of passwords. A client's ID
    /// must be one of the DNS names in its certificate, or the common name if there are none. Has no effect
    /// without TLS.
    pub fn client_authorities(mut self, authorities: impl Into<Vec<u8>>) -> Self {
        if let Some(tls) = &mut self.tls {
            tls.clients = Some(authorities.into());
        }
        self
    }

    /// Takes the common name in a [client's certificate](Self::client_authorities) as its user name, like
    /// mosquitto's `use_identity_as_username`. The client can then choose its ID, as any user's client can.
    pub fn certificate_users(mut self) -> Self {
        self.has_certificate_users = true;
        self
    }

    /// Requires connections from `proxy` to start with a header of the PROXY protocol, version 1 or 2, and
    /// takes the client's address from it. Clients from other addresses connect directly, and may not send a
    /// header.
    pub fn trust_proxy(mut self, proxy: TrustedProxy) -> Self {
        self.proxies.push(proxy);
        self
    }

    /// Returns a handle for renewing the listener's certificate while it runs, or `None` without TLS. Clones
    /// of these settings share the certificate.
    #[must_use]
    pub fn certificate(&self) -> Option<MqttCertificate> {
        self.tls.as_ref().map(|tls| tls.handle.clone())
    }

    /// Accepts MQTT over WebSocket, for example from web pages, at any path and with the subprotocol `mqtt`.
    /// With TLS, this is `wss`.
    pub fn websocket(mut self) -> Self {
        self.is_web = true;
        self
    }

    /// Allows web pages from `origin` to connect over WebSocket. Pages from other sites are refused, because
    /// otherwise any page that a user opens could reach a listener that is private to this machine or
    /// network.
    pub fn allow_origin(mut self, origin: WebOrigin) -> Self {
        self.origins.push(origin);
        self
    }

    /// Disables authentication and access rules, so that any client can use all topics. Allowed only on a
    /// loopback address.
    pub fn open(mut self) -> Self {
        self.is_open = true;
        self
    }

    /// Returns whether clients must present a certificate.
    pub(super) fn wants_certificates(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.clients.is_some())
    }

    /// Returns the WebSocket admission policy, if the listener uses WebSocket.
    pub(super) fn web(&self) -> Option<Web> {
        self.is_web.then(|| Web { origins: self.origins.clone(), is_open: self.is_open })
    }

    /// Validates the settings without doing I/O, and builds the TLS configuration if there is one.
    pub(super) fn prepare(&self, provider: &TlsProvider) -> Result<Option<Arc<ServerConfig>>, MqttError> {
        if self.is_open && !self.listen.ip().to_canonical().is_loopback() {
            return Err(MqttError::OpenToOthers { listen: self.listen });
        }
        let tls = self.tls.as_ref();
        let server = tls.map(|tls| {
            let Tls { certificate, key, clients, handle } = tls;
            certificate::server(provider, certificate, key, clients.as_deref(), handle)
        });
        server.transpose()
    }
}
