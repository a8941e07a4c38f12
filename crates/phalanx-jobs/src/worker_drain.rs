//! The label that marks a drained worker.

use phalanx_base::{Item, Labels};

/// The kind of a worker's drain, encoded in the keys of the label [`Labels::DRAINING`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum DrainKind {
    /// A drain that ends when the worker restarts or is made ready.
    UntilRestart,
    /// Like `UntilRestart`, but the provisioner started the drain and is allowed to cancel it.
    ScaleDown,
    /// A drain that is recorded in the cluster state, and ends only when an operator makes the worker ready.
    Persistent,
}

impl DrainKind {
    /// Returns the kind of drain that a worker's `labels` indicate, or `None` if the worker is not being
    /// drained.
    #[must_use]
    pub fn of(labels: &Labels) -> Option<Self> {
        let item = labels.item(Labels::DRAINING)?;
        let is_marked = |kind: &Self| kind.key().is_some_and(|(key, value)| item.value(key) == Some(value));
        let marked = [Self::Persistent, Self::ScaleDown].into_iter().find(is_marked);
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
            Self::Persistent => Some(("persist", "true")),
        }
    }
}
