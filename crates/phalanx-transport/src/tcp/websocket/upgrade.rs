//! The HTTP request that upgrades a connection to WebSocket, and its response.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use phalanx_base::Entropy;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::protocol_error;
use super::stream::{Side, WebSocketStream};
use crate::entropy::random_bytes;
use crate::http_head::{HEAD_BYTES_MAX, HEADERS_MAX, read_head};

/// The URL path on which links are accepted.
const LINK_PATH: &str = "/phalanx";
/// The URL path on which bulk connections are accepted.
const BULK_PATH: &str = "/phalanx/bulk";
/// The number of bytes of a request read at once, which is enough for most requests.
const READ_BYTES: usize = 1024;
/// The public constant that is appended to the client's key before hashing (RFC 6455, section 1.3).
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// What a node's WebSocket connection carries, which the dialler selects through the URL path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resource {
    Link,
    Bulk,
}

impl Resource {
    fn path(self) -> &'static str {
        match self {
            Self::Link => LINK_PATH,
            Self::Bulk => BULK_PATH,
        }
    }

    fn from_path(path: &str) -> Option<Self> {
        [Self::Link, Self::Bulk].into_iter().find(|resource| resource.path() == path)
    }
}

/// A client's request to upgrade an HTTP connection to WebSocket.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpgradeRequest {
    /// The requested path, including the query string.
    pub path: String,
    /// The `Host` header: the host and port that the client addressed.
    pub host: Option<String>,
    /// The `Origin` header: the site of the web page that made the request, as sent by browsers.
    pub origin: Option<String>,
    /// The subprotocols that the client offers, in order of preference.
    pub protocols: Vec<String>,
    key: String,
}

/// The reason why no valid WebSocket upgrade request was received.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UpgradeError {
    /// The client did not send HTTP. Holds the bytes received so far.
    #[error("the client does not speak HTTP")]
    NotHttp(Vec<u8>),
    /// The request is HTTP, but not a WebSocket upgrade.
    #[error("the client asks for a page, not for WebSocket")]
    NotWebSocket,
    /// The client requested a WebSocket version other than 13, the only one ever standardized.
    #[error("the client speaks another version of WebSocket")]
    Version,
    /// The request head exceeds 16 KiB or 100 headers.
    #[error("the head of the request is too long")]
    TooLong,
    /// The connection failed or closed before the request was complete.
    #[error("the connection was lost: {0}")]
    Lost(#[from] io::Error),
}

impl UpgradeRequest {
    /// Reads an upgrade request from `io`. The caller should apply a timeout.
    ///
    /// # Errors
    /// Returns an [`UpgradeError`] if the request is not a WebSocket upgrade or the connection is lost.
    pub async fn receive(io: &mut (impl AsyncRead + Unpin)) -> Result<Self, UpgradeError> {
        let mut head = Vec::new();
        loop {
            let read = (&mut *io).take(READ_BYTES as u64).read_buf(&mut head).await?;
            if read == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            // Every HTTP method starts with an upper-case letter, and no other protocol on these ports does.
            if !head[0].is_ascii_uppercase() {
                return Err(UpgradeError::NotHttp(head));
            }
            let new = head.len() - read;
            if head[new.saturating_sub(3)..].windows(4).any(|end| end == b"\r\n\r\n") {
                return Self::parse(&head);
            }
            if head.len() >= HEAD_BYTES_MAX {
                return Err(UpgradeError::TooLong);
            }
        }
    }

    fn parse(head: &[u8]) -> Result<Self, UpgradeError> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        let length = match request.parse(head) {
            Ok(httparse::Status::Complete(length)) => length,
            Err(httparse::Error::TooManyHeaders) => return Err(UpgradeError::TooLong),
            Ok(httparse::Status::Partial) | Err(_) => return Err(UpgradeError::NotHttp(head.to_vec())),
        };

        let has_token =
            |name, token: &str| list(request.headers, name).any(|item| item.eq_ignore_ascii_case(token));
        // A client must wait for the response before it sends more (RFC 6455, section 4.1).
        let is_upgrade = request.method == Some("GET")
            && length == head.len()
            && has_token("upgrade", "websocket")
            && has_token("connection", "upgrade");
        if !is_upgrade {
            return Err(UpgradeError::NotWebSocket);
        }

