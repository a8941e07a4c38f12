//! Incompressible in-memory data for bulk transfers.

use bytes::Bytes;

/// The size of a chunk, the same as in Phalanx's own transfers.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;

/// The size of the buffer, chosen to exceed CPU caches. Longer transfers repeat its contents.
const BUFFER_BYTES: usize = 64 << 20;

/// A buffer of pseudorandom bytes.
#[derive(Clone)]
pub(crate) struct Content(Bytes);

impl Content {
    /// Generates the pseudo-random test data. Every process generates the same bytes.
    pub(crate) fn new() -> Self {
        let mut random = 20_260_101_u64;
        let mut bytes = Vec::with_capacity(BUFFER_BYTES);
        while bytes.len() < BUFFER_BYTES {
            // A linear congruential generator (Knuth, MMIX). Its upper 32 bits are random enough to defeat
            // compression.
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            bytes.extend_from_slice(&(random >> 32).to_le_bytes()[..4]);
        }
        Self(bytes.into())
    }

    /// Returns chunks that total `bytes` bytes, without copying.
    pub(crate) fn chunks(&self, bytes: u64) -> impl Iterator<Item = Bytes> + Send + use<> {
        let buffer = self.0.clone();
        let mut sent = 0_u64;
        std::iter::from_fn(move || {
            let left =
                usize::try_from(bytes.checked_sub(sent).filter(|left| *left > 0)?).unwrap_or(usize::MAX);
            // The remainder is less than the buffer's length, so it fits in a `usize`.
            let at = usize::try_from(sent % BUFFER_BYTES as u64).unwrap_or(0);
            let length = left.min(CHUNK_BYTES).min(BUFFER_BYTES - at);
            sent += length as u64;
            Some(buffer.slice(at..at + length))
        })
    }
}
