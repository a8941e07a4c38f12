//! The tickets, routes and messages of direct transfers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use phalanx_base::{Generation, NodeId};
use phalanx_jobs::items::{BatchId, ChunkHash};
use phalanx_node::internal::{Ticket, builtin_class};
use serde::{Deserialize, Serialize};

use crate::store::streams::Pass;
use crate::store::transfer::encode;

/// How long a ticket is valid. A worker closes a connection when its ticket expires.
pub(super) const TICKET_LIFETIME: Duration = Duration::from_secs(300);

/// How long a route, and then a connection, takes new requests. The rest of the lifetime lets them finish.
pub(super) const ROUTE_LIFETIME: Duration = Duration::from_secs(120);
pub(super) const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);

/// The interval at which a failing route is replaced, and an unreachable worker is dialled again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(10);

builtin_class! {
    /// The class through which control nodes send [`Call`]s to a worker.
    pub(super) PeersClass = "phalanx.batch-peers"
}

#[derive(Serialize, Deserialize)]
pub(super) enum Call {
    /// Returns an `Option<Listing>`, which is `None` if the worker accepts no peers.
    Describe,
    /// Replaces one of the worker's routes.
    Route(Purpose, Route),
    /// Lets the worker transfer the chunks of a batch through its owner. Version 0.1.14 refuses this.
    Pass(BatchId, Pass),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Purpose {
    /// The transfers of this batch's items.
    Items(BatchId),
    /// A storage worker's forwarding of this holder's chunks.
    Replication(BatchId),
}

/// The listener of one run of a worker.
pub(super) type Host = (SocketAddr, Generation);

/// The means to issue tickets for a worker. Only control nodes get it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Listing {
    pub(super) host: Host,
    pub(super) secret: [u8; 32],
    /// Tickets expire by the worker's uptime, so no clocks have to agree.
    pub(super) uptime: Duration,
}

impl Listing {
    pub(super) fn issue(&self, peer: &Peer, access: Access) -> Target {
        let claims =
            Claims { peer: peer.clone(), access, expires: self.uptime.saturating_add(TICKET_LIFETIME) };
        Target { host: self.host, access, ticket: Ticket::new(&self.secret, encode(&claims).into()) }
    }
}

/// The recipient of a ticket.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Peer {
    Worker(NodeId),
    Operator(String),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Access {
    /// Reading the stored chunks of a holder.
    Read(BatchId),
    /// Adding chunks to a holder that belongs to this Raft group.
    Write(BatchId, Option<u64>),
    /// Reading a batch's uploads while the worker downloads them.
    Uploads(BatchId),
    /// Sending the input that an attempt of a batch has requested with this token.
    Input(BatchId, u128),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Claims {
    pub(super) peer: Peer,
    pub(super) access: Access,
    pub(super) expires: Duration,
}

/// A ticket, and where to present it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Target {
    pub(super) host: Host,
    pub(super) access: Access,
    pub(super) ticket: Ticket,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Route {
    /// The tickets for each storage worker.
    pub(super) storage: BTreeMap<NodeId, Vec<Target>>,
    /// The worker from which this one gets the batch's uploads.
    pub(super) upstream: Option<Target>,
    /// Whether another worker may ask this one for them.
    pub(super) passes_on: bool,
}

/// A peer's request. It names no holder, because the connection's ticket does. An empty response is a failure.
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Returns the chunk's bytes.
    Get(ChunkHash),
    /// Stores the chunk that follows the request, and forwards it to these workers. Returns those that have synced it.
    Put(Vec<NodeId>),
}
