//! Decides what happens to the writes of a detached replica before a snapshot of another group replaces it.

use super::group::Group;
use super::history::History;

/// The work that precedes joining a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handover {
    /// The group already has every write.
    Nothing,
    /// Import the objects that have changed after this revision. A fork is also reported.
    Import { shared_revision: u64, is_fork: bool },
    /// Save the replica as a snapshot file, and report that.
    Discard,
}

impl Handover {
    /// Compares a detached replica at `revision` with the leader of the group that it joins.
    pub(crate) fn plan(
        (own, ours): (&Group, &History),
        revision: u64,
        (winner, theirs): (&Group, &History),
    ) -> Self {
        let (by_ancestors, by_epochs) = (own.shared_revision(winner), ours.shared_revision(theirs));
        let shared_revision = by_ancestors.min(by_epochs.unwrap_or(u64::MAX));
        if own.imports_into(winner) {
            // Even if no object has changed, the winner must continue above the fencing tokens that were issued here.
            let is_fork = ours.has_seceded || shared_revision < by_ancestors;
            return if is_fork || revision > shared_revision {
                Self::Import { shared_revision, is_fork }
            } else {
                Self::Nothing
            };
        }
        // Unlike the ancestors, the epochs include the entries that were applied while detaching.
        let kept = match by_epochs {
            Some(revision) if !ours.has_seceded => revision,
            None if own.id == winner.id => u64::MAX,
            _ => shared_revision,
        };
        if revision > kept { Self::Discard } else { Self::Nothing }
    }
}
