//! Secret rotation on a running node.

use phalanx_node_core::SecretChangeError;

use phalanx_transport::Credential;

#[cfg(feature = "control")]
use crate::control::Control;
use crate::worker::Worker;

#[cfg(feature = "control")]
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
        self.node.note_unread_secrets(why.into());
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
        self.node.note_unread_secrets(why.into());
    }
}

#[cfg(test)]
mod tests;
