//! Jitter for backoff: adds up to a quarter of the delay.
//!
//! The core has no source of randomness, so the jitter is a hash of the seed and the waiting attempt's tag.
//! The hash is the finalizer of `SplitMix64` (Steele, Lea and Flood, 2014).

use std::time::Duration;

use crate::name::Tag;

/// Returns `backoff` plus up to 25% of jitter.
pub(crate) fn jittered(backoff: Duration, seed: u64, tag: &Tag) -> Duration {
    let hash = hashed(hashed(mixed(seed ^ tag.attempt.0), tag.job.as_str()), &tag.instance.to_string());
    let jitter_max = backoff / 4;
    // The upper 32 bits select a fraction of the maximum jitter.
    jitter_max.mul_f64((hash >> 32) as f64 / f64::from(u32::MAX)) + backoff
}

/// Derives a new seed from `seed` and `name`.
pub(crate) fn hashed(seed: u64, name: &str) -> u64 {
    name.bytes().fold(seed, |hash, byte| mixed(hash ^ u64::from(byte)))
}

/// Scrambles `number` into a pseudorandom value.
pub(crate) fn mixed(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::{Attempt, InstanceName};

    #[test]
    fn jitter_adds_at_most_a_quarter() {
        let backoff = Duration::from_secs(8);
        let delays: Vec<Duration> = (0..100)
            .map(|index| {
                let instance = InstanceName::Index(index);
                jittered(backoff, 7, &Tag { job: "web".parse().unwrap(), instance, attempt: Attempt::FIRST })
            })
            .collect();
        assert!(delays.iter().all(|delay| (backoff..=backoff + backoff / 4).contains(delay)));
        let spread = *delays.iter().max().unwrap() - *delays.iter().min().unwrap();
        assert!(spread > backoff / 5, "the jitter is spread too narrowly: {spread:?}");
    }
}
