//! Handles a rotation of the cluster's secret on a running node. A control node gradually closes the links
//! that were authenticated with a retired secret, so that their peers reconnect with a current one.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::Role;
use phalanx_transport::{CloseReason, Credential, Endpoint, Link};
use tokio::time::sleep;

use super::node::Node;
use crate::link::certificate::SECRET_RETIRED;
use crate::runtime::notice::Notice;

/// The delay between batches of closed links, so that one batch of workers can reconnect before the next is
/// disconnected.
const BATCH_DELAY: Duration = Duration::from_millis(250);

/// The maximum number of batches in which the links of a retired secret are closed. The limit ensures that
/// all of them are closed within a minute, however many there are.
const BATCHES_MAX: usize = 240;

/// The reason why a node rejected new secrets and kept its current ones.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretChangeError {
    /// The new secrets belong to another cluster.
    #[error(
        "these are secrets of another cluster; put the new secret above the current one, as `phalanx \
         secret rotate` does, and copy all lines"
    )]
    OtherCluster,
    /// The new credential is not sufficient for the node's role.
    #[error("the credential does not allow the role `{role}`; a control node needs the cluster's secret")]
    #[non_exhaustive]
    Role {
        /// The node's role.
        role: Role,
    },
}

impl Node {
    /// Replaces the node's credential with another of the same cluster.
    ///
    /// # Errors
    /// Returns [`SecretChangeError`] if the credential is rejected. The node keeps its current one.
    pub fn change_secrets(&self, to: &Credential) -> Result<(), SecretChangeError> {
        let (credential, role) = (self.endpoint.credential(), self.endpoint.local_node().role);
        if !to.may_be(role) {
            return Err(SecretChangeError::Role { role });
        }
        if !credential.is_of_cluster(to) {
            return Err(SecretChangeError::OtherCluster);
        }
        credential.replace(to);
        self.notices.clear(|notice| matches!(notice, Notice::SecretsUnread { .. }));
        Ok(())
    }

    /// Raises the notice that the application failed to read new secrets.
    pub fn note_unread_secrets(&self, reason: String) {
        let since_unix_ms = self.environment.wall_clock.unix_ms();
        self.notices.set(Notice::SecretsUnread { since_unix_ms, reason });
    }

    /// Shows a notice while the node accepts two secrets during a rotation, and closes the links that were
    /// authenticated with a retired secret. Runs until the node stops.
    pub(crate) async fn follow_secrets(self: Arc<Self>) {
        let Self { endpoint, notices, environment, .. } = &*self;
        let credential = endpoint.credential();
        let mut changes = credential.changes();
        loop {
            if credential.secrets() > 1 {
                let since_unix_ms = environment.wall_clock.unix_ms();
                tracing::info!("this node accepts both the current and the previous secret of its cluster");
                notices.set(Notice::SecretChanges { since_unix_ms });
            } else {
                notices.clear(|notice| matches!(notice, Notice::SecretChanges { .. }));
            }
            tokio::select! {
                biased;
                () = changes.next() => {}
                () = close_retired_links(endpoint) => changes.next().await,
            }
        }
    }
}

async fn close_retired_links(endpoint: &Endpoint) {
    let mut retired = endpoint.links_of_former_secrets();
    let (count, batch_size) = (retired.len(), retired.len().div_ceil(BATCHES_MAX));
    if count > 0 {
        tracing::info!(
            count,
            "closing links that were authenticated with a retired secret; their peers will reconnect \
             with the current one"
        );
    }
    while !retired.is_empty() {
        let rest = retired.split_off(batch_size.min(retired.len()));
        retired.iter().for_each(close);
        retired = rest;
        sleep(BATCH_DELAY).await;
    }
}

fn close(link: &Link) {
    tracing::debug!(peer = %link.peer().boot, "closing a link whose secret is retired");
    let detail =
        "the secret that authenticated this link is retired: reconnect with the current one".to_owned();
    link.close(CloseReason::Application { code: SECRET_RETIRED, detail });
}
