//! Hooks for the agent's provisioner, which starts and stops the machines of workers.

use phalanx_base::NodeId;
use tokio::sync::broadcast;

use super::Control;
use crate::runtime::notice::Notice;

impl Control {
    /// Subscribes to the workers that operators [`forget`](Self::forget) from now on, at any control node. A
    /// name may repeat, and may belong to a worker that is connected to another control node.
    #[doc(hidden)]
    #[must_use]
    pub fn subscribe_forgotten(&self) -> broadcast::Receiver<NodeId> {
        self.handles.missing.subscribe_forgotten()
    }

    /// Sets or clears [`Notice::Provisioning`].
    #[doc(hidden)]
    pub fn set_provisioning_notice(&self, reason: Option<String>) {
        let notices = &self.node.notices;
        let current = notices.read().borrow().iter().find_map(|notice| match notice {
            Notice::Provisioning { since_unix_ms, reason } => Some((*since_unix_ms, reason.clone())),
            _ => None,
        });
        match (reason, current) {
            (Some(reason), Some((_, shown))) if reason == shown => {}
            (Some(reason), current) => {
                let since_unix_ms = current.map_or_else(|| self.handles.log.unix_ms(), |(since, _)| since);
                notices.set(Notice::Provisioning { since_unix_ms, reason });
            }
            (None, _) => drop(notices.clear(|notice| matches!(notice, Notice::Provisioning { .. }))),
        }
    }
}
