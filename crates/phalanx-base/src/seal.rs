//! Signatures that let nodes authenticate a control node's messages outside a link.

/// The length in bytes of a seal, which is an Ed25519 signature.
pub const SEAL_BYTES: usize = 64;

/// Signs and verifies messages that control nodes send without a link, such as discovery beacons. The
/// signature is called a *seal*. It lets a node with a cluster credential tell these messages from those of
/// an unauthenticated peer. A worker's credential can verify a seal but cannot create one.
///
/// A seal proves who wrote a message but not when, so a sealed message can be replayed.
pub trait ClusterSeal: Send + Sync + 'static {
    /// Signs `message`. Returns `None` if this node has only a worker's credential.
    fn seal(&self, message: &[u8]) -> Option<[u8; SEAL_BYTES]>;

    /// Returns whether `seal` is a signature of exactly this message by a control node of this cluster.
    /// Verification takes tens of microseconds. If unauthenticated peers can trigger it, the caller should
    /// apply a rate limit.
    fn is_sealed(&self, message: &[u8], seal: &[u8]) -> bool;

    /// Signs `message` like [`seal`](Self::seal), once with each valid secret, starting with the current one.
    /// During a secret rotation, some nodes know only one of the two secrets.
    fn seal_by_each(&self, message: &[u8]) -> Vec<[u8; SEAL_BYTES]> {
        self.seal(message).into_iter().collect()
    }

    /// Returns a seal (signature) of `message` that stays the same for the cluster's lifetime, even across
    /// secret rotations. Use it to derive values that all control nodes must agree on. Once the cluster's
    /// first secret is retired, this seal no longer authenticates anything.
    fn lasting(&self, message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
        self.seal(message)
    }
}
