//! The settings with which a client reaches a control node over the network.

use std::sync::Arc;

use phalanx::{Address, Credential, Login, Operator, Store};
use tokio::runtime::Handle;

use super::error::ConnectError;

/// A client's identity and the addresses that it was given, kept for reconnecting.
pub(crate) struct Dial {
    pub(super) identity: Identity,
    pub(crate) addresses: Vec<Address>,
    /// The runtime of the links, unless each has a thread of its own.
    pub(super) runtime: Option<Handle>,
}

#[derive(Clone)]
pub(super) enum Identity {
    /// The cluster's name, and a credential of its control nodes.
    Secret(String, Box<Credential>),
    /// A login, and the store for its anchor and for the addresses that it learns.
    Login(Box<Login>, Arc<dyn Store>),
}

impl Dial {
    /// Connects to the first control node at `addresses` that responds.
    pub(crate) async fn connect(&self, addresses: &[Address]) -> Result<Operator, ConnectError> {
        let runtime = self.runtime.as_ref();
        Ok(match &self.identity {
            Identity::Secret(cluster, credential) => {
                Operator::connect_on(runtime, cluster, credential, addresses).await?
            }
            Identity::Login(login, store) => {
                Box::pin(Operator::connect_following(runtime, login, addresses, store.clone())).await?
            }
        })
    }
}
