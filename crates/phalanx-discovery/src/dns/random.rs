//! Random numbers and shuffles that spread load across addresses.

use phalanx_base::Entropy;

/// Returns a random number below `bound`, which must not be 0. The bias is less than bound / 2^64.
pub(super) fn below(entropy: &dyn Entropy, bound: u64) -> u64 {
    let scaled = u128::from(entropy.bits64()) * u128::from(bound);
    u64::try_from(scaled >> 64).expect("the upper 64 bits of a u128 fit in a u64")
}

/// Shuffles `items` uniformly with the Fisher-Yates algorithm.
pub(super) fn shuffle<T>(entropy: &dyn Entropy, items: &mut [T]) {
    for (count, last) in (2_u64..).zip(1..items.len()) {
        let other = usize::try_from(below(entropy, count)).expect("the random index is at most `last`");
        items.swap(last, other);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// A deterministic pseudorandom generator: SplitMix64 (Steele, Lea and Flood, 2014).
    pub(crate) struct Seeded(pub(crate) AtomicU64);

    impl Entropy for Seeded {
        fn fill(&self, bytes: &mut [u8]) {
            for chunk in bytes.chunks_mut(8) {
                let mut z = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
                z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
                z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
                chunk.copy_from_slice(&(z ^ (z >> 31)).to_le_bytes()[..chunk.len()]);
            }
        }
    }

    #[test]
    fn shuffle_is_uniform() {
        let entropy = Seeded(AtomicU64::new(7));
        let mut counts = BTreeMap::new();
        for _ in 0..6_000 {
            let mut items = [1, 2, 3];
            shuffle(&entropy, &mut items);
            *counts.entry(items).or_insert(0) += 1;
        }
        assert_eq!(counts.len(), 6);
        assert!(counts.values().all(|count| (800..1_200).contains(count)), "{counts:?}");
    }

    #[test]
    fn below_covers_its_range_without_exceeding_it() {
        struct Bits(u8);
        impl Entropy for Bits {
            fn fill(&self, bytes: &mut [u8]) {
                bytes.fill(self.0);
            }
        }
        assert_eq!((below(&Bits(0), 10), below(&Bits(0xff), 10)), (0, 9));
        assert_eq!((below(&Bits(0xff), 1), below(&Bits(0xff), u64::MAX)), (0, u64::MAX - 1));
    }
}
