//! HTTP proxies, which are the only way out of some networks. `settings` decides which addresses use a proxy,
//! and `connect` opens the tunnel.

mod connect;
mod settings;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

pub(crate) use connect::open;
pub(crate) use settings::{ProxyUrl, Settings};

/// An HTTP proxy through which a peer is reached.
#[derive(Clone)]
pub struct HttpProxy {
    name: String,
    sockets: Vec<SocketAddr>,
    /// The base64-encoded credentials for the `Proxy-Authorization` header.
    authorization: Option<Zeroizing<String>>,
}

/// The future returned by [`Tcp::web_proxy`](crate::Tcp::web_proxy), which resolves to the proxy for a peer.
pub type FindingProxy = Pin<Box<dyn Future<Output = io::Result<Option<HttpProxy>>> + Send>>;

impl HttpProxy {
    /// Creates a proxy whose addresses `sockets` are tried in order. `name` identifies the proxy in error
    /// messages.
    #[must_use]
    pub fn new(name: impl Into<String>, sockets: Vec<SocketAddr>) -> Self {
        Self { name: name.into(), sockets, authorization: None }
    }

    /// Sets the user name and password for basic authentication with the proxy.
    #[must_use]
    pub fn with_user(self, user: &str, password: &str) -> Self {
        let pair = Zeroizing::new(format!("{user}:{password}"));
        Self { authorization: Some(Zeroizing::new(STANDARD.encode(pair.as_bytes()))), ..self }
    }

    pub(crate) fn sockets(&self) -> &[SocketAddr] {
        &self.sockets
    }
}

impl fmt::Debug for HttpProxy {
    /// Formats the proxy without its credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpProxy").field("name", &self.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
