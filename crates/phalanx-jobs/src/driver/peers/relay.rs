//! Relays streams through a third control node while two control nodes have no link to each other.
//!
//! The opener sends [`RelayHeader::To`] to the relay. The relay opens a stream to the target, sends [`RelayHeader::From`], and then
//! copies frames both ways without decoding them. The target answers with its own `From`, and the stream continues like a direct one.
//!
//! A relay uses only direct links, and a target accepts no second header. A path therefore has one relay and cannot loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all};
use phalanx_base::{Boot, Lane, NodeId, Role};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use super::Input;
use super::input::Review;
use crate::carrier::{Carrier, CarrierLost, FrameSink, FrameSource, Stream};
use crate::driver::BURST_MAX;
use crate::ownership::Owners;
use crate::session::LinkNumber;
use crate::wire::{Frame, Opening, RELAYS_SINCE, RelayHeader};

/// How often a control node looks for live peers that it has no route to.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// How long the target may take to respond through one relay.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How many control nodes are tried as relays in one search for a route to an unreachable node. In a large
/// cluster, the limit bounds the work spent on a dead node until it is declared down. The next search
/// continues with other relays.
const TRIES_MAX: usize = 3;

/// An allocator of relayed link numbers. It counts down from the top of the range, which the numbers of
/// direct links never reach.
#[derive(Clone, Default)]
pub(in crate::driver) struct LinkNumbers(Arc<AtomicU64>);

impl LinkNumbers {
    pub(in crate::driver) fn next(&self) -> LinkNumber {
        LinkNumber(u64::MAX - self.0.fetch_add(1, Ordering::Relaxed))
    }
}

/// A link to a control node through a relay.
pub(in crate::driver) struct RelayedLink {
    id: LinkNumber,
    /// The direct link to the control node that acts as the relay.
    via: Arc<dyn Carrier>,
    peer: Boot,
    wire: u16,
}

impl RelayedLink {
    /// Creates a link to `peer` through `via`. `wire` is the version of the link between `peer` and the
    /// relay.
    pub(in crate::driver) fn new(id: LinkNumber, via: Arc<dyn Carrier>, peer: Boot, wire: u16) -> Self {
        Self { id, wire: wire.min(via.wire()), via, peer }
    }
}

impl Carrier for RelayedLink {
    fn id(&self) -> LinkNumber {
        self.id
    }

    fn peer(&self) -> &Boot {
        &self.peer
    }

    fn role(&self) -> Role {
        Role::Control
    }

    fn wire(&self) -> u16 {
        self.wire
    }

    fn is_trusted(&self) -> bool {
        self.via.is_trusted()
    }

    fn open(&self, lane: Lane) -> BoxFuture<'static, Result<Stream, CarrierLost>> {
        let via = self.via.clone();
        let target = self.peer.node.clone();
        Box::pin(async move { open(via.as_ref(), &target, lane).await.map(|(stream, ..)| stream) })
    }

    /// Leaves the link to the relay open. A relayed link ends when its streams are dropped.
    fn close(&self, why: &str) {
        tracing::debug!(peer = %self.peer, why, "closing a relayed link");
    }
}

/// Opens a stream to `target` through a relaying control node, and waits for the target's identity and wire
/// version. No call is sent before the target has answered. If the target is dead, calls therefore fail as
/// not executed rather than with an unknown outcome.
async fn open(via: &dyn Carrier, target: &NodeId, lane: Lane) -> Result<(Stream, Boot, u16), CarrierLost> {
    let mut stream = via.open(lane).await?;
    stream.sink.send(&[RelayHeader::To(target.clone()).to_frame()]).await?;
    match stream.source.next().await?.as_ref().and_then(RelayHeader::from_frame) {
        Some(RelayHeader::From { boot, wire }) if boot.node == *target => Ok((stream, boot, wire)),
        _ => Err(CarrierLost),
    }
}

