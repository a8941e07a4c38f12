//! The cryptography of all TLS connections.

use rustls::crypto::CryptoProvider;

/// Returns the provider that is based on ring.
#[must_use]
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but it builds quickly")]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
