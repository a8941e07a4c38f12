//! A request that was let in, as the functions of the API have it.

use std::sync::Arc;

use axum::http::{HeaderMap, Method};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use phalanx_operator::forms::{Code, Trouble};
use phalanx_operator::{Calls, Client};

use crate::login::Pass;
use crate::query::Query;
use crate::shared::Shared;
use crate::stream::{Message, send};
use crate::upload::Upload;

/// What is asked, and by whom.
#[derive(Clone)]
pub(crate) struct Asked {
    pub(crate) shared: Arc<Shared>,
    pub(crate) query: Query,
    pub(crate) pass: Pass,
    pub(crate) method: Method,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// The body of a route that streams it.
    pub(crate) upload: Upload,
}

impl Asked {
    /// A connection to the node, for questions.
    pub(crate) async fn client(&self) -> Result<Client, Trouble> {
        self.shared.way.client(&self.pass.visitor).await
    }

    /// A connection for questions, and one for calls.
    pub(crate) async fn both(&self) -> Result<(Client, Calls), Trouble> {
        let client = self.client().await?;
        let calls = client.calls().await?;
        Ok((client, calls))
    }

    /// Answers with a stream, where there is a place for one more.
    pub(crate) fn stream(self, messages: BoxStream<'static, Message>) -> Result<Response, Trouble> {
        let place = self.shared.streams.clone().try_acquire_owned();
        let place = place.map_err(|_| {
            Trouble::new(Code::Unreachable, "too many pages follow this server: close some of them")
        })?;
        Ok(send(messages, self.pass, place))
    }
}
