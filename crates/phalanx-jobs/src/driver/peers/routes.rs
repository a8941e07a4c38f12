//! The table of links to other control nodes. A direct link always takes precedence over a relayed one.

use std::collections::BTreeMap;

use phalanx_base::NodeId;

use crate::session::LinkNumber;

#[derive(Default)]
pub(super) struct Routes {
    pub(super) direct: BTreeMap<NodeId, LinkNumber>,
    /// Relayed links that this node has opened, and sends requests on.
    pub(super) outgoing: BTreeMap<NodeId, LinkNumber>,
    /// Relayed links that other nodes have opened, and this node answers on.
    pub(super) incoming: BTreeMap<NodeId, LinkNumber>,
}

impl Routes {
    /// The link for a request to `control`.
    pub(super) fn for_request(&self, control: &NodeId) -> Option<LinkNumber> {
        self.direct.get(control).or_else(|| self.outgoing.get(control)).copied()
    }

    /// The link on which `control` sends its requests.
    pub(super) fn for_answer(&self, control: &NodeId) -> Option<LinkNumber> {
        self.direct.get(control).or_else(|| self.incoming.get(control)).copied()
    }

    /// The outgoing relayed links whose peers have a direct link again.
    pub(super) fn superseded(&self) -> impl Iterator<Item = LinkNumber> {
        self.outgoing.iter().filter(|(control, _)| self.direct.contains_key(*control)).map(|(_, link)| *link)
    }

    pub(super) fn remove(&mut self, link: LinkNumber) {
        for links in [&mut self.direct, &mut self.outgoing, &mut self.incoming] {
            links.retain(|_, of| *of != link);
        }
    }
}
