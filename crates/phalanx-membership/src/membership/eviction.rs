//! Marks other nodes as gone or removed in the roster, after a timeout or at an operator's request.

use std::time::Instant;

use phalanx_base::NodeId;

use super::{Membership, Phase};
use crate::record::Standing;

/// The error returned when a control node cannot be removed. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoveError {
    /// The node is not in the roster.
    #[error("unknown control node {node}; check its name")]
    Unknown {
        /// The name that is not in the roster.
        node: NodeId,
    },
    /// The node to remove is the local node.
    #[error("a node cannot remove itself; make it leave instead")]
    Own,
    /// This node has no majority, so its view of the cluster may be wrong.
    #[error("this node cannot reach a majority of the control nodes; try one that can")]
    Minority,
    /// This node is leaving or has left the cluster.
    #[error("this node is leaving the cluster; try another one")]
    Leaving,
}

impl Membership {
    /// Removes another node permanently. It no longer counts towards majorities, and
    /// [leaves](crate::MemberEvent::Expelled) if it is running. Its current boot cannot rejoin, but a
    /// restarted one can. Removing it again has no effect.
    ///
    /// # Errors
    /// Returns [`RemoveError`], and changes nothing, if the node is unknown or local, or if this node is
    /// leaving or has no majority.
    pub fn remove(&mut self, now: Instant, node: &NodeId) -> Result<(), RemoveError> {
        if self.phase != Phase::Present {
            return Err(RemoveError::Leaving);
        }
        if *node == self.boot.node {
            return Err(RemoveError::Own);
        }
        if self.roster.record(node).is_none() {
            return Err(RemoveError::Unknown { node: node.clone() });
        }
        if !self.has_majority() {
            return Err(RemoveError::Minority);
        }
        if let Some(record) = self.roster.write_tombstone(node, Standing::Removed).cloned() {
            self.roster_changed = true;
            // This includes the removed node, while it still has a link.
            self.send_to_peers(record.clone());
            self.spread(now, record.clone());
            self.detector.handle_left(now, node, record.generation());
            self.after_input(now);
        }
        Ok(())
    }

    /// Marks nodes as gone after `gone_after`, and as tombstones after `autoclean_after`, if this node has a
    /// majority. All nodes write identical records, so the roster changes only once.
    pub(super) fn evict_missing(&mut self, now: Instant) {
        let (gone_after, autoclean_after) = (self.config.gone_after, self.config.autoclean_after);
        let mut written = Vec::new();
        let overdue = self.observations.overdue(now, gone_after.min(autoclean_after));
        if !overdue.is_empty() && self.has_majority() {
            let cleaned = self.observations.overdue(now, autoclean_after);
            written.extend(overdue.iter().filter_map(|node| self.roster.evict(node).cloned()));
            let tombstones = cleaned
                .iter()
                .filter_map(|node| self.roster.write_tombstone(node, Standing::Cleaned).cloned());
            written.extend(tombstones);
        }
        if !written.is_empty() {
            written.into_iter().for_each(|record| self.spread(now, record));
            self.roster_changed = true;
            self.observations.refresh_missing(now, &self.roster);
            self.revision += 1;
        }
        self.evict_at = self.observations.next_overdue(now, [gone_after, autoclean_after]);
    }
}
