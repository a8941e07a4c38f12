//! The output and the resource usage of an attempt while it runs.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::extensions::Extension;
use serde::{Deserialize, Serialize};

use super::ItemEnd;

/// The resources that an attempt has used. `None` was not measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemUsage {
    /// The CPU time in microseconds.
    pub cpu_us: Option<u64>,
    /// The highest resident memory in bytes.
    pub peak_memory: Option<u64>,
}

impl Extension for ItemUsage {
    const TAG: u16 = 2;
    const IS_CRITICAL: bool = false;
}

/// The standard output and the standard error of a running attempt, in this order.
pub trait LiveOutput: Send + Sync {
    /// Returns the number of bytes so far.
    fn sizes(&self) -> [u64; 2];

    /// Returns up to [`LIVE_BYTES_MAX`] of each stream from these offsets on, or `None` if the disk fails.
    fn read(&self, offsets: [u64; 2]) -> BoxFuture<'_, Option<[Bytes; 2]>>;
}

/// The size limit of one read of a running attempt's stream.
pub const LIVE_BYTES_MAX: usize = 128 << 10;

/// The runner's view into one attempt, which the launcher updates.
#[derive(Clone, Default)]
pub struct Probe(Arc<Mutex<Readings>>);

phalanx_base::opaque_debug!(Probe);

/// The contents of a [`Probe`].
#[derive(Default)]
pub struct Readings {
    /// The output, once the program has started. The runner then lets a cancelled attempt store its output and files.
    pub output: Option<Arc<dyn LiveOutput>>,
    /// The usage so far.
    pub usage: ItemUsage,
}

phalanx_base::opaque_debug!(Readings);

impl Probe {
    /// Locks the readings.
    pub fn lock(&self) -> MutexGuard<'_, Readings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ItemEnd {
    /// Returns the attempt's usage.
    #[must_use]
    pub fn usage(&self) -> ItemUsage {
        self.fields.get().ok().flatten().unwrap_or_default()
    }

    /// Sets the attempt's usage, unless nothing was measured.
    pub fn set_usage(&mut self, usage: ItemUsage) {
        if usage != ItemUsage::default() {
            // Two numbers always fit.
            let _ = self.fields.set(&usage);
        }
    }
}
