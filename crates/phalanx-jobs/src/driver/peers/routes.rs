//! The table of links to other control nodes. A direct link always takes precedence over a relayed one.

use std::sync::Arc;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Lane, NodeId};

use super::input::Review;
use super::{Peers, relay};
use crate::carrier::{Carrier, Stream};
use crate::session::LinkNumber;

#[derive(Default)]
pub(super) struct Routes {
    pub(super) direct: SortedMap<NodeId, LinkNumber>,
    /// Relayed links that this node has opened, and sends requests on.
    pub(super) outgoing: SortedMap<NodeId, LinkNumber>,
    /// The relayed links that other nodes have opened. This node uses them to respond to those nodes'
    /// requests.
    pub(super) incoming: SortedMap<NodeId, LinkNumber>,
}

impl Routes {
    /// Returns the link for a request to `control`.
    pub(super) fn for_request(&self, control: &NodeId) -> Option<LinkNumber> {
        self.direct.get(control).or_else(|| self.outgoing.get(control)).copied()
    }

    /// Returns the link on which to respond to `control`, which is the link on which that node sends its
    /// requests.
    pub(super) fn for_response(&self, control: &NodeId) -> Option<LinkNumber> {
        self.direct.get(control).or_else(|| self.incoming.get(control)).copied()
    }

    /// Iterates over the outgoing relayed links that are no longer needed, because this node has a direct
    /// link to the same peer again.
    pub(super) fn superseded(&self) -> impl Iterator<Item = LinkNumber> {
        self.outgoing.iter().filter(|(control, _)| self.direct.contains_key(*control)).map(|(_, link)| *link)
    }

    pub(super) fn remove(&mut self, link: LinkNumber) {
        for links in [&mut self.direct, &mut self.outgoing, &mut self.incoming] {
            links.retain(|_, known| *known != link);
        }
    }
}

impl Peers {
    pub(super) fn add_outgoing_relay(&mut self, carrier: Arc<dyn Carrier>, stream: Stream) {
        let link = carrier.id();
        self.routes.outgoing.insert(carrier.peer().node.clone(), link);
        self.outbound.add_link(carrier);
        self.outbound.insert(link, Lane::Request, relay::lost_at_end(stream));
    }

    pub(super) fn add_incoming_relay(&mut self, carrier: Arc<dyn Carrier>, stream: Stream) {
        let link = carrier.id();
        if let Some(former) = self.routes.incoming.insert(carrier.peer().node.clone(), link) {
            self.forget_link(former);
        }
        self.outbound.add_link(carrier.clone());
        self.inbound.add_link(carrier);
        self.inbound.insert(link, Lane::Request, relay::lost_at_end(stream));
    }

    /// Closes each idle relayed link whose peer now has a direct link. Also finds the peers in `live` that
    /// this node has no route to.
    pub(super) fn review_routes(&mut self, mut live: Vec<NodeId>) -> Review {
        let idle: Vec<_> = self.routes.superseded().filter(|link| !self.pending.waits_on(*link)).collect();
        for link in idle {
            self.close_link(link, "the direct link is back");
        }
        live.retain(|control| self.routes.for_request(control).is_none());
        let direct = self.routes.direct.values().filter_map(|link| self.carrier(*link));
        Review { unreached: live, direct: direct.collect() }
    }
}
