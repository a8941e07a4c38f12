//! The drain of a worker: the label that marks it, and the store that persists it across restarts.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use phalanx_base::{Item, Labels};

use crate::registry::JobHandlers;

/// The kind of a worker's drain, encoded in the keys of the label [`Labels::DRAINING`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum DrainKind {
    /// A drain that ends when the worker restarts or is made ready.
    UntilRestart,
    /// Like `UntilRestart`, but the provisioner started the drain and is allowed to cancel it.
    ScaleDown,
    /// Asks the worker to persist the drain. Once the drain is stored, the worker answers with `Persistent`.
    /// A worker older than 0.1.13 returns `PersistRequested` unchanged, so the caller can tell that nothing
    /// was stored.
    PersistRequested,
    /// A drain that is saved in the worker's store, and ends only when an operator makes the worker ready.
    Persistent,
}

impl DrainKind {
    /// Returns the kind of drain that a worker's `labels` indicate, or `None` if the worker is not being
    /// drained.
    #[must_use]
    pub fn of(labels: &Labels) -> Option<Self> {
        let item = labels.item(Labels::DRAINING)?;
        let is_marked = |kind: &Self| kind.key().is_some_and(|(key, value)| item.value(key) == Some(value));
        let marked = [Self::Persistent, Self::PersistRequested, Self::ScaleDown].into_iter().find(is_marked);
        Some(marked.unwrap_or(Self::UntilRestart))
    }

    /// Adds to a worker's `labels` the label that marks it as draining, with this kind of drain. Returns
    /// `false`, and changes nothing, if the label does not fit.
    pub fn mark(self, labels: &mut Labels) -> bool {
        let item = Item::new(Labels::DRAINING).and_then(|item| match self.key() {
            Some((key, value)) => item.with_value(key, value),
            None => Ok(item),
        });
        item.is_ok_and(|item| labels.update(item).is_ok())
    }

    fn key(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::UntilRestart => None,
            Self::ScaleDown => Some(("by", "provision")),
            Self::PersistRequested => Some(("persist", "requested")),
            Self::Persistent => Some(("persist", "true")),
        }
    }
}

/// Durable storage for one flag: whether the worker is drained.
pub trait DrainStore: Send + Sync + 'static {
    /// Returns whether the stored flag marks the worker as drained.
    fn is_drained(&self) -> bool;

    /// Sets the drained flag and returns whether it was persisted. If persisting fails, the flag is cleared
    /// again.
    fn set(&self) -> BoxFuture<'_, bool>;

    /// Clears the drained flag. The store retries a failed write automatically.
    fn clear(&self) -> BoxFuture<'_, ()>;
}

impl JobHandlers {
    /// Lets the worker record in `store` that it is drained. If the store already records a drain, the worker
    /// starts in standby, where it accepts no new tasks.
    #[doc(hidden)]
    pub fn persist_drains(&mut self, store: Arc<dyn DrainStore>) {
        self.drain_store = Some(store);
    }
}
