//! The admission hook, through which the caller accepts or refuses an authenticated peer. This is the only
//! decision that the caller makes during a handshake.

use std::net::SocketAddr;

use phalanx_base::{Boot, Role};

use crate::handshake::{HandshakeError, Introduction, Refusal};

/// Decides whether to admit authenticated diallers, and is notified of failed handshakes.
///
/// The methods run on the task that accepts connections, so they must not block.
pub trait Admit: Send + Sync + 'static {
    /// Decides whether to admit `peer`. Called after the peer has authenticated and before it receives
    /// anything but this node's own authentication.
    ///
    /// # Errors
    /// Returns the [`Refusal`] to send to the peer.
    fn admit(&self, peer: &Boot, role: Role) -> Result<(), Refusal>;

    /// Like [`admit`](Self::admit), but also receives the peer's [`Introduction`]. The transport calls this
    /// method. The default implementation delegates to `admit`.
    ///
    /// # Errors
    /// Returns the [`Refusal`] to send to the peer.
    fn admit_introduced(&self, peer: &Boot, role: Role, _introduction: &Introduction) -> Result<(), Refusal> {
        self.admit(peer, role)
    }

    /// Reports that either end refused an incoming handshake. The failure has already been logged, so this
    /// hook is intended for metrics.
    fn refused(&self, remote: SocketAddr, error: &HandshakeError) {
        let _ = (remote, error);
    }
}

/// An admission policy that admits every authenticated peer.
#[derive(Debug, Clone, Copy, Default)]
pub struct AdmitAll;

impl Admit for AdmitAll {
    fn admit(&self, _peer: &Boot, _role: Role) -> Result<(), Refusal> {
        Ok(())
    }
}
