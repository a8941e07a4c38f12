//! Host and origin checks. Only pages of this server and of the configured origins may use the API, which
//! also defends against DNS rebinding.

use std::net::{IpAddr, SocketAddr};

use axum::http::{HeaderMap, HeaderValue, header};
use phalanx::WebOrigin;

/// The other origins whose pages may use the API.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sites(Vec<WebOrigin>);

/// The reason why a request fails the host and origin check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Foreign {
    /// The `Host` header has an unknown name, which could be a DNS rebinding attack.
    Host,
    /// The `Origin` header names an origin that is not allowed.
    Page,
}

impl Foreign {
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Host => {
                "the request's host name is not allowed: use the server's IP address, or add the origin \
                 to http-origins"
            }
            Self::Page => "cross-origin request refused: to allow it, add the page's origin to http-origins",
        }
    }
}

impl Sites {
    pub(crate) fn new(sites: Vec<WebOrigin>) -> Self {
        Self(sites)
    }

    /// Checks a request's `Host` and `Origin` headers. Returns the origin if the request is an allowed
    /// cross-origin one.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<Option<HeaderValue>, Foreign> {
        let text = |name| headers.get(name).map(|value: &HeaderValue| value.to_str().unwrap_or_default());
        let host = text(header::HOST).unwrap_or_default();
        if !is_certain(host) && !self.0.iter().any(|site| is_at(&site.to_string(), host)) {
            return Err(Foreign::Host);
        }
        match text(header::ORIGIN) {
            None => Ok(None),
            Some(origin) if is_at(origin, host) => Ok(None),
            Some(origin) => {
                let is_named = origin.parse::<WebOrigin>().is_ok_and(|origin| self.0.contains(&origin));
                match is_named {
                    true => Ok(headers.get(header::ORIGIN).cloned()),
                    false => Err(Foreign::Page),
                }
            }
        }
    }
}

/// Returns whether `origin` has this host and port. The scheme is ignored, because a proxy may terminate TLS.
fn is_at(origin: &str, host: &str) -> bool {
    origin.split_once("://").is_some_and(|(_, of_page)| of_page.eq_ignore_ascii_case(host))
}

/// Returns whether `host` is an IP address or `localhost`, which DNS rebinding cannot redirect.
fn is_certain(host: &str) -> bool {
    let is_address =
        host.parse::<SocketAddr>().is_ok() || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    is_address || name.eq_ignore_ascii_case("localhost")
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::*;

    fn check(sites: &[&str], host: &str, origin: Option<&str>) -> Result<bool, Foreign> {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, host.parse().unwrap());
        if let Some(origin) = origin {
            headers.insert(header::ORIGIN, origin.parse().unwrap());
        }
        let sites = Sites::new(sites.iter().map(|site| site.parse().unwrap()).collect());
        sites.check(&headers).map(|other| other.is_some())
    }

    #[test]
    fn only_own_pages_and_named_ones_may_ask() {
        for host in ["127.0.0.1:7070", "localhost:7070", "LocalHost", "[::1]:7070", "10.0.0.1"] {
            assert_eq!(check(&[], host, None), Ok(false), "{host}");
            assert_eq!(check(&[], host, Some(&format!("http://{host}"))), Ok(false), "{host}");
            assert_eq!(check(&[], host, Some("http://evil.example")), Err(Foreign::Page), "{host}");
            assert_eq!(check(&[], host, Some("null")), Err(Foreign::Page), "{host}");
            assert_eq!(check(&["https://a.example"], host, Some("https://a.example")), Ok(true), "{host}");
        }
        assert_eq!(check(&[], "127.0.0.1:7070", Some("http://127.0.0.1:8080")), Err(Foreign::Page));
        for host in ["", "evil.example:7070", "localhost.evil.example", "127.0.0.1.evil.example:7070"] {
            assert_eq!(check(&[], host, None), Err(Foreign::Host), "{host}");
        }
        assert_eq!(check(&["https://a.example"], "a.example", Some("https://a.example")), Ok(false));
        assert_eq!(check(&["https://a.example"], "b.example", None), Err(Foreign::Host));
    }
}
