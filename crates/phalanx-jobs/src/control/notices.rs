//! The notifications that a task's event handler receives in addition to the entries of the task's log.

use std::sync::Arc;

/// The news for one task's handler. It is dispatched before the next entries, or in a batch without entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Notices {
    /// Whether the task has started since the last batch.
    pub(crate) has_started: bool,
    /// Whether the task's state was on a control node that is gone.
    pub(crate) is_state_lost: bool,
    pub(crate) is_disconnected: bool,
    /// Whether the worker has a link again. This follows a disconnection.
    pub(crate) is_resumed: bool,
}

impl Notices {
    pub(super) fn is_empty(self) -> bool {
        self == Self::default()
    }
}

/// The part of a batch that the released [`Handle`](super::Handle) has no fields for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BatchDetails {
    pub(crate) notices: Notices,
    /// The last sequence number that was handled before this batch.
    pub(crate) handled: u64,
    pub(crate) naming: Naming,
}

/// Whether a task has a name, as far as this control node knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Naming {
    #[default]
    Unnamed,
    Named(Arc<str>),
    /// The task's start has not passed through this node.
    Unknown,
}