/// Maintains a relayed link to each live control node that this node has no direct link to. Runs until the
/// service stops.
pub(in crate::driver) async fn maintain(
    mut owners: watch::Receiver<Arc<dyn Owners>>,
    peers: mpsc::WeakSender<Input>,
    numbers: LinkNumbers,
) {
    for search in 0_usize.. {
        tokio::select! {
            biased;
            () = async { while owners.changed().await.is_ok() {} } => return,
            () = sleep(SEARCH_INTERVAL) => {}
        }
        let view = owners.borrow().clone();
        let mut live = view.controls();
        live.retain(|control| !view.is_me(control) && !view.is_down(control));
        let (reply, response) = oneshot::channel();
        send_input(&peers, Input::ReviewRoutes { live, reply }).await;
        let Ok(Review { unreached, direct: mut relays }) = response.await else { return };
        relays.retain(|relay| relay.wire() >= RELAYS_SINCE);
        let first = search.wrapping_mul(TRIES_MAX).checked_rem(relays.len()).unwrap_or(0);
        relays.rotate_left(first);
        relays.truncate(TRIES_MAX);
        join_all(unreached.iter().map(|target| connect(target, &relays, &peers, &numbers))).await;
    }
}

/// Opens a relayed link to `target` through the first of `relays` that can reach it.
async fn connect(
    target: &NodeId,
    relays: &[Arc<dyn Carrier>],
    peers: &mpsc::WeakSender<Input>,
    numbers: &LinkNumbers,
) {
    for via in relays {
        let opened = timeout(RESPONSE_TIMEOUT, open(via.as_ref(), target, Lane::Request)).await;
        let Ok(Ok((mut stream, peer, wire))) = opened else { continue };
        if stream.sink.send(&[Opening::Peer.to_frame()]).await.is_ok() {
            tracing::info!(%peer, relay = %via.peer(), "no direct link to a control node: relaying calls");
            let link = RelayedLink::new(numbers.next(), via.clone(), peer, wire);
            return send_input(peers, Input::RelayOpened(Arc::new(link), stream)).await;
        }
    }
}

async fn send_input(peers: &mpsc::WeakSender<Input>, input: Input) {
    if let Some(peers) = peers.upgrade() {
        // A stopped service needs no routes.
        let _ = peers.send(input).await;
    }
}

/// Connects a stream from `opener` to `target`, until both directions have ended.
pub(in crate::driver) async fn forward(
    from: Stream,
    lane: Lane,
    opener: Arc<dyn Carrier>,
    target: Arc<dyn Carrier>,
) -> Result<(), CarrierLost> {
    let mut to = target.open(lane).await?;
    let header = RelayHeader::From { boot: opener.peer().clone(), wire: opener.wire() };
    to.sink.send(&[header.to_frame()]).await?;
    join(copy(from.source, to.sink), copy(to.source, from.sink)).await;
    Ok(())
}

/// Copies frames in one direction. Reads no faster than it writes, so the two streams' flow-control windows
/// bound the memory use.
async fn copy(mut source: Box<dyn FrameSource>, mut sink: Box<dyn FrameSink>) {
    while let Ok(Some(first)) = source.next().await {
        let ready = std::iter::from_fn(|| source.ready());
        let frames: Vec<Frame> = std::iter::once(first).chain(ready).take(BURST_MAX).collect();
        if sink.send(&frames).await.is_err() {
            return;
        }
    }
    sink.finish();
}

/// Wraps a relayed stream so that its end is reported as a lost link. When the relaying node loses its link
/// to the other side, this node sees nothing but the end of the stream.
pub(super) fn lost_at_end(stream: Stream) -> Stream {
    Stream { sink: stream.sink, source: Box::new(LostAtEnd(stream.source)) }
}

struct LostAtEnd(Box<dyn FrameSource>);

impl FrameSource for LostAtEnd {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
        Box::pin(async { self.0.next().await?.ok_or(CarrierLost).map(Some) })
    }

    fn ready(&mut self) -> Option<Frame> {
        self.0.ready()
    }
}
