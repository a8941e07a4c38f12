//! Dispatch of streams opened by a peer. The first frame states a stream's purpose, which must be allowed for
//! the peer's role and the lane.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Boot, Lane, NodeId, Role, Spawn};
use tokio::sync::oneshot;

use super::control::ControlService;
use super::peers::Input;
use super::peers::relay::{self, RelayedLink};
use super::splice::{Direction, Route};
use super::worker::{WorkerService, WorkerTransfer};
use crate::carrier::{Carrier, Stream};
use crate::wire::{Frame, Opening, RELAYS_SINCE, RelayHeader};

/// How long a new stream may take to send its opening frame.
const OPENING_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of accepting a stream from a peer.
pub enum Accepted {
    /// The stream was passed to the worker or control service.
    Taken,
    /// The stream carries membership gossip, which the caller must handle.
    Gossip(GossipStream),
    /// The stream carries broadcast messages from a control node, which the caller must handle.
    News(NewsStream),
    /// The stream carries control node metadata, which the caller must handle.
    Metadata(MetadataStream),
    /// The peer may not open such a stream, or sent no valid opening frame. The caller should close the link.
    Refused,
}

phalanx_base::opaque_debug!(Accepted);

/// A stream of membership gossip messages.
pub struct GossipStream(pub Stream);

phalanx_base::opaque_debug!(GossipStream);

/// A stream of the news that a control node broadcasts.
pub struct NewsStream(pub Stream);

phalanx_base::opaque_debug!(NewsStream);

/// A stream that replicates metadata between control nodes.
pub struct MetadataStream(pub Stream);

phalanx_base::opaque_debug!(MetadataStream);

/// Reads the opening frame of a stream from the peer and passes the stream to the responsible service.
pub async fn accept(
    carrier: &Arc<dyn Carrier>,
    lane: Lane,
    mut stream: Stream,
    worker: &WorkerService,
    control: Option<&ControlService>,
    spawn: &dyn Spawn,
) -> Accepted {
    // Only control nodes open streams. A worker replies on the streams opened to it.
    if carrier.role() != Role::Control {
        return Accepted::Refused;
    }

    let Some(first) = next_frame(&mut stream).await else { return Accepted::Refused };
    if let (Some(header), Lane::Request | Lane::Bulk, Some(control)) =
        (RelayHeader::from_frame(&first), lane, control)
    {
        // A relayed stream that fails is dropped. The peer is not at fault, so its link stays open.
        match header {
            _ if !carrier.is_trusted() => {}
            RelayHeader::To(target) => relay_to(target, carrier, lane, stream, control, spawn).await,
            RelayHeader::From { boot, wire } => {
                accept_relayed((boot, wire), carrier, lane, stream, control, spawn).await;
            }
        }
        return Accepted::Taken;
    }

    let link = carrier.id();
    match (Opening::from_frame(&first), lane, control) {
        (Ok(Opening::Session), Lane::Control | Lane::Request | Lane::Event, _) => {
            worker.session(link, lane, stream).await;
        }
        (Ok(Opening::Transfer { fence, generation, task, transfer }), Lane::Bulk, _) => {
            let fetch_note = None;
            worker
                .transfer(WorkerTransfer { link, fence, generation, task, transfer, fetch_note, stream })
                .await;
        }
        (Ok(Opening::Fetch { fence, generation, task, transfer, note }), Lane::Bulk, _) => {
            let fetch_note = Some(note);
            worker
                .transfer(WorkerTransfer { link, fence, generation, task, transfer, fetch_note, stream })
                .await;
        }
        (Ok(Opening::Peer), Lane::Request, Some(control)) => control.peer_stream(link, stream).await,
        (
            Ok(opening @ (Opening::PeerTransfer { .. } | Opening::PeerFetch { .. })),
            Lane::Bulk,
            Some(control),
        ) => {
            if carrier.is_trusted() {
                accept_transfer(opening, stream, control, spawn);
            }
        }
        (Ok(Opening::News), Lane::Event, _) => return Accepted::News(NewsStream(stream)),
        (Ok(Opening::Metadata), Lane::Event, Some(_)) => return Accepted::Metadata(MetadataStream(stream)),
        (Ok(Opening::Gossip), Lane::Control, Some(_)) => return Accepted::Gossip(GossipStream(stream)),
        _ => return Accepted::Refused,
    }
    Accepted::Taken
}

async fn next_frame(stream: &mut Stream) -> Option<Frame> {
    tokio::time::timeout(OPENING_TIMEOUT, stream.source.next()).await.ok()?.ok()?
}

/// Relays another control node's transfer to or from a worker that this node hosts. Drops a stream with any
/// other opening.
fn accept_transfer(opening: Opening, stream: Stream, control: &ControlService, spawn: &dyn Spawn) {
    let route = match opening {
        Opening::PeerTransfer { worker, generation, task, transfer } => {
            Route { worker, generation, task, transfer, direction: Direction::Into }
        }
        Opening::PeerFetch { worker, generation, task, transfer, note } => {
            Route { worker, generation, task, transfer, direction: Direction::From(note) }
        }
        _ => return,
    };
    let control = control.clone();
    spawn.spawn_bulk(Box::pin(async move { control.relay(stream, route).await }));
}

/// Relays a stream to `target`, if this node has a direct link to it that supports relays.
async fn relay_to(
    target: NodeId,
    opener: &Arc<dyn Carrier>,
    lane: Lane,
    stream: Stream,
    control: &ControlService,
    spawn: &dyn Spawn,
) {
    let (reply, response) = oneshot::channel();
    // A service that has stopped drops the reply.
    let _ = control.0.peers.send(Input::DirectCarrier(target, reply)).await;
    let Some(target) = response.await.ok().flatten().filter(|link| link.wire() >= RELAYS_SINCE) else {
        return;
    };
    let forwarding = relay::forward(stream, lane, opener.clone(), target);
    let active = if lane == Lane::Bulk { control.0.activity.begin() } else { None };
    let work = Box::pin(async move {
        // The opener sees a failure as the end of its stream.
        forwarding.await.unwrap_or_default();
        drop(active);
    });
    if lane == Lane::Bulk { spawn.spawn_bulk(work) } else { spawn.spawn(work) }
}

/// Accepts a relayed stream from another control node, which carries either calls or a transfer. `via` is the
/// link to the node that relays it.
async fn accept_relayed(
    (peer, wire): (Boot, u16),
    via: &Arc<dyn Carrier>,
    lane: Lane,
    mut stream: Stream,
    control: &ControlService,
    spawn: &dyn Spawn,
) {
    let response = RelayHeader::From { boot: control.0.boot.clone(), wire: via.wire() };
    if stream.sink.send(&[response.to_frame()]).await.is_err() {
        return;
    }
    let Some(frame) = next_frame(&mut stream).await else { return };
    match (Opening::from_frame(&frame), lane) {
        (Ok(Opening::Peer), Lane::Request) => {
            let link = RelayedLink::new(control.0.relayed_links.next(), via.clone(), peer, wire);
            let _ = control.0.peers.send(Input::RelayAccepted(Arc::new(link), stream)).await;
        }
        (Ok(opening), Lane::Bulk) => accept_transfer(opening, stream, control, spawn),
        _ => {}
    }
}
