//! Server-sent event streams, with one line of JSON per message and keep-alive comments while idle.

use std::time::Duration;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, unfold};
use phalanx_node::internal::Share;
use phalanx_operator::forms::ApiError;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use crate::auth::AuthSession;
use crate::response::ErrorBody;

/// The interval at which a stream authenticates its client again, and sends a keep-alive if it is idle.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// One message of a server-sent event stream.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Message {
    /// The event type, or `None` for the default type.
    pub(crate) event: Option<&'static str>,
    pub(crate) data: Value,
}

impl Message {
    pub(crate) fn new(data: impl serde::Serialize) -> Self {
        Self { event: None, data: json!(data) }
    }

    pub(crate) fn with_event(event: &'static str, data: Value) -> Self {
        Self { event: Some(event), data }
    }

    /// Creates the final message of a stream that has failed.
    #[cfg_attr(not(feature = "process"), expect(dead_code, reason = "only program logs end with an error"))]
    pub(crate) fn error(error: &ApiError) -> Self {
        Self::with_event(
            "error",
            json!(ErrorBody { error: error.message.clone(), code: error.code.number(), kind: error.code }),
        )
    }

    fn text(&self) -> String {
        // Compact JSON contains no newline, so it fits in one `data` field.
        let event = self.event.map(|event| format!("event: {event}\n")).unwrap_or_default();
        format!("{event}data: {}\n\n", self.data)
    }
}

/// Returns a response that streams `messages` until they end or the client's authentication is no longer
/// valid. Messages are produced only as fast as the client reads them.
pub(crate) fn send(messages: BoxStream<'static, Message>, session: AuthSession, permit: Share) -> Response {
    let state = (messages, session, permit, Instant::now() + KEEP_ALIVE_INTERVAL);
    let pieces = unfold(state, |(mut messages, session, permit, mut check_at)| async move {
        let text = match timeout_at(check_at, messages.next()).await {
            Ok(message) => message?.text(),
            Err(_) => ":\n\n".to_owned(),
        };
        if Instant::now() >= check_at {
            check_at = Instant::now() + KEEP_ALIVE_INTERVAL;
            if !session.is_valid() {
                return None;
            }
        }
        Some((Ok::<_, !>(Bytes::from(text)), (messages, session, permit, check_at)))
    });
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-store"),
        // Keeps a proxy such as nginx from buffering the stream.
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (headers, Body::from_stream(pieces)).into_response()
}
