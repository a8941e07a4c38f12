//! The connection to the control node that hosts the worker. It is reopened when the host changes or the
//! stream is lost.

use std::time::Duration;

use futures_util::future::{BoxFuture, pending};
use phalanx_base::NodeId;
use phalanx_jobs::wire::TopicsPiece;
use phalanx_jobs::{CarrierLost, WorkerView};
use phalanx_node::internal::{SharedLinks, until};
use phalanx_transport::Link;
use tokio::sync::watch;
use tokio::time::Instant;

use super::WorkerContext;
use super::stream::{HostStream, StreamEvent};

/// The first wire version in which control nodes serve topics to workers.
const WIRE_MIN: u16 = 4;

/// The delay before retrying to open the stream.
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Host {
    links: SharedLinks,
    view: watch::Receiver<WorkerView>,
    state: State,
    /// Whether the control node that hosts the worker may have changed, so that the connection state must be
    /// checked again.
    has_changed: bool,
    retry_at: Option<Instant>,
}

enum State {
    None,
    Opening(BoxFuture<'static, Result<HostStream, CarrierLost>>),
    Open(HostStream),
    /// The worker has moved to another control node, but the stream to the previous control node is still in
    /// use.
    Former(HostStream),
    /// The control node that hosts this worker is too old to serve topics to workers, or has no services.
    Unsupported(Link),
}

/// An event on the connection to the worker's host.
pub(super) enum HostEvent {
    /// The stream is open, so clients can connect.
    Open,
    Chunk(TopicsPiece),
    /// A write has finished, so the stream can accept more data.
    Written,
    /// The stream is lost, and with it all client connections.
    Lost,
    /// Another control node now hosts the worker, so the worker's MQTT clients must disconnect from the
    /// former host.
    Moved,
    Unsupported,
}

impl Host {
    pub(super) fn new(context: &WorkerContext) -> Self {
        let (links, view) = (context.links.clone(), context.view.clone());
        Self { links, view, state: State::None, has_changed: true, retry_at: None }
    }

    pub(super) fn stream(&mut self) -> Option<&mut HostStream> {
        match &mut self.state {
            State::Open(stream) | State::Former(stream) => Some(stream),
            _ => None,
        }
    }

    /// Returns the host's name if it does not support topics on workers.
    pub(super) fn unsupported(&self) -> Option<&NodeId> {
        match &self.state {
            State::Unsupported(link) => Some(&link.peer().boot.node),
            _ => None,
        }
    }

    /// Removes and returns the current stream. A new stream is then opened to the control node that now hosts
    /// the worker.
    pub(super) fn leave(&mut self) -> Option<HostStream> {
        self.has_changed = true;
        match std::mem::replace(&mut self.state, State::None) {
            State::Open(stream) | State::Former(stream) => Some(stream),
            _ => None,
        }
    }

    /// Waits for the next event. Cancellation safe.
    pub(super) async fn next(&mut self) -> HostEvent {
        loop {
            if std::mem::take(&mut self.has_changed)
                && let Some(event) = self.reconcile()
            {
                return event;
            }
            tokio::select! {
                biased;
                changed = self.view.changed() => match changed {
                    Ok(()) => self.has_changed = true,
                    // The worker is stopping, which will cancel this task.
                    Err(_) => pending().await,
                },
                event = self.state.next() => {
                    if let State::None = self.state {
                        self.retry_at = Some(Instant::now() + RETRY_DELAY);
                    }
                    if let Some(event) = event {
                        return event;
                    }
                }
                () = until(self.retry_at) => (self.retry_at, self.has_changed) = (None, true),
            }
        }
    }

    /// Makes sure that the stream leads to the control node that currently hosts the worker, and starts to
    /// replace it otherwise. While no control node hosts the worker, the existing stream is kept.
    fn reconcile(&mut self) -> Option<HostEvent> {
        let owner = self.view.borrow_and_update().owner.clone()?;
        self.state = match std::mem::replace(&mut self.state, State::None) {
            State::Open(stream) if stream.host().node != owner => {
                self.state = State::Former(stream);
                return Some(HostEvent::Moved);
            }
            State::Unsupported(link) if link.peer().boot.node != owner || link.is_closed() => State::None,
            state => state,
        };
        if !matches!(self.state, State::None) || self.retry_at.is_some() {
            return None;
        }
        let link = self.links.lock().iter().find(|link| link.peer().boot.node == owner).cloned();
        let Some(link) = link else {
            self.retry_at = Some(Instant::now() + RETRY_DELAY);
            return None;
        };
        if link.wire() < WIRE_MIN || link.introduction().lacks_services {
            self.state = State::Unsupported(link);
            return Some(HostEvent::Unsupported);
        }
        self.state = State::Opening(Box::pin(HostStream::open(link)));
        None
    }
}

impl State {
    /// Waits for the stream's next event. Returns `None` if the stream failed to open. Cancellation safe.
    async fn next(&mut self) -> Option<HostEvent> {
        let (state, event) = match self {
            Self::None | Self::Unsupported(_) => return pending().await,
            Self::Opening(opening) => match opening.await {
                Ok(stream) => (Self::Open(stream), Some(HostEvent::Open)),
                Err(CarrierLost) => (Self::None, None),
            },
            Self::Open(stream) | Self::Former(stream) => match stream.next().await {
                StreamEvent::Chunk(chunk) => return Some(HostEvent::Chunk(chunk)),
                StreamEvent::Written => return Some(HostEvent::Written),
                StreamEvent::Lost => (Self::None, Some(HostEvent::Lost)),
            },
        };
        *self = state;
        event
    }
}
