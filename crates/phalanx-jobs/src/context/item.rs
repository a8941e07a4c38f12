//! The part of a task's context that only a batch item has.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use async_channel::{Sender, WeakSender};

use super::{FromUser, TaskContext};
use crate::class::JobClass;
use crate::events::{SendBudget, SendWindow};

/// The attempt of a batch item that a handler runs, from [`TaskContext::item`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ItemInfo {
    /// The item's position in its batch, counted from 0.
    pub index: u64,
    /// The number of the attempt, counted from 1. An attempt that a stopping worker has interrupted does not count.
    pub attempt: u32,
    /// The tick of the schedule that has started the batch. A batch that uses the result cache has none.
    pub tick: Option<SystemTime>,
}

/// Sends events to a worker's outbox. The default value discards them.
#[derive(Clone)]
pub struct EventSink {
    pub(crate) driver: Option<Sender<FromUser>>,
    pub(crate) budget: Arc<SendBudget>,
}

impl Default for EventSink {
    fn default() -> Self {
        Self { driver: None, budget: SendBudget::new(0) }
    }
}

phalanx_base::opaque_debug!(EventSink);

impl EventSink {
    /// Returns the window for a new task.
    pub(crate) fn window(&self) -> Arc<SendWindow> {
        SendWindow::new(self.budget.clone())
    }

    pub(crate) async fn send(&self, message: FromUser) {
        if let Some(driver) = &self.driver {
            // A worker that has shut down delivers no events.
            let _ = driver.send(message).await;
        }
    }
}

/// The state that an item's context shares with its launcher.
pub(crate) struct ItemShared {
    pub(crate) info: ItemInfo,
    /// Returns whether the attempt must stop. This works even while the handler blocks its launcher's thread.
    pub(crate) must_stop: Box<dyn Fn() -> bool + Send + Sync>,
    pub(crate) has_seen_stop: AtomicBool,
    pub(crate) forbids_retry: AtomicBool,
    /// Each running closure of [`TaskContext::blocking`] holds a sender of this channel.
    pub(crate) closures: WeakSender<()>,
}

impl fmt::Debug for ItemShared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ItemShared").field("info", &self.info).finish_non_exhaustive()
    }
}

impl<C: JobClass> TaskContext<C> {
    /// Returns the batch item that this task runs, or `None` if it is not part of a batch.
    #[must_use]
    pub fn item(&self) -> Option<ItemInfo> {
        self.shared.item.as_ref().map(|item| item.info)
    }

    /// Makes a failure of this attempt the item's result, even if it has retries left. Call this for an error that
    /// another attempt cannot overcome. Has no effect outside a batch.
    pub fn no_retry(&self) {
        if let Some(item) = &self.shared.item {
            item.forbids_retry.store(true, Ordering::Relaxed);
        }
    }

    /// Records that the handler has learned of a request to stop, so that its output may be partial.
    pub(super) fn note_stop_seen(&self) {
        if let Some(item) = &self.shared.item {
            item.has_seen_stop.store(true, Ordering::Relaxed);
        }
    }
}
