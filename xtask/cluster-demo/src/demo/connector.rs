//! The parent's connection as an operator, which the batches and the dashboard share.

use phalanx_core::{Address, Secret};
use phalanx_operator::Client;
use phalanx_operator::forms::ApiError;
use tokio::sync::{Mutex, watch};

use crate::node::CLUSTER;

/// Connects operator clients to a live control node.
pub(crate) struct Connector {
    secret: Secret,
    addresses: watch::Receiver<Vec<String>>,
    last: Mutex<Option<Client>>,
}

impl Connector {
    pub(crate) fn new(secret: Secret, addresses: watch::Receiver<Vec<String>>) -> Self {
        Self { secret, addresses, last: Mutex::default() }
    }

    pub(crate) async fn client(&self) -> Result<Client, ApiError> {
        let mut last = self.last.lock().await;
        if let Some(known) = &*last
            && let Ok(client) = known.another().await
        {
            return Ok(client);
        }
        let addresses: Vec<Address> =
            self.addresses.borrow().iter().filter_map(|it| it.parse().ok()).collect();
        let client = Client::connect_network(CLUSTER, &self.secret, &addresses).await?;
        let another = client.another().await?;
        *last = Some(client);
        Ok(another)
    }
}
