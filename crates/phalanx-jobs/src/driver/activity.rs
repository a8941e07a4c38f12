//! The calls and transfers that pass through a control node, which its shutdown waits for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::registry::BUILTIN_PREFIX;
use crate::wire::Verb;

/// The number of calls and transfers in progress, and whether new ones are refused.
#[derive(Debug, Default)]
pub(super) struct Activity {
    count: AtomicUsize,
    is_closed: AtomicBool,
}

/// A call or a transfer in progress. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Active(Arc<Activity>);

impl Activity {
    /// Counts a new call or transfer. Returns `None` if the node is shutting down.
    pub(super) fn begin(self: &Arc<Self>) -> Option<Active> {
        // Count before the check, so that a shutdown sees every call that was not refused.
        self.count.fetch_add(1, Ordering::SeqCst);
        let active = Active(self.clone());
        (!self.is_closed()).then_some(active)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Refuses new calls and transfers, and returns how many are still in progress.
    pub(super) fn close(&self) -> usize {
        self.is_closed.store(true, Ordering::SeqCst);
        self.count.load(Ordering::SeqCst)
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Returns whether a shutdown waits for this call. A node needs the built-in classes in order to leave. A query for a
/// task's end lasts as long as the task, and can be repeated elsewhere.
pub(super) fn is_awaited(verb: &Verb) -> bool {
    match verb {
        Verb::Request { class, .. } | Verb::Start { class, .. } => !class.name.starts_with(BUILTIN_PREFIX),
        Verb::Command { .. } | Verb::Stop { .. } | Verb::Kill { .. } => true,
        Verb::Output { .. } => false,
    }
}