        let text = |name| value(request.headers, name).and_then(|value| std::str::from_utf8(value).ok());
        let path = request.path.ok_or(UpgradeError::NotWebSocket)?;
        let key = text("sec-websocket-key").ok_or(UpgradeError::NotWebSocket)?;
        if text("sec-websocket-version") != Some("13") {
            return Err(UpgradeError::Version);
        }

        Ok(Self {
            path: path.to_owned(),
            host: text("host").map(str::to_owned),
            origin: text("origin").map(str::to_owned),
            protocols: list(request.headers, "sec-websocket-protocol").map(str::to_owned).collect(),
            key: key.to_owned(),
        })
    }

    /// Completes the upgrade and returns the stream. `protocol` is the selected subprotocol, if any.
    ///
    /// # Errors
    /// Returns an error if the response cannot be written.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        self,
        mut io: S,
        protocol: Option<&str>,
    ) -> io::Result<WebSocketStream<S>> {
        let protocol = protocol.map(|name| format!("Sec-WebSocket-Protocol: {name}\r\n")).unwrap_or_default();
        let answer = format!(
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n{protocol}\
             Sec-WebSocket-Accept: {}\r\n\r\n",
            accept_key(&self.key)
        );
        io.write_all(answer.as_bytes()).await?;
        io.flush().await?;
        Ok(WebSocketStream::new(io, Side::Server))
    }
}

/// Formats an HTTP response that rejects a request and closes the connection. `status` is for example
/// `403 Forbidden`, and `body` is a plain-text explanation.
#[must_use]
pub fn refusal(status: &str, body: &str) -> String {
    // These headers show the client what to send instead (RFC 9110, section 15.5.22; RFC 6455, section 4.4).
    let upgrade = if status.starts_with("426") {
        "Connection: close, Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    } else {
        "Connection: close\r\n"
    };
    format!(
        "HTTP/1.1 {status}\r\n{upgrade}Content-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Accepts the WebSocket upgrade for a link or a bulk connection. Any other request gets a 404 response.
pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    mut io: S,
) -> io::Result<(Resource, WebSocketStream<S>)> {
    match UpgradeRequest::receive(&mut io).await {
        Ok(request) if let Some(resource) = Resource::from_path(&request.path) => {
            Ok((resource, request.accept(io, None).await?))
        }
        Err(UpgradeError::Lost(error)) => Err(error),
        _ => {
            io.write_all(refusal("404 Not Found", "").as_bytes()).await?;
            io.shutdown().await?;
            Err(protocol_error("the request is not an upgrade for a link"))
        }
    }
}

/// Sends an upgrade request for `host` and validates the response. Reads nothing beyond the response.
pub(crate) async fn request(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    host: &str,
    resource: Resource,
    entropy: &dyn Entropy,
) -> io::Result<()> {
    let key = STANDARD.encode(random_bytes::<16>(entropy));
    let path = resource.path();
    let head = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {key}\r\n\r\n"
    );
    io.write_all(head.as_bytes()).await?;
    io.flush().await?;
    let head = read_head(io).await?.ok_or_else(|| protocol_error("the response head is too long"))?;
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let is_complete = response.parse(&head).is_ok_and(|status| status.is_complete());
    if !is_complete || response.code != Some(101) {
        return Err(protocol_error("the server refused the upgrade"));
    }
    if value(response.headers, "sec-websocket-accept") != Some(accept_key(&key).as_bytes()) {
        return Err(protocol_error("the server's Sec-WebSocket-Accept does not match the request"));
    }
    Ok(())
}

fn value<'a>(headers: &[httparse::Header<'a>], name: &str) -> Option<&'a [u8]> {
    headers.iter().find(|header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value)
}

