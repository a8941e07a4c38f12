//! A persistent drain in the node's store.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use phalanx_base::NodeId;
use phalanx_jobs::DrainStore;

use super::store::{Store, StoreError};
use super::store_writer::StoreWriter;
use super::stored;

/// The first byte of the stored value. An empty value means that the node is not drained.
const FORMAT: u8 = 1;

pub(crate) struct StoredDrain {
    storing: StoreWriter,
    /// The value that marks this node as drained in its store: a format byte and the node's name. The name is
    /// included so that a machine cloned from a drained one, which has a different name, does not start
    /// drained.
    value: Vec<u8>,
    is_drained: AtomicBool,
}

impl StoredDrain {
    pub(crate) fn load(store: &dyn Store, storing: StoreWriter, node: &NodeId) -> Result<Self, StoreError> {
        let value = [&[FORMAT], node.as_str().as_bytes()].concat();
        let is_drained = store.read(stored::DRAIN)?.is_some_and(|stored| stored == value);
        Ok(Self { storing, value, is_drained: is_drained.into() })
    }
}

impl DrainStore for StoredDrain {
    fn is_drained(&self) -> bool {
        self.is_drained.load(Ordering::Relaxed)
    }

    fn set(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            self.is_drained.store(true, Ordering::Relaxed);
            self.storing.put(stored::DRAIN, self.value.clone());
            self.storing.wait_idle().await;
            let is_stored = !self.storing.is_behind(stored::DRAIN);
            if !is_stored {
                // Clear the queued value, or a retry would store a drain that was reported as refused.
                self.clear().await;
            }
            is_stored
        })
    }

    fn clear(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.is_drained.store(false, Ordering::Relaxed);
            self.storing.put(stored::DRAIN, Vec::new());
            self.storing.wait_idle().await;
        })
    }
}
