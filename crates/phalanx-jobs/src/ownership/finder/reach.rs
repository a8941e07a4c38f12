//! Tracks whether a worker can reach the owner that it was redirected to, so that an unreachable owner can be
//! reported to the linked control node.

use phalanx_base::NodeId;

/// The number of failed dials after which the owner counts as unreachable. A single dial may fail by chance
/// or because the owner is still starting.
const OWNER_DIALS_FAILED: u32 = 2;

/// The results of dialling the owner named in the latest redirect.
#[derive(Debug, Default)]
pub(super) struct Reach {
    /// The owner named in the latest redirect, and the number of failed dials to it.
    named: Option<(NodeId, u32)>,
    /// The latest control node that could not be dialled, other than the redirect's target.
    unreached: Option<NodeId>,
    /// The unreachable owner, if it has not yet been reported to a control node.
    out_of_reach: Option<NodeId>,
}

impl Reach {
    /// Handles a redirect to an owner to which the worker has no link.
    pub(super) fn handle_named(&mut self, owner: &NodeId) {
        if self.named.as_ref().is_none_or(|(named, _)| named != owner) {
            // A dial may have failed before the redirect, for example if the previous owner has died.
            let failed = u32::from(self.unreached.as_ref() == Some(owner));
            self.named = Some((owner.clone(), failed));
        }
        self.note_out_of_reach();
    }

    /// Clears the recorded failures of `node`, which is now linked.
    pub(super) fn handle_linked(&mut self, node: &NodeId) {
        self.named.take_if(|(named, _)| named == node);
        self.unreached.take_if(|unreached| unreached == node);
    }

    /// Records a failed dial to a control node.
    pub(super) fn handle_unreached(&mut self, node: Option<&NodeId>) {
        match &mut self.named {
            Some((named, failed)) if node == Some(named) => {
                *failed = failed.saturating_add(1);
                self.note_out_of_reach();
            }
            _ => self.unreached = node.cloned().or(self.unreached.take()),
        }
    }

    fn note_out_of_reach(&mut self) {
        let failed = self.named.as_ref().filter(|(_, failed)| *failed >= OWNER_DIALS_FAILED);
        self.out_of_reach = failed.map(|(named, _)| named.clone());
    }

    /// Returns the unreachable owner if it has not been reported yet.
    pub(super) fn poll_out_of_reach(&mut self) -> Option<NodeId> {
        self.out_of_reach.take()
    }
}
