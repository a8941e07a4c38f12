//! The authenticated request that API handlers receive.

use std::sync::{Arc, Mutex, PoisonError};

use axum::http::{HeaderMap, Method};
use axum::response::Response;
use futures_util::stream::BoxStream;
use phalanx_operator::api::{Context, Entry, Notice};
use phalanx_operator::forms::{ApiError, Code};
use serde_json::Value;

use crate::auth::AuthSession;
use crate::query::Query;
use crate::response::Page;
use crate::shared::Shared;
use crate::stream::{Message, send};
use crate::upload::Upload;

/// An authenticated API request, with the server's shared state.
pub(crate) struct ApiRequest {
    pub(crate) shared: Arc<Shared>,
    /// The user's access to the node.
    pub(crate) cx: Context,
    pub(crate) query: Query,
    pub(crate) session: AuthSession,
    pub(crate) method: Method,
    pub(crate) headers: HeaderMap,
    /// The body of a route that streams it.
    pub(crate) upload: Upload,
}

/// Invokes an operation, and returns its response with its position in a longer list.
pub(crate) async fn invoke(entry: &Entry, cx: Context, parameters: Value) -> Result<(Value, Page), ApiError> {
    let page = Arc::new(Mutex::new(Page::default()));
    let reported = page.clone();
    let cx = cx.with_notices(move |notice| {
        if let Notice::Page { total, next } = notice {
            *reported.lock().unwrap_or_else(PoisonError::into_inner) = Page { total, next };
        }
    });
    let response = (entry.invoke)(cx, parameters).await?;
    Ok((response, page.lock().unwrap_or_else(PoisonError::into_inner).clone()))
}

impl ApiRequest {
    /// Responds with a server-sent event stream. Fails if the limit of concurrent streams is reached.
    pub(crate) fn stream(self, messages: BoxStream<'static, Message>) -> Result<Response, ApiError> {
        let permit = self.shared.streams.clone().try_acquire_owned();
        let permit = permit.map_err(|_| {
            ApiError::new(
                Code::Unreachable,
                "too many open streams on this server: close some dashboard tabs",
            )
        })?;
        Ok(send(messages, self.session, permit))
    }
}
