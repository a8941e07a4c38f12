//! The HTTP `CONNECT` method (RFC 9110, section 9.3.6), which asks a proxy for a tunnel to a host and port.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::HttpProxy;
use crate::http_head::{HEADERS_MAX, read_head};

/// How long a proxy may take to resolve the name, authenticate the user and connect. This is below the dial
/// timeout, so that the resulting error names the proxy.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

/// The maximum number of characters of a proxy's reason phrase that are quoted in an error.
const REASON_CHARS_MAX: usize = 80;

/// The reason why a proxy did not open a tunnel.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProxyError {
    #[error("the proxy {0} requires authentication; set HTTPS_PROXY to http://USER:PASSWORD@HOST:PORT")]
    NoUser(String),
    #[error("the proxy {0} rejected the user name and password in HTTPS_PROXY")]
    WrongUser(String),
    #[error(
        "the proxy {proxy} forbids connections to {target} (403 {reason}); most proxies allow only port \
         443, so make the node listen on that port, or ask the proxy's administrator"
    )]
    Forbidden { proxy: String, target: String, reason: String },
    #[error("the proxy {proxy} did not open a tunnel to {target}: it answered {status} {reason}")]
    Refused { proxy: String, target: String, status: u16, reason: String },
    #[error("the response of the proxy {0} is not valid HTTP or is too long; check HTTPS_PROXY")]
    InvalidResponse(String),
    #[error("the proxy {proxy} has not answered within {seconds} s", seconds = RESPONSE_TIMEOUT.as_secs())]
    TimedOut { proxy: String },
    #[error("the connection to the proxy {proxy} was lost: {source}")]
    Lost {
        proxy: String,
        #[source]
        source: io::Error,
    },
}

/// Opens a tunnel to `target`, given as `host:port`. Reads nothing beyond the proxy's response, since later
/// bytes come from the target.
pub(crate) async fn open(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    proxy: &HttpProxy,
    target: &str,
) -> Result<(), ProxyError> {
    let answered = timeout(RESPONSE_TIMEOUT, send_connect(io, proxy, target)).await;
    answered.unwrap_or_else(|_| Err(ProxyError::TimedOut { proxy: proxy.name.clone() }))
}

async fn send_connect(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    proxy: &HttpProxy,
    target: &str,
) -> Result<(), ProxyError> {
    let name = || proxy.name.clone();
    let lost = |source| ProxyError::Lost { proxy: name(), source };

    let mut request = Zeroizing::new(format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n"));
    if let Some(authorization) = &proxy.authorization {
        // Append the pieces one by one, because `format!` would leave a copy of the password in memory.
        for piece in ["Proxy-Authorization: Basic ", authorization, "\r\n"] {
            request.push_str(piece);
        }
    }
    request.push_str("\r\n");
    io.write_all(request.as_bytes()).await.map_err(lost)?;
    io.flush().await.map_err(lost)?;

    let head = read_head(io).await.map_err(lost)?.ok_or_else(|| ProxyError::InvalidResponse(name()))?;
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let is_complete = response.parse(&head).is_ok_and(|status| status.is_complete());
    let status = match response.code {
        Some(status) if is_complete => status,
        _ => return Err(ProxyError::InvalidResponse(name())),
    };

    let reason = response.reason.unwrap_or_default().chars().filter(|c| !c.is_control());
    let reason = reason.take(REASON_CHARS_MAX).collect();
    let target = target.to_owned();
    match status {
        200..=299 => Ok(()),
        407 if proxy.authorization.is_some() => Err(ProxyError::WrongUser(name())),
        407 => Err(ProxyError::NoUser(name())),
        403 => Err(ProxyError::Forbidden { proxy: name(), target, reason }),
        status => Err(ProxyError::Refused { proxy: name(), target, status, reason }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens a tunnel through a fake proxy that replies with `answer`. Returns the outcome and the request
    /// that the proxy received.
    async fn connect_with_response(proxy: &HttpProxy, answer: &[u8]) -> (Result<(), String>, String) {
        let (mut near, mut far) = tokio::io::duplex(64 * 1024);
        let serve = async {
            let head = read_head(&mut far).await.unwrap().unwrap();
            // The client may stop reading before the end of the response.
            let _ = far.write_all(answer).await;
            (String::from_utf8(head).unwrap(), far)
        };
        let (outcome, (head, _far)) = tokio::join!(open(&mut near, proxy, "control.test:443"), serve);
        (outcome.map_err(|error| error.to_string()), head)
    }

    #[tokio::test(start_paused = true)]
    async fn proxy_errors_name_the_proxy_and_omit_the_password() {
        let proxy = HttpProxy::new("proxy.test:3128", Vec::new());
        let with_user = proxy.clone().with_user("Aladdin", "open sesame");
        let oversized = [b"HTTP/1.1 200 OK\r\nA: ".as_slice(), &[b'a'; 60_000]].concat();
        for (proxy, answer, expected) in [
            (
                &proxy,
                b"HTTP/1.1 407 Auth\r\nProxy-Authenticate: Basic\r\n\r\n<html>".as_slice(),
                "requires authentication",
            ),
            (&with_user, b"HTTP/1.1 407 Auth\r\n\r\n", "rejected the user name and password"),
            (&proxy, b"HTTP/1.1 403 Forbidden\r\n\r\n", "control.test:443 (403 Forbidden)"),
            (&proxy, b"HTTP/1.1 502 Bad Gateway\r\n\r\n", "it answered 502 Bad Gateway"),
            (&proxy, b"SSH-2.0-x\r\n\r\n", "not valid HTTP"),
            (&proxy, &oversized, "too long"),
            (&proxy, b"HTTP/1.1 200 OK\r\n", "has not answered within 4 s"),
            (&proxy, b"", "has not answered within 4 s"),
        ] {
            let error = connect_with_response(proxy, answer).await.0.unwrap_err();
            assert!(error.contains(expected) && error.contains("proxy.test:3128"), "{expected}: {error}");
            assert!(!error.contains("sesame") && !error.contains("QWxh"), "{error}");
        }
        let (outcome, head) =
            connect_with_response(&with_user, b"HTTP/1.0 200 Connection established\r\nVia: x\r\n\r\nmore")
                .await;
        assert_eq!(outcome, Ok(()));
        // The example credentials from RFC 7617, section 2.
        let line = "\r\nProxy-Authorization: Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==\r\n";
        assert!(
            head.starts_with("CONNECT control.test:443 HTTP/1.1\r\nHost: control.test:443\r\n"),
            "{head}"
        );
        assert!(head.contains(line) && !format!("{with_user:?}").contains("QWxh"), "{head}");
    }
}
