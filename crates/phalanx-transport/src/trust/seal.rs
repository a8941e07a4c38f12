//! Seals: signatures by the control key for use outside the handshake, bound to a separate label and the
//! cluster ID.

use std::sync::Arc;

use phalanx_base::{ClusterSeal, Role, SEAL_BYTES};

use super::cluster::{ClusterId, ClusterNameError};
use super::credential::Credential;

/// A domain separator that distinguishes seals from handshake signatures, which use the same keys.
const SEAL_LABEL: &[u8] = b"phalanx/1 seal\0";

struct Seal {
    credential: Credential,
    context: Vec<u8>,
}

impl Credential {
    /// Returns a signer and verifier of seals for the cluster `cluster`, as used for discovery beacons.
    ///
    /// # Errors
    /// Returns a [`ClusterNameError`] if the name is invalid.
    pub fn seal(&self, cluster: &str) -> Result<Arc<dyn ClusterSeal>, ClusterNameError> {
        let id = ClusterId::derive(cluster, self)?;
        let context = [SEAL_LABEL, id.as_bytes()].concat();
        Ok(Arc::new(Seal { credential: self.clone(), context }))
    }
}

impl Seal {
    fn with_context(&self, message: &[u8]) -> Vec<u8> {
        [&self.context, message].concat()
    }
}

impl ClusterSeal for Seal {
    fn seal(&self, message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
        self.credential.sign(Role::Control, &self.with_context(message))
    }

    fn is_sealed(&self, message: &[u8], seal: &[u8]) -> bool {
        self.credential.verify(Role::Control, &self.with_context(message), seal)
    }

    fn seal_by_each(&self, message: &[u8]) -> Vec<[u8; SEAL_BYTES]> {
        let signed = self.with_context(message);
        self.credential.all().iter().filter_map(|keys| keys.sign(Role::Control, &signed)).collect()
    }

    fn lasting(&self, message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
        self.credential.0.first.sign(Role::Control, &self.with_context(message))
    }
}
