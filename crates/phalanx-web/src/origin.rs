//! Host and origin checks. Only pages of this server and of the configured origins may use the API, which
//! also defends against DNS rebinding.

use std::net::{IpAddr, SocketAddr};

use axum::extract::Request;
use axum::http::{HeaderValue, header};
use phalanx::WebOrigin;

use crate::server::Peer;

/// The other origins whose pages may use the API.
#[derive(Debug, Clone, Default)]
pub(crate) struct AllowedOrigins(Vec<WebOrigin>);

/// The reason why a request fails the host and origin check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OriginError {
    /// The `Host` header has an unknown name, which could be a DNS rebinding attack.
    Host,
    /// The `Origin` header names an origin that is not allowed.
    Origin,
}

impl OriginError {
    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::Host => {
                "the request's host name is not allowed: use the server's IP address, or add the origin \
                 to http-origins"
            }
            Self::Origin => {
                "cross-origin request refused: to allow it, add the page's origin to http-origins"
            }
        }
    }
}

impl AllowedOrigins {
    pub(crate) fn new(origins: Vec<WebOrigin>) -> Self {
        Self(origins)
    }

    /// Checks a request's `Host` and `Origin` headers. Returns the origin if the request is an allowed
    /// cross-origin one.
    pub(crate) fn check(&self, request: &Request) -> Result<Option<HeaderValue>, OriginError> {
        let headers = request.headers();
        let tls = request.extensions().get::<Peer>().and_then(|peer| peer.tls.as_ref());
        let text = |name| headers.get(name).map(|value: &HeaderValue| value.to_str().unwrap_or_default());
        let host = text(header::HOST).unwrap_or_default();
        let is_own = is_rebinding_safe(host) || tls.is_some_and(|tls| tls.covers(without_port(host)));
        if !is_own && !self.0.iter().any(|allowed| has_host(&allowed.to_string(), host)) {
            return Err(OriginError::Host);
        }
        match text(header::ORIGIN) {
            None => Ok(None),
            // A page that the same host serves without TLS is another origin.
            Some(origin) if has_host(origin, host) && (tls.is_none() || origin.starts_with("https:")) => {
                Ok(None)
            }
            Some(origin) => {
                let is_allowed = origin.parse::<WebOrigin>().is_ok_and(|origin| self.0.contains(&origin));
                match is_allowed {
                    true => Ok(headers.get(header::ORIGIN).cloned()),
                    false => Err(OriginError::Origin),
                }
            }
        }
    }
}

/// Returns whether `origin` has this host and port. The scheme is ignored, because a proxy may terminate TLS.
fn has_host(origin: &str, host: &str) -> bool {
    origin.split_once("://").is_some_and(|(_, authority)| authority.eq_ignore_ascii_case(host))
}

/// Returns whether `host` is an IP address or `localhost`, which DNS rebinding cannot redirect.
fn is_rebinding_safe(host: &str) -> bool {
    let is_address =
        host.parse::<SocketAddr>().is_ok() || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    is_address || without_port(host).eq_ignore_ascii_case("localhost")
}

fn without_port(host: &str) -> &str {
    host.rsplit_once(':').map_or(host, |(name, _)| name)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::*;

    fn check(origins: &[&str], host: &str, origin: Option<&str>) -> Result<bool, OriginError> {
        let mut request = Request::default();
        let headers = request.headers_mut();
        headers.insert(header::HOST, host.parse().unwrap());
        if let Some(origin) = origin {
            headers.insert(header::ORIGIN, origin.parse().unwrap());
        }
        let origins = AllowedOrigins::new(origins.iter().map(|allowed| allowed.parse().unwrap()).collect());
        origins.check(&request).map(|other| other.is_some())
    }

    #[test]
    fn only_same_origin_and_configured_origins_are_allowed() {
        for host in ["127.0.0.1:7070", "localhost:7070", "LocalHost", "[::1]:7070", "10.0.0.1"] {
            assert_eq!(check(&[], host, None), Ok(false), "{host}");
            assert_eq!(check(&[], host, Some(&format!("http://{host}"))), Ok(false), "{host}");
            assert_eq!(check(&[], host, Some("http://evil.example")), Err(OriginError::Origin), "{host}");
            assert_eq!(check(&[], host, Some("null")), Err(OriginError::Origin), "{host}");
            assert_eq!(check(&["https://a.example"], host, Some("https://a.example")), Ok(true), "{host}");
        }
        assert_eq!(check(&[], "127.0.0.1:7070", Some("http://127.0.0.1:8080")), Err(OriginError::Origin));
        for host in ["", "evil.example:7070", "localhost.evil.example", "127.0.0.1.evil.example:7070"] {
            assert_eq!(check(&[], host, None), Err(OriginError::Host), "{host}");
        }
        assert_eq!(check(&["https://a.example"], "a.example", Some("https://a.example")), Ok(false));
        assert_eq!(check(&["https://a.example"], "b.example", None), Err(OriginError::Host));
    }
}
