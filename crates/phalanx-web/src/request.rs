//! The authenticated request that API handlers receive.

use std::sync::Arc;

use axum::http::{HeaderMap, Method};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use phalanx_operator::forms::{Code, Trouble};
use phalanx_operator::{Calls, Client};

use crate::auth::AuthSession;
use crate::query::Query;
use crate::shared::Shared;
use crate::stream::{Message, send};
use crate::upload::Upload;

/// An authenticated API request, with the server's shared state.
#[derive(Clone)]
pub(crate) struct ApiRequest {
    pub(crate) shared: Arc<Shared>,
    pub(crate) query: Query,
    pub(crate) session: AuthSession,
    pub(crate) method: Method,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// The body of a route that streams it.
    pub(crate) upload: Upload,
}

impl ApiRequest {
    /// Opens a connection to the node as the request's user.
    pub(crate) async fn client(&self) -> Result<Client, Trouble> {
        self.shared.connector.client(&self.session.user).await
    }

    /// Opens a connection to the node, and a gateway for calls to workers.
    pub(crate) async fn client_and_calls(&self) -> Result<(Client, Calls), Trouble> {
        let client = self.client().await?;
        let calls = client.calls().await?;
        Ok((client, calls))
    }

    /// Responds with a server-sent event stream. Fails if the limit of concurrent streams is reached.
    pub(crate) fn stream(self, messages: BoxStream<'static, Message>) -> Result<Response, Trouble> {
        let permit = self.shared.streams.clone().try_acquire_owned();
        let permit = permit.map_err(|_| {
            Trouble::new(Code::Unreachable, "too many open streams on this server: close some dashboard tabs")
        })?;
        Ok(send(messages, self.session, permit))
    }
}
