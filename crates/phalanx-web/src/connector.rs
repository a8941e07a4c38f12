//! How request handlers connect to a node.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use phalanx_operator::api::{Context, State};
use phalanx_operator::forms::ApiError;
use phalanx_operator::{Client, Door, Visitor};

/// A function that connects to a node with the credentials of the user who runs this process.
pub(crate) type Connect = dyn Fn() -> BoxFuture<'static, Result<Client, ApiError>> + Send + Sync;

/// The way in which request handlers reach the node.
#[derive(Clone)]
pub(crate) enum Connector {
    /// The node runs in this process, and authorizes each user individually.
    InProcess(Door),
    /// The node is in another process. Every request acts as the user who runs this one.
    Remote(Arc<Connect>, Arc<State>),
}

impl Connector {
    /// Returns the context in which a user's requests run.
    pub(crate) async fn context(&self, user: &Visitor) -> Result<Context, ApiError> {
        match self {
            Self::InProcess(door) => Ok(door.context(user)),
            Self::Remote(connect, state) => Ok(Context::new(connect().await?, state.clone())),
        }
    }
}
