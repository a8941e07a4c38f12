//! Notices: conditions that a node reports to operators until they are resolved.

use std::fmt;
use std::sync::Arc;

use phalanx_base::NodeId;
use tokio::sync::watch;

/// The maximum number of nodes that a notice names.
const NAMES_MAX: usize = 32;

/// A condition of a node that needs an operator's attention, shown for as long as it lasts. See
/// `Control::notices`.
///
/// Its `Display` text says what to do. Later versions may add variants.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// Writes to the node's store are failing. The node keeps running with its state in memory, and retries
    /// on each change and at least every 30 seconds. Unstored changes are lost if the node stops before the
    /// store recovers, unless another control node has them.
    #[non_exhaustive]
    StoreBehind {
        /// When the writes began to fail, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// The store's error message.
        reason: String,
    },
    /// The node has been unable to reach any other control node for at least ten seconds. It keeps trying.
    #[non_exhaustive]
    Unreached {
        /// When this was first reported, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// Each address that the node has tried, and why it failed.
        reason: String,
    },
    /// A control node, possibly this one, advertises an address at which other nodes cannot reach it. Either
    /// it is a loopback address and they are on other machines, or two control nodes advertise the same
    /// address. Each problem has its own notice.
    #[non_exhaustive]
    WrongAddress {
        /// When this was first reported, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// A message that names the nodes and the wrong address, and says how to fix it.
        reason: String,
    },
    /// Two nodes have the same name, such as a machine and its clone. The current holder keeps the name and
    /// its tasks, and the other node is refused until the holder is gone. Both nodes and all control nodes
    /// show this notice.
    #[non_exhaustive]
    NameTwice {
        /// When this node learned of the conflict, in milliseconds since the Unix epoch by its clock.
        since_unix_ms: u64,
        /// A message that gives the conflicting names, the locations of the two nodes, and how to resolve the
        /// conflict.
        reason: String,
    },
    /// Control nodes refuse this worker, because its certificate is revoked or expired, or it needs one and
    /// has none.
    #[non_exhaustive]
    NotLetIn {
        /// When the worker was last refused, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// A message with the reason for the refusal, and the remedy.
        reason: String,
    },
    /// The control node accepts two secrets, because its cluster is rotating from one to the other.
    #[non_exhaustive]
    SecretChanges {
        /// When the node began to accept both secrets, in milliseconds since the Unix epoch by its clock.
        since_unix_ms: u64,
    },
    /// The application cannot read the node's updated secrets. The node keeps using the ones it has.
    #[non_exhaustive]
    SecretsUnread {
        /// When reading the secrets first failed, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// A message that describes the error and how to fix it.
        reason: String,
    },
    /// The control node that provisions workers cannot start or stop a machine.
    #[non_exhaustive]
    Provisioning {
        /// When provisioning began to fail, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// The affected machines and the errors, with the output of the failed programs.
        reason: String,
    },
    /// Workers take no orders from this control node, because they have followed another history of a strict
    /// cluster's state. They keep their tasks, and try other control nodes.
    #[non_exhaustive]
    WorkersRefuse {
        /// When the first of them refused, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// The names of up to 1,024 such workers, sorted.
        workers: Vec<NodeId>,
    },
}

impl Notice {
    /// Returns when writes began to fail, if this is a [`StoreBehind`](Self::StoreBehind) notice.
    pub(crate) fn store_behind_since(&self) -> Option<u64> {
        match self {
            Self::StoreBehind { since_unix_ms, .. } => Some(*since_unix_ms),
            _ => None,
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StoreBehind { reason, .. } => {
                write!(f, "changes are not stored and will be lost if the node stops now: {reason}; retrying")
            }
            Self::Unreached { reason, .. }
            | Self::WrongAddress { reason, .. }
            | Self::NameTwice { reason, .. }
            | Self::Provisioning { reason, .. }
            | Self::SecretsUnread { reason, .. } => f.write_str(reason),
            Self::NotLetIn { reason, .. } => write!(f, "control nodes refuse this node: {reason}"),
            Self::WorkersRefuse { workers, .. } => {
                let names: Vec<_> = workers.iter().take(NAMES_MAX).map(NodeId::as_str).collect();
                write!(
                    f,
                    "these workers follow another history of the cluster state, and take no orders from this \
                     node until `phalanx state keep` chooses its history: {}{}",
                    names.join(", "),
                    if workers.len() > NAMES_MAX { " and others" } else { "" }
                )
            }
            Self::SecretChanges { .. } => f.write_str(
                "this node accepts 2 secrets: once all nodes have the new one, remove the old one with \
                 `phalanx secret retire`",
            ),
        }
    }
}

/// A node's current notices, which any component can set or clear. Cheap to clone.
#[derive(Clone)]
pub struct NoticeRegistry(Arc<watch::Sender<Arc<[Notice]>>>);

phalanx_base::opaque_debug!(NoticeRegistry);

impl Default for NoticeRegistry {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(Arc::default())))
    }
}

impl NoticeRegistry {
    /// Returns a watch on the current notices.
    pub fn read(&self) -> watch::Receiver<Arc<[Notice]>> {
        self.0.subscribe()
    }

    /// Sets a notice, replacing any of the same variant.
    pub(crate) fn set(&self, notice: Notice) {
        self.0.send_modify(|notices| {
            let kind = std::mem::discriminant(&notice);
            let others = notices.iter().filter(|other| std::mem::discriminant(*other) != kind).cloned();
            *notices = others.chain([notice]).collect();
        });
    }

    /// Sets or clears [`Notice::Provisioning`], which other crates cannot construct. A notice that is already
    /// shown keeps its start time.
    pub fn set_provisioning(&self, unix_ms: u64, reason: Option<String>) {
        let current = self.0.borrow().iter().find_map(|notice| match notice {
            Notice::Provisioning { since_unix_ms, reason } => Some((*since_unix_ms, reason.clone())),
            _ => None,
        });
        match (reason, current) {
            (Some(reason), Some((_, shown))) if reason == shown => {}
            (Some(reason), current) => {
                let since_unix_ms = current.map_or(unix_ms, |(since, _)| since);
                self.set(Notice::Provisioning { since_unix_ms, reason });
            }
            (None, _) => drop(self.clear(|notice| matches!(notice, Notice::Provisioning { .. }))),
        }
    }

    /// Replaces the notices that match `is_old` with those in `by`.
    pub(crate) fn replace(&self, is_old: impl Fn(&Notice) -> bool, by: impl Iterator<Item = Notice>) {
        self.0.send_modify(|notices| {
            let others = notices.iter().filter(|notice| !is_old(notice)).cloned();
            *notices = others.chain(by).collect();
        });
    }

    /// Removes the notices that match `is_over`, and returns whether there were any.
    pub(crate) fn clear(&self, is_over: impl Fn(&Notice) -> bool) -> bool {
        self.0.send_if_modified(|notices| {
            let left: Arc<[Notice]> = notices.iter().filter(|notice| !is_over(notice)).cloned().collect();
            let has_changed = left.len() != notices.len();
            *notices = left;
            has_changed
        })
    }
}
