//! How request handlers connect to a node.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use phalanx::{OperatorRole, Permissions};
use phalanx_operator::forms::Trouble;
use phalanx_operator::{Client, Door, Visitor};

/// A function that connects to a node with the credentials of the user who runs this process.
pub(crate) type Connect = dyn Fn() -> BoxFuture<'static, Result<Client, Trouble>> + Send + Sync;

/// The way in which request handlers reach the node.
#[derive(Clone)]
pub(crate) enum Connector {
    /// The node runs in this process, and authorizes each user individually.
    InProcess(Door),
    /// The node is in another process. Every request acts as the user who runs this one.
    Remote(Arc<Connect>),
}

impl Connector {
    /// Opens a connection to the node for a user.
    pub(crate) async fn client(&self, user: &Visitor) -> Result<Client, Trouble> {
        match self {
            Self::InProcess(listener) => Ok(listener.client(user.clone()).await?),
            Self::Remote(connect) => connect().await,
        }
    }

    /// Opens a read-only connection for fetching data that is cached for all users. Every user is permitted
    /// to see that data.
    pub(crate) async fn shared_client(&self) -> Result<Client, Trouble> {
        self.client(&Visitor::new("http", Permissions::new(OperatorRole::Read))).await
    }
}
