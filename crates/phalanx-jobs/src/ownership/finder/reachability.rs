//! Tracks whether a worker can reach the owner that it was redirected to, so that an unreachable owner can be
//! reported to the linked control node.

use phalanx_base::NodeId;

/// The number of failed dials after which the owner counts as unreachable. A single dial may fail by chance
/// or because the owner is still starting.
const OWNER_DIALS_FAILED: u32 = 2;

/// The results of dialling the owner named in the latest redirect.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// The owner named in the latest redirect, and the number of failed dials to it.
    redirected_to: Option<(NodeId, u32)>,
    /// The control node that the worker most recently failed to dial, not counting the one that it was
    /// redirected to.
    last_failed: Option<NodeId>,
    /// The worker's owner, if the worker cannot reach it and has not yet reported that to a control node.
    unreachable: Option<NodeId>,
}

impl Reachability {
    /// Handles a redirect that sends the worker to `owner`, a control node to which the worker has no link.
    pub(super) fn handle_redirect(&mut self, owner: &NodeId) {
        if self.redirected_to.as_ref().is_none_or(|(named, _)| named != owner) {
            // A dial may have failed before the redirect, for example if the previous owner has died.
            let failed = u32::from(self.last_failed.as_ref() == Some(owner));
            self.redirected_to = Some((owner.clone(), failed));
        }
        self.update_unreachable();
    }

    /// Clears the recorded failures of `node`, which is now linked.
    pub(super) fn handle_linked(&mut self, node: &NodeId) {
        self.redirected_to.take_if(|(named, _)| named == node);
        self.last_failed.take_if(|unreached| unreached == node);
    }

    /// Records a failed dial to a control node.
    pub(super) fn handle_dial_failed(&mut self, node: Option<&NodeId>) {
        match &mut self.redirected_to {
            Some((named, failed)) if node == Some(named) => {
                *failed = failed.saturating_add(1);
                self.update_unreachable();
            }
            _ => self.last_failed = node.cloned().or(self.last_failed.take()),
        }
    }

    fn update_unreachable(&mut self) {
        let failed = self.redirected_to.as_ref().filter(|(_, failed)| *failed >= OWNER_DIALS_FAILED);
        self.unreachable = failed.map(|(named, _)| named.clone());
    }

    /// Returns the worker's owner if the worker cannot reach it and has not reported that yet.
    pub(super) fn poll_unreachable(&mut self) -> Option<NodeId> {
        self.unreachable.take()
    }
}
