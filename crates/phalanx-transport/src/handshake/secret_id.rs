//! Identifies the secret that a handshake used.

use super::Handshake;
use crate::trust::SecretId;

impl Handshake {
    /// Returns the ID of the secret with which both ends authenticated. Only meaningful after the handshake
    /// has succeeded.
    pub(crate) fn secret_id(&self) -> SecretId {
        self.credential.present_public()
    }
}
