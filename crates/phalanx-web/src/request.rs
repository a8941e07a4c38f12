//! The authenticated request that API handlers receive.

use std::sync::{Arc, Mutex, PoisonError};

use axum::http::{HeaderMap, Method};
use axum::response::Response;
use futures_util::stream::BoxStream;
use phalanx_operator::api::{Context, Notice};
use phalanx_operator::forms::ApiError;

use crate::auth::AuthSession;
use crate::query::Query;
use crate::response::{Page, too_many_requests};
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

/// What an operation has reported beside its result.
#[derive(Clone, Default)]
pub(crate) struct Notices {
    pub(crate) page: Page,
    /// Whether the result comes from records that the node could not bring up to date.
    pub(crate) is_stale: bool,
}

/// Runs `operation` in a context that collects its notices.
pub(crate) async fn with_notices<F: Future>(
    cx: Context,
    operation: impl FnOnce(Context) -> F,
) -> (F::Output, Notices) {
    let notices = Arc::new(Mutex::new(Notices::default()));
    let reported = notices.clone();
    let cx = cx.with_notices(move |notice| {
        let mut reported = reported.lock().unwrap_or_else(PoisonError::into_inner);
        match notice {
            Notice::Page { total, next } => reported.page = Page { total, next },
            Notice::Stale => reported.is_stale = true,
            _ => {}
        }
    });
    let result = operation(cx).await;
    (result, notices.lock().unwrap_or_else(PoisonError::into_inner).clone())
}

impl ApiRequest {
    /// Responds with a server-sent event stream, or with status 429 if the limit of concurrent streams is reached.
    #[expect(clippy::unnecessary_wraps, reason = "it is the result of an endpoint")]
    pub(crate) fn stream(self, messages: BoxStream<'static, Message>) -> Result<Response, ApiError> {
        let budgets = &self.shared.budgets;
        Ok(match budgets.take(&budgets.streams, &self.session.user, 1) {
            Some(permit) => send(messages, self.session, permit),
            None => too_many_requests("too many open streams on this server: close some dashboard tabs"),
        })
    }
}
