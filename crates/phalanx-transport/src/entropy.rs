//! Random bytes from the operating system, obtained through ring.

use phalanx_base::Entropy;
use ring::rand::{SecureRandom, SystemRandom};

/// An entropy source backed by the operating system's random number generator.
#[derive(Debug, Clone)]
pub struct SystemEntropy(SystemRandom);

impl SystemEntropy {
    /// Creates a handle to the operating system's random number generator.
    #[must_use]
    pub fn new() -> Self {
        Self(SystemRandom::new())
    }
}

impl Default for SystemEntropy {
    fn default() -> Self {
        Self::new()
    }
}

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.fill(bytes).expect(
            "the operating system must provide random bytes; keys cannot be generated safely without them",
        );
    }
}

/// Returns `N` random bytes from `entropy`.
pub(crate) fn random_bytes<const N: usize>(entropy: &dyn Entropy) -> [u8; N] {
    let mut bytes = [0; N];
    entropy.fill(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_random_values_differ() {
        let entropy = SystemEntropy::new();
        assert_ne!(entropy.bits128(), entropy.bits128());
    }
}
