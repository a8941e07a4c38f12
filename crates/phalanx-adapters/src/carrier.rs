//! Adapts a transport link to the job layer's `Carrier` interface, passing frames through unchanged.

use std::sync::{Arc, LazyLock};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use phalanx_base::anchor::STATE_MESSAGE_BYTES_MAX;
use phalanx_base::{Boot, Lane, Role};
use phalanx_jobs::wire::{FRAME_RULES, Frame};
use phalanx_jobs::{Carrier, CarrierLost, FrameSink, FrameSource, LinkNumber, Stream};
use phalanx_transport::{CloseReason, FrameCaps, FrameReceiver, FrameSender, Link};
use tokio::sync::watch;

/// The kind of the frames that carry requests about the cluster state, and their responses. It is not a kind of the
/// job protocol.
pub const STATE_FRAME: u8 = 120;

/// The kind of the frames that carry a follower's anchor, and a control node's reports.
pub const ANCHOR_FRAME: u8 = 121;

/// The size limit of such a frame, enough for sixteen addresses with the longest host names.
const ANCHOR_BYTES_MAX: u32 = 8 << 10;

/// The kind of the frame that names the service to which a stream leads, and the size limit of a name.
pub const SERVICE_FRAME: u8 = 122;
const SERVICE_BYTES_MAX: u32 = 64;

/// The size limit of each frame kind in the job protocol, in the transport's format.
static CAPS: LazyLock<FrameCaps> = LazyLock::new(|| {
    let own = FrameCaps::new()
        .with(STATE_FRAME, STATE_MESSAGE_BYTES_MAX as u32)
        .with(ANCHOR_FRAME, ANCHOR_BYTES_MAX)
        .with(SERVICE_FRAME, SERVICE_BYTES_MAX);
    FRAME_RULES.iter().fold(own, |caps, rule| {
        let bytes_max = u32::try_from(rule.bytes_max).expect("frame size limits are far below 4 GiB");
        caps.with(rule.kind as u8, bytes_max)
    })
});

/// The close code for a link that the job layer closes. The detail text gives the reason.
const CLOSED_BY_JOBS: u16 = 1;

/// Whether the follower on a link accepts the control node's history. By default, it always does.
#[derive(Debug, Clone, Default)]
pub struct Trust(Option<watch::Receiver<Option<bool>>>);

impl Trust {
    /// Returns a value that has no verdict yet, and the sender of its verdicts.
    pub fn pending() -> (watch::Sender<Option<bool>>, Self) {
        let (sender, receiver) = watch::channel(None);
        (sender, Self(Some(receiver)))
    }

    /// Waits for the first verdict. Returns `false` if the link ends without one.
    pub async fn decided(&self) -> bool {
        let Some(mut verdicts) = self.0.clone() else { return true };
        verdicts.wait_for(Option::is_some).await.is_ok()
    }

    /// Returns whether the latest verdict lets the follower use the control node.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.0.as_ref().is_none_or(|verdicts| *verdicts.borrow() == Some(true))
    }
}

struct LinkCarrier {
    trust: Trust,
    id: LinkNumber,
    link: Link,
}

/// Wraps a link for the `WorkerService` or the `ControlService` of `phalanx-jobs`.
#[must_use]
pub fn carrier(link: Link) -> Arc<dyn Carrier> {
    trusted_carrier(link, Trust::default())
}

/// Like [`carrier`], for a link whose peer may refuse this node's history.
pub fn trusted_carrier(link: Link, trust: Trust) -> Arc<dyn Carrier> {
    Arc::new(LinkCarrier { id: link_id(&link), link, trust })
}

/// Returns the number by which the job layer identifies a link.
pub fn link_id(link: &Link) -> LinkNumber {
    LinkNumber(link.id().as_u64())
}

/// Wraps the two halves of a transport stream for use by the job layer.
pub fn stream(sender: FrameSender, receiver: FrameReceiver) -> Stream {
    Stream { sink: Box::new(Sink(sender)), source: Box::new(Source(receiver)) }
}

/// Returns a stream whose next frame is `frame`, which was read from it.
pub fn unread(frame: Frame, Stream { sink, source }: Stream) -> Stream {
    Stream { sink, source: Box::new(Unread(Some(frame), source)) }
}

impl Carrier for LinkCarrier {
    fn id(&self) -> LinkNumber {
        self.id
    }

    fn peer(&self) -> &Boot {
        &self.link.peer().boot
    }

    fn role(&self) -> Role {
        self.link.peer().role
    }

    fn wire(&self) -> u16 {
        self.link.wire()
    }

    fn acknowledged(&self) -> Option<u64> {
        self.link.acknowledged()
    }

    fn is_trusted(&self) -> bool {
        self.trust.holds()
    }

    fn open(&self, lane: Lane) -> BoxFuture<'static, Result<Stream, CarrierLost>> {
        let link = self.link.clone();
        async move {
            let (sender, receiver) = link.open(lane).await.map_err(|_| CarrierLost)?;
            Ok(stream(sender, receiver))
        }
        .boxed()
    }

    fn prepare_bulk(&self) {
        self.link.prepare_bulk();
    }

    fn close(&self, why: &str) {
        self.link.close(CloseReason::Application { code: CLOSED_BY_JOBS, detail: why.to_owned() });
    }
}

struct Sink(FrameSender);

impl FrameSink for Sink {
    fn send<'a>(&'a mut self, frames: &'a [Frame]) -> BoxFuture<'a, Result<(), CarrierLost>> {
        async move {
            let frames = frames.iter().map(|frame| (frame.kind, &frame.body));
            self.0.send_each(frames).await.map_err(|_| CarrierLost)
        }
        .boxed()
    }

    fn finish(&mut self) {
        // This fails only if the stream has already ended.
        let _ = self.0.finish();
    }
}

struct Unread(Option<Frame>, Box<dyn FrameSource>);

impl FrameSource for Unread {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
        match self.0 {
            Some(_) => async { Ok(self.0.take()) }.boxed(),
            None => self.1.next(),
        }
    }

    fn ready(&mut self) -> Option<Frame> {
        self.0.take().or_else(|| self.1.ready())
    }
}

struct Source(FrameReceiver);

impl FrameSource for Source {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
        async move {
            let frame = self.0.next(&CAPS).await.map_err(|error| {
                tracing::debug!(%error, "a stream ended early");
                CarrierLost
            })?;
            Ok(frame.map(|frame| Frame { kind: frame.kind, body: frame.body }))
        }
        .boxed()
    }

    fn ready(&mut self) -> Option<Frame> {
        let frame = self.0.ready(&CAPS)?;
        Some(Frame { kind: frame.kind, body: frame.body })
    }
}
