//! Detects that two replicas of one group have committed different entries, and decides which side gives way.
//!
//! Each side of a fork has a *branch ID*, which both sides can compute. An operator's decision names that ID as it
//! would name a rival group. A node that gives way *secedes*: its replica becomes a detached one of a group with the
//! branch ID, and then joins the other side like that of any beaten group.

use super::announcement::{Announcement, Standing};
use super::group::{Group, GroupId};
use super::history::{current, differences, epoch_at, hash};

/// A fork between this node and another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fork {
    pub(crate) own: GroupId,
    pub(crate) other: GroupId,
    /// The last revision that both sides are known to share.
    shared_revision: u64,
}

impl Fork {
    /// Compares the committed parts of two logs.
    pub(crate) fn between(own: &Announcement, other: &Announcement) -> Option<Self> {
        let end = own.extra.applied?.min(other.extra.applied?);
        if own.group_id() != other.group_id() {
            return None;
        }
        let (ours, theirs) = (&own.extra.history, &other.extra.history);
        let [one, two] = [ours, theirs].map(|history| current(&history.epochs));
        let first = differences(one, two, end).min_by_key(|(index, ..)| *index);
        if let (Some(own), Some(other)) = (ours.compared, theirs.compared)
            && (own.0 == other.0 && own.1 != other.1)
            && first.is_none_or(|(index, ..)| own.0 < index)
        {
            return Some(Self { own: hash(&own), other: hash(&other), shared_revision: 0 });
        }
        // Epochs that began separately, or on only one side, do not show where the logs diverge.
        let has_missed_epochs = |node: &Announcement, epochs: &[_]| {
            let leads_alone = node.extra.is_sole_voter && !epochs.is_empty();
            !node.extra.history.has_epochs() && (leads_alone || epoch_at(epochs, end).is_some())
        };
        if has_missed_epochs(own, two)
            || has_missed_epochs(other, one)
            || (ours.has_epochs() && theirs.has_epochs() && ours.origin != theirs.origin)
        {
            let [own, other] = [ours, theirs].map(|history| hash(&(own.group_id(), history.origin)));
            return Some(Self { own, other, shared_revision: 0 });
        }
        let ((index, own, other), shared_revision) = (first?, ours.shared_revision(theirs)?);
        Some(Self { own: hash(&(own.id, index)), other: hash(&(other.id, index)), shared_revision })
    }

    /// Returns the two sides as groups. A side with a sole voter counts as a single-voter group.
    fn sides(&self, own: &Announcement, other: &Announcement) -> Option<[Group; 2]> {
        let side = |node: &Announcement, id| {
            let group = node.group.clone()?;
            let is_alone = node.extra.is_sole_voter || node.extra.history.voters() == 1;
            Some(Group { id, is_quorum: group.is_quorum && !is_alone, ..group })
        };
        Some([side(own, self.own)?, side(other, self.other)?])
    }

    /// Returns whether only an operator can resolve the fork.
    pub(crate) fn needs_operator(&self, own: &Announcement, other: &Announcement) -> bool {
        self.sides(own, other).is_some_and(|[own, other]| own.is_rival_of(&other))
    }

    /// Returns the group to which this node's replica moves, if it must give way now.
    pub(crate) fn secession(&self, own: &Announcement, other: &Announcement) -> Option<Group> {
        let ([ours, theirs], mut group) = (self.sides(own, other)?, own.group.clone()?);
        let is_decided = theirs.supersedes(&ours) || ours.supersedes(&theirs);
        let gives_way = match is_decided || ours.is_quorum || theirs.is_quorum || ours.is_rival_of(&theirs) {
            true => theirs.beats(&ours),
            false => {
                let is_leaderless = matches!(own.standing, Standing::Leaderless { .. });
                other.standing == Standing::Leading && (is_leaderless || theirs.beats(&ours))
            }
        };
        group.detach(self.shared_revision);
        // A younger single-voter group loses without an operator's decision.
        let (is_quorum, formed_ms) = (group.is_quorum && is_decided, group.formed_ms + 1);
        gives_way.then_some(Group { id: self.own, is_quorum, formed_ms, ..group })
    }
}
