//! The origin of a web page.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// The origin of a web page as browsers send it, such as `https://board.example.net`, or
/// `http://localhost:5173` with a non-default port.
///
/// The origin `null` matches every page that hides its origin. Local files do that, but a page from any
/// website can do so too.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WebOrigin(String);

/// An error parsing a [`WebOrigin`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid origin: {why} (expected a scheme, a host and an optional port, such as \
     https://board.example.net)"
)]
pub struct WebOriginError {
    why: &'static str,
}

impl FromStr for WebOrigin {
    type Err = WebOriginError;

    fn from_str(text: &str) -> Result<Self, WebOriginError> {
        let invalid = |why| Err(WebOriginError { why });
        // Chromium sends `file://` for local files.
        if matches!(text, "null" | "file://") {
            return Ok(Self(text.to_owned()));
        }
        let text = text.to_ascii_lowercase();
        let Some((scheme, host)) = text.split_once("://") else { return invalid("it has no scheme") };
        // Allow the trailing slash that browsers show in the address bar.
        let host = host.strip_suffix('/').unwrap_or(host);
        if scheme.is_empty()
            || !scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
        {
            return invalid("the scheme is not valid");
        }
        if !host.is_ascii() {
            return invalid("the host must be in Punycode (xn--), as browsers send it");
        }
        if host.contains(['/', '?', '#']) {
            return invalid("it must not have a path");
        }
        let (name, port) = split(host);
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let is_host =
            name.starts_with('[') && is_numeric(name) || !name.is_empty() && name.bytes().all(is_letter);
        if !is_host || port.is_some_and(|port| port.parse::<u16>().is_err()) {
            return invalid("the host or port is not valid");
        }
        let is_default_port = matches!((scheme, port), ("http", Some("80")) | ("https", Some("443")));
        Ok(Self(format!("{scheme}://{}", if is_default_port { name } else { host })))
    }
}

impl fmt::Display for WebOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Splits a host into its name and optional port.
fn split(host: &str) -> (&str, Option<&str>) {
    match host.rsplit_once(':') {
        // The colons of an IPv6 address are inside brackets.
        Some((name, port)) if !port.ends_with(']') => (name, Some(port)),
        _ => (host, None),
    }
}

/// Returns whether a host is an IP address.
fn is_numeric(host: &str) -> bool {
    host.parse::<SocketAddr>().is_ok() || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// Returns whether a web page's `origin` has the same host and port as the server that it connects to,
/// `host`. This is the case behind a proxy that serves both. The scheme is ignored, because non-browser
/// clients always send `https`.
pub(super) fn is_same_host(origin: &str, host: &str) -> bool {
    origin.split_once("://").is_some_and(|(_, page_host)| page_host.eq_ignore_ascii_case(host))
}

/// Returns whether a host is safe from DNS rebinding. Any name other than `localhost` can be pointed at this
/// machine by its owner.
pub(super) fn is_rebinding_safe(host: &str) -> bool {
    is_numeric(host) || split(host).0.eq_ignore_ascii_case("localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_normalized_to_browser_format() {
        for (text, normalized) in [
            ("https://board.example.net", "https://board.example.net"),
            ("HTTPS://Board.example.net:443/", "https://board.example.net"),
            ("http://localhost:5173", "http://localhost:5173"),
            ("http://[::1]:80", "http://[::1]"),
            ("https://10.0.0.1:80", "https://10.0.0.1:80"),
            ("capacitor://localhost", "capacitor://localhost"),
            ("file://", "file://"),
            ("null", "null"),
        ] {
            assert_eq!(
                text.parse::<WebOrigin>().map(|origin| origin.to_string()).as_deref(),
                Ok(normalized),
                "{text}"
            );
        }
        for (text, why) in [
            ("board.example.net", "no scheme"),
            ("*", "no scheme"),
            ("https://", "host or port"),
            ("https://a.example/board", "path"),
            ("https://a.example:port", "host or port"),
            ("https://bücher.example", "xn--"),
            ("https://*.example.net", "host"),
            ("https://anna@a.example", "host"),
        ] {
            let error = text.parse::<WebOrigin>().unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn only_addresses_and_localhost_are_rebinding_safe() {
        for host in ["127.0.0.1:8083", "127.0.0.1", "[::1]:8083", "[::1]", "localhost", "LocalHost:80"] {
            assert!(is_rebinding_safe(host), "{host}");
        }
        for host in ["", "evil.example:8083", "localhost.evil.example", "127.0.0.1.evil.example", "1.evil:80"]
        {
            assert!(!is_rebinding_safe(host), "{host}");
        }
    }
}
