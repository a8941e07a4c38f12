//! Secret rotation on a running node.

use phalanx_base::Role;
use phalanx_transport::Credential;

use crate::control::Control;
use crate::event::event_log::EventLog;
use crate::peering::node::Node;
use crate::runtime::notice::Notice;
use crate::worker::Worker;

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
    #[error("the credential does not allow the role {role}; a control node needs the cluster's secret")]
    #[non_exhaustive]
    Role {
        /// The node's role.
        role: Role,
    },
}

impl Node {
    fn change_secrets(&self, to: &Credential) -> Result<(), SecretChangeError> {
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

    fn note_unread_secrets(&self, log: &EventLog, reason: String) {
        let since_unix_ms = log.unix_ms();
        self.notices.set(Notice::SecretsUnread { since_unix_ms, reason });
    }
}

impl Control {
    /// Replaces the node's secrets with others of the same cluster, such as those from
    /// [`Secrets::with_new`](crate::Secrets::with_new) and later
    /// [`Secrets::without_older`](crate::Secrets::without_older). Existing links stay open, except those
    /// authenticated with a secret that is no longer listed. These are closed within a minute, a few at a
    /// time, and reconnected.
    ///
    /// ```no_run
    /// # use phalanx::{Control, Secret, Secrets};
    /// # async fn example(controls: Vec<Control>, secrets: Secrets) -> Result<(), Box<dyn std::error::Error>> {
    /// let both = secrets.with_new(Secret::random())?;
    /// for control in &controls {
    ///     control.change_secrets(&both)?;
    /// }
    /// // Update the workers' credentials here, then remove the old secret.
    /// for control in &controls {
    ///     control.change_secrets(both.without_older())?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`SecretChangeError`] if the secrets are rejected. The node keeps its current secrets.
    pub fn change_secrets(&self, to: impl Into<Credential>) -> Result<(), SecretChangeError> {
        self.node.change_secrets(&to.into())
    }

    /// Returns the number of secrets that the node accepts: two during a secret rotation, otherwise one.
    #[must_use]
    pub fn secrets(&self) -> usize {
        self.node.endpoint.credential().secrets()
    }

    /// Raises a [notice](Self::notices) that the application failed to read new secrets for this node. A
    /// successful [`change_secrets`](Self::change_secrets) clears it.
    pub fn note_unread_secrets(&self, why: impl Into<String>) {
        self.node.note_unread_secrets(&self.handles.log, why.into());
    }
}

impl Worker {
    /// Replaces the worker's credential with another of the same cluster, such as one from
    /// [`Secrets::worker_credentials`](crate::Secrets::worker_credentials). Existing links stay open.
    ///
    /// # Errors
    /// Returns [`SecretChangeError`] if the credential is rejected. The worker keeps its current one.
    pub fn change_credential(&self, to: impl Into<Credential>) -> Result<(), SecretChangeError> {
        self.node.change_secrets(&to.into())
    }

    /// Raises a notice for operators, which says that the application could not read this worker's new
    /// credential. See [`Control::note_unread_secrets`].
    pub fn note_unread_credential(&self, why: impl Into<String>) {
        self.node.note_unread_secrets(&self.log, why.into());
    }
}

#[cfg(test)]
mod tests;
