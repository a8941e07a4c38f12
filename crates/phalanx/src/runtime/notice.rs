//! What a node wants the people who run it to know: it holds until it is taken back.

use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

/// Something about a node that its people should know, for as long as it is so. See [`Control::notices`](crate::Control::notices).
///
/// Its text says what to do. Later versions have further notices.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// The node's store does not take what has changed. The node goes on, has all of it in memory, and tries again: at each change, and
    /// after a pause of half a minute at most. What is not stored is lost where the node stops before the store works again, unless
    /// another control node knows it.
    #[non_exhaustive]
    StoreBehind {
        /// Since when, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// Why, in the store's words.
        reason: String,
    },
    /// The node has reached no control node, or no other one, for ten seconds or more. It goes on trying.
    #[non_exhaustive]
    Unreached {
        /// Since when people are told, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// Each address that it has tried, and why no control node was reached there.
        reason: String,
    },
    /// A control node, this one or another, tells an address of itself that leads the others astray: one of the loopback, to other
    /// machines; or one that another control node tells too. There is a notice for each mistake.
    #[non_exhaustive]
    WrongAddress {
        /// Since when people are told, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// Which nodes, which address, and what to do.
        reason: String,
    },
    /// Two nodes have one name, such as a machine and its copy: the one that has it keeps it and its tasks, and the other one is refused
    /// until that is gone. Both say so, and all control nodes.
    #[non_exhaustive]
    NameTwice {
        /// Since when this node knows, in milliseconds since the Unix epoch by its clock.
        since_unix_ms: u64,
        /// Which names, where both nodes are, and what to do.
        reason: String,
    },
    /// Control nodes do not let this worker in: its passport was revoked or has ended, or it has none and needs one.
    #[non_exhaustive]
    NotLetIn {
        /// When it was refused last, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// Why, and what to do.
        reason: String,
    },
    /// The control node lets in who proves either of two secrets, since its cluster changes from one to the other.
    #[non_exhaustive]
    SecretChanges {
        /// Since when, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
    },
    /// The program has other secrets for the node, and cannot read them. The node goes on with those that it has.
    #[non_exhaustive]
    SecretsUnread {
        /// Since when, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// What is wrong with them, and what to do.
        reason: String,
    },
    /// The control node that provisions workers cannot start or stop a machine.
    #[non_exhaustive]
    Provisioning {
        /// Since when, in milliseconds since the Unix epoch by the node's clock.
        since_unix_ms: u64,
        /// The affected machines and the errors, with the output of the failed programs.
        reason: String,
    },
}

impl Notice {
    /// Since when changes are not stored, where it says that.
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
                write!(f, "changes are not stored, and lost if the node stops now: {reason}; it tries again")
            }
            Self::Unreached { reason, .. }
            | Self::WrongAddress { reason, .. }
            | Self::NameTwice { reason, .. }
            | Self::Provisioning { reason, .. }
            | Self::SecretsUnread { reason, .. } => f.write_str(reason),
            Self::NotLetIn { reason, .. } => write!(f, "control nodes do not let this worker in: {reason}"),
            Self::SecretChanges { .. } => f.write_str(
                "this node lets in 2 secrets: once all nodes have the new one, take the older one away by `phalanx secret retire`",
            ),
        }
    }
}

/// Where a node puts its notices. Cheap to clone.
#[derive(Clone)]
pub(crate) struct NoticeBoard(Arc<watch::Sender<Arc<[Notice]>>>);

impl Default for NoticeBoard {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(Arc::default())))
    }
}

impl NoticeBoard {
    pub(crate) fn read(&self) -> watch::Receiver<Arc<[Notice]>> {
        self.0.subscribe()
    }

    /// Puts a notice up, in the place of those of the same kind.
    pub(crate) fn put_up(&self, notice: Notice) {
        self.0.send_modify(|notices| {
            let kind = std::mem::discriminant(&notice);
            let others = notices.iter().filter(|other| std::mem::discriminant(*other) != kind).cloned();
            *notices = others.chain([notice]).collect();
        });
    }

    /// Puts these up in the place of those that are old.
    pub(crate) fn replace(&self, is_old: impl Fn(&Notice) -> bool, by: impl Iterator<Item = Notice>) {
        self.0.send_modify(|notices| {
            let others = notices.iter().filter(|notice| !is_old(notice)).cloned();
            *notices = others.chain(by).collect();
        });
    }

    /// Takes down those that are over. Says whether there were any.
    pub(crate) fn take_down(&self, is_over: impl Fn(&Notice) -> bool) -> bool {
        self.0.send_if_modified(|notices| {
            let left: Arc<[Notice]> = notices.iter().filter(|notice| !is_over(notice)).cloned().collect();
            let has_changed = left.len() != notices.len();
            *notices = left;
            has_changed
        })
    }
}
