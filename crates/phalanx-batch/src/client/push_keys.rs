//! The idempotency keys of the pushes that have none of their own.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use phalanx_base::Entropy;

/// Consecutive keys from a random start.
///
/// The cluster state keeps the keys in a B-tree. Random ones would each change another page, so that a push would cost more
/// the more items the queue has had.
#[derive(Default)]
pub(super) struct PushKeys {
    first: OnceLock<u128>,
    count: AtomicU64,
}

impl PushKeys {
    pub(super) fn next(&self, entropy: &dyn Entropy) -> u128 {
        let first = self.first.get_or_init(|| entropy.bits128());
        first.wrapping_add(self.count.fetch_add(1, Ordering::Relaxed).into())
    }
}
