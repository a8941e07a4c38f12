//! The WebSocket handshake and admission checks for MQTT. After it, connections work as they do over TCP.

mod origin;
#[cfg(test)]
mod tests;

use std::io;

use bytes::{Bytes, BytesMut};
use phalanx_mqtt::{Clients, Decoder, Packet, Refused};
use phalanx_transport::{ByteStream, UpgradeError, UpgradeRequest, upgrade_refusal};
use tokio::io::AsyncWriteExt;
use tokio::time::{Duration, timeout};

pub use origin::{WebOrigin, WebOriginError};
use origin::{is_rebinding_safe, is_same_host};

/// The WebSocket subprotocol for MQTT (MQTT 5, section 6).
const PROTOCOL: &str = "mqtt";

/// How long a refused client may take to read the refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The first byte of an MQTT CONNECT packet.
const CONNECT: u8 = 0x10;
const TLS_HANDSHAKE: u8 = 0x16;

/// The admission policy of a WebSocket listener.
pub(super) struct Web {
    /// The origins whose pages may connect.
    pub(super) origins: Vec<WebOrigin>,
    /// Whether clients can connect without a password. If so, only the origin check stops web pages from
    /// other sites from connecting.
    pub(super) is_open: bool,
}

/// The HTTP response for a refused client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Refusal {
    status: &'static str,
    /// The explanation for the response body and the log.
    message: &'static str,
}

const NO_PAGE: Refusal = Refusal {
    status: "426 Upgrade Required",
    message: "There is no page here: this port is for MQTT clients that connect over WebSocket.\n",
};
const VERSION: Refusal =
    Refusal { status: "426 Upgrade Required", message: "Use WebSocket version 13 (RFC 6455).\n" };
const TOO_LONG: Refusal = Refusal {
    status: "431 Request Header Fields Too Large",
    message: "The request exceeds 16 KiB or 100 lines: send fewer cookies to this host.\n",
};
const NO_PROTOCOL: Refusal = Refusal {
    status: "400 Bad Request",
    message: "Request the WebSocket subprotocol \"mqtt\", which covers MQTT 3.1.1 and 5.\n",
};
const FOREIGN: Refusal = Refusal {
    status: "403 Forbidden",
    message: "Pages from this origin may not connect: allow it with mqtt-websocket-origins or \
         Mqtt::allow_origin.\n",
};

impl Web {
    /// Reads the upgrade request, and either returns the WebSocket stream or sends a refusal. The error
    /// of a refusal that should be logged has the kind `InvalidData`.
    pub(super) async fn accept(&self, mut stream: Box<dyn ByteStream>) -> io::Result<Box<dyn ByteStream>> {
        let mut origin = None;
        let refusal = match UpgradeRequest::receive(&mut stream).await {
            Ok(request) => match self.objection(&request) {
                None => {
                    let protocol = subprotocol(&request);
                    return Ok(Box::new(request.accept(stream, protocol).await?));
                }
                Some(refusal) => {
                    origin = request.origin;
                    refusal
                }
            },
            Err(UpgradeError::Lost(error)) => return Err(error),
            Err(UpgradeError::NotHttp(prefix)) => {
                refuse(stream, &answer_without_http(&prefix)).await;
                return Err(io::Error::new(io::ErrorKind::InvalidData, diagnose(&prefix)));
            }
            Err(UpgradeError::Version) => VERSION,
            Err(UpgradeError::TooLong) => TOO_LONG,
            Err(_) => NO_PAGE,
        };
        refuse(stream, upgrade_refusal(refusal.status, refusal.message).as_bytes()).await;
        // A browser displays the `NO_PAGE` text. For other refusals it shows only the status code, so log
        // them.
        let kind =
            if refusal == NO_PAGE { io::ErrorKind::PermissionDenied } else { io::ErrorKind::InvalidData };
        let origin = origin.as_deref().unwrap_or("none");
        Err(io::Error::new(kind, format!("{} Origin: {origin}", refusal.message.trim_end())))
    }

    /// Returns the reason to refuse a WebSocket upgrade request, or `None` if the request is acceptable.
    fn objection(&self, request: &UpgradeRequest) -> Option<Refusal> {
        if subprotocol(request).is_none() {
            return Some(NO_PROTOCOL);
        }
        // A request without an origin is not from a browser, so it needs no origin check. Browsers always
        // send one, and so do some other clients.
        let origin = request.origin.as_deref()?;
        let host = request.host.as_deref().unwrap_or_default();
        let is_allowed = self.origins.iter().any(|allowed| allowed.to_string() == origin)
            || is_same_host(origin, host) && (!self.is_open || is_rebinding_safe(host));
        (!is_allowed).then_some(FOREIGN)
    }
}

/// Selects the subprotocol of a request. Some MQTT 3.1 clients offer only `mqttv3.1`.
fn subprotocol(request: &UpgradeRequest) -> Option<&'static str> {
    [PROTOCOL, "mqttv3.1"].into_iter().find(|ours| request.protocols.iter().any(|theirs| theirs == ours))
}

/// Returns a diagnosis for a client whose first bytes are not HTTP.
fn diagnose(prefix: &[u8]) -> &'static str {
    match prefix.first() {
        Some(&CONNECT) => {
            "it speaks MQTT without WebSocket; point it at the `mqtt` port, or make it use WebSocket"
        }
        Some(&TLS_HANDSHAKE) => {
            "it speaks TLS, but this port does not; make it use ws://, or set mqtt-websocket-tls"
        }
        _ => "it speaks neither HTTP nor MQTT",
    }
}

/// Returns a CONNACK that refuses a plain MQTT client, or no bytes if its CONNECT is incomplete.
fn answer_without_http(prefix: &[u8]) -> Bytes {
    match Decoder::new().decode(&mut BytesMut::from(prefix)) {
        Ok(Some(Packet::Connect(connect))) => Clients::refusal(&connect, Refused::Unavailable),
        _ => Bytes::new(),
    }
}

/// Sends the refusal and reads until the client closes. Closing a socket with unread data resets it, which
/// could discard the refusal.
async fn refuse(mut stream: Box<dyn ByteStream>, response: &[u8]) {
    let closing = async {
        stream.write_all(response).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    // The connection is closed even if the client does not read the refusal.
    let _ = timeout(REFUSAL_TIMEOUT, closing).await;
}