/// Returns the items of the comma-separated header `name`, which may be repeated.
fn list<'a>(headers: &[httparse::Header<'a>], name: &str) -> impl Iterator<Item = &'a str> {
    let lines = headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
    let lines = lines.filter_map(|header| std::str::from_utf8(header.value).ok());
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|item| !item.is_empty())
}

fn accept_key(key: &str) -> String {
    STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{key}{KEY_SUFFIX}").as_bytes()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LINES: [&str; 8] = [
        "GET /mqtt?a=b HTTP/1.1",
        "Host: a.example:8083",
        "Upgrade: WebSocket",
        "Connection: keep-alive, Upgrade",
        "Sec-WebSocket-Version: 13",
        "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
        "Sec-WebSocket-Protocol: mqtt, mqttv3.1",
        "Sec-WebSocket-Protocol: other",
    ];

    fn head(lines: &[&str]) -> Vec<u8> {
        format!("{}\r\n\r\n", lines.join("\r\n")).into_bytes()
    }

    #[tokio::test]
    async fn response_matches_the_rfc_example() {
        let (mut client, mut server) = tokio::io::duplex(1_000);
        client.write_all(&head(&LINES)).await.unwrap();
        let request = UpgradeRequest::receive(&mut server).await.unwrap();
        assert_eq!((&*request.path, request.host.as_deref()), ("/mqtt?a=b", Some("a.example:8083")));
        assert_eq!(
            (&request.protocols[..], &request.origin),
            (&["mqtt", "mqttv3.1", "other"].map(str::to_owned)[..], &None)
        );
        drop(request.accept(server, Some("mqtt")).await.unwrap());
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        // RFC 6455, section 1.3.
        assert!(answer.contains("\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"), "{answer}");
        assert!(answer.contains("\r\nSec-WebSocket-Protocol: mqtt\r\n"), "{answer}");
    }

    #[test]
    fn non_upgrade_requests_are_rejected() {
        let parse = |lines: &[&str]| UpgradeRequest::parse(&head(lines));
        for missing in [2, 3, 5] {
            let mut lines = LINES.to_vec();
            lines.remove(missing);
            assert!(matches!(parse(&lines), Err(UpgradeError::NotWebSocket)), "without {}", LINES[missing]);
        }
        for (index, line, expected) in [
            (0, "POST / HTTP/1.1", "the client asks for a page, not for WebSocket"),
            (0, "EHLO there", "the client does not speak HTTP"),
            (4, "Sec-WebSocket-Version: 8", "the client speaks another version of WebSocket"),
        ] {
            let mut lines = LINES;
            lines[index] = line;
            assert_eq!(parse(&lines).unwrap_err().to_string(), expected);
        }
        let more = [&head(&LINES)[..], b"more"].concat();
        assert!(matches!(UpgradeRequest::parse(&more), Err(UpgradeError::NotWebSocket)));
    }

    #[tokio::test]
    async fn request_head_is_bounded_and_may_arrive_in_pieces() {
        let cookie = format!("Cookie: {}", "a".repeat(HEAD_BYTES_MAX));
        let long = head(&[&LINES[..], &[&cookie]].concat());
        let (long, many) = (UpgradeRequest::receive(&mut &long[..]).await, ["A: b"; HEADERS_MAX]);
        assert!(matches!(long, Err(UpgradeError::TooLong)), "{long:?}");
        let many = UpgradeRequest::receive(&mut &head(&[&LINES[..], &many].concat())[..]).await;
        assert!(matches!(many, Err(UpgradeError::TooLong)), "{many:?}");
        let mqtt = UpgradeRequest::receive(&mut &b"\x10\x0d"[..]).await;
        assert!(matches!(mqtt, Err(UpgradeError::NotHttp(bytes)) if bytes == b"\x10\x0d"));
        for capacity in 1..10 {
            let (mut client, mut server) = tokio::io::duplex(capacity);
            let head = head(&LINES);
            let (sent, request) = tokio::join!(client.write_all(&head), UpgradeRequest::receive(&mut server));
            assert!(sent.is_ok() && request.is_ok());
        }
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_bytes_does_not_panic(head: Vec<u8>) {
            let _ = UpgradeRequest::parse(&head);
        }
    }
}
