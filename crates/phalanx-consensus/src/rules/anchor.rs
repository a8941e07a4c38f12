//! Decides whether a worker or a login may follow this node, given the history that it has seen before.

pub use phalanx_base::anchor::{Anchor, Verdict};

use super::history::History;

/// A control node's knowledge of its group's history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    pub(crate) own: History,
    /// The history of the leader, or of this node if it needs no other vote to lead.
    pub(crate) leader: Option<History>,
}

impl History {
    fn continues(&self, anchor: Anchor) -> bool {
        let (number, id) = anchor.epoch;
        let has_epoch = number < self.forgotten || self.epochs.iter().any(|epoch| epoch.id == id);
        (self.origin == anchor.origin && has_epoch) || self.decided_ms > anchor.decided_ms
    }
}

impl Lineage {
    /// Judges the anchor of a worker or a login. Only a strict group hands out anchors.
    #[must_use]
    pub fn judge(&self, remembered: Option<Anchor>) -> Verdict {
        let own = &self.own;
        if let Some(anchor) = remembered.filter(|anchor| !own.continues(*anchor)) {
            let may_lag = self.leader.as_ref().map_or(own.origin == anchor.origin, |it| it.continues(anchor));
            return if may_lag { Verdict::Undecided } else { Verdict::Refuse };
        }
        let shared = own.epochs.iter().rposition(|epoch| epoch.voters > 1);
        let epoch = shared.map_or((0, own.origin), |at| (own.forgotten + at as u64, own.epochs[at].id));
        // A new epoch may belong to the side that an operator has decided against. The holder then forgets that
        // decision, so that it accepts the chosen side again.
        let unchanged = remembered.filter(|anchor| anchor.epoch == epoch);
        let decided_ms = own.decided_ms.max(unchanged.map_or(0, |anchor| anchor.decided_ms));
        // A replica that lags may not know yet that its group is strict.
        let is_anchored = own.is_strict || remembered.is_some_and(|anchor| anchor.decided_ms >= decided_ms);
        Verdict::Follow(is_anchored.then_some(Anchor { origin: own.origin, epoch, decided_ms }))
    }
}
