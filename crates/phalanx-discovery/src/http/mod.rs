//! The HTTP client that the Kubernetes and etcd strategies share.
//!
//! A client lives for one lookup, one watch, or a series of lease renewals that ends at the first failure.
//! Because it is short-lived, nothing in it goes stale: each new client reads the certificate files again,
//! names go through the context's resolver, and no connection stays idle until a firewall forgets it. The
//! client uses only HTTP/1.1, where a connection carries one response at a time, so a slow response delays no
//! other.

mod backoff;
mod body;
mod files;
mod outage;
mod tls;
mod watch_cache;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::DnsName;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::redirect::Policy;

use crate::{DiscoverContext, Resolver};

pub(crate) use backoff::Backoff;
pub(crate) use body::{Lines, read_body};
pub(crate) use files::{read_file, read_secret};
pub(crate) use outage::Outage;
pub(crate) use tls::{Pem, TlsFiles};
pub(crate) use watch_cache::{Watch, WatchCache, WatchUpdate};

/// The connection timeout. It is short because the server is nearby and there may be another to try.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

/// The idle time after which TCP keepalive checks that the server of a watch is still reachable.
const KEEPALIVE_IDLE_TIME: Duration = Duration::from_secs(20);

/// The maximum number of characters to quote from an error message.
const QUOTED_CHARS_MAX: usize = 300;

/// An error from setting up an HTTP client, sending a request or reading a response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HttpError {
    #[error("cannot read {path}: {reason}")]
    File { path: String, reason: String },
    #[error("cannot create the HTTP client: {0}")]
    Client(String),
    #[error("{0}")]
    Transfer(String),
    #[error("the response is longer than {bytes_max} bytes")]
    TooLong { bytes_max: usize },
}

/// Creates an HTTP client with these TLS files. It follows no redirects and uses no proxy, so its secrets
/// never reach another server.
pub(crate) fn client(context: &DiscoverContext, files: &TlsFiles) -> Result<reqwest::Client, HttpError> {
    reqwest::Client::builder()
        .use_preconfigured_tls(files.configuration()?)
        .dns_resolver(Arc::new(ResolverAdapter(context.resolver.clone())))
        .redirect(Policy::none())
        .no_proxy()
        .http1_only()
        .connect_timeout(CONNECT_TIME_MAX)
        .tcp_keepalive(KEEPALIVE_IDLE_TIME)
        .user_agent(concat!("phalanx/", env!("CARGO_PKG_VERSION")))
        .build()
        .map_err(|error| HttpError::Client(chain(&error)))
}

/// An adapter from the context's resolver to reqwest's resolver trait.
struct ResolverAdapter(Arc<dyn Resolver>);

impl Resolve for ResolverAdapter {
    fn resolve(&self, name: Name) -> Resolving {
        let resolver = self.0.clone();
        Box::pin(async move {
            let name = DnsName::new(name.as_str())?;
            let ips = resolver.resolve(&name).await?;
            // The client replaces port 0 with the URL's port.
            let sockets: Addrs = Box::new(ips.into_iter().map(|ip| (ip, 0).into()));
            Ok(sockets)
        })
    }
}

/// Formats an error and its sources on one line.
pub(crate) fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        // Some errors already include their source in their message.
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = error.source();
    }
    quoted(&text)
}

/// Converts a reqwest error. The URL is omitted, because the caller reports which server it contacted.
pub(crate) fn transfer(error: reqwest::Error) -> HttpError {
    let mut reason = chain(&error.without_url());
    if reason.contains("not valid for any names") {
        reason += "; a CommonName is not enough: issue the server a certificate with a subjectAltName";
    }
    HttpError::Transfer(reason)
}

/// Prepares a server's message for a one-line error by truncating it and replacing control characters.
pub(crate) fn quoted(text: &str) -> String {
    let line = |c: char| if c.is_control() { ' ' } else { c };
    text.trim().chars().map(line).take(QUOTED_CHARS_MAX).collect()
}
