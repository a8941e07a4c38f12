//! The connection to the control node that hosts the worker. It is reopened when the host changes or the
//! stream is lost.

use std::time::Duration;

use futures_util::future::{BoxFuture, pending};
use phalanx_base::NodeId;
use phalanx_jobs::wire::TopicsPiece;
use phalanx_jobs::{CarrierLost, WorkerView};
use phalanx_transport::Link;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Parts;
use super::line::{Heard, Line};
use crate::link::links::SharedLinks;
use crate::runtime::timer::until;

/// The first wire version in which control nodes serve topics to workers.
const WIRE_MIN: u16 = 4;

/// The delay before retrying to open the stream.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

pub(super) struct Host {
    links: SharedLinks,
    view: watch::Receiver<WorkerView>,
    state: State,
    /// Whether the state must be checked against the worker's current host again.
    has_changed: bool,
    again_at: Option<Instant>,
}

enum State {
    None,
    Opening(BoxFuture<'static, Result<Line, CarrierLost>>),
    Open(Line),
    /// The worker has a new host, but the stream to the former one is still in use.
    Former(Line),
    /// The host's version does not support topics on workers.
    Unsupported(Link),
}

/// An event on the connection to the worker's host.
pub(super) enum Met {
    /// The stream is open, so clients can connect.
    Open,
    Piece(TopicsPiece),
    /// A write has finished, so the stream can accept more data.
    Written,
    /// The stream is lost, and with it all client connections.
    Lost,
    /// The worker has a new host, so its clients must disconnect from the former one.
    Moved,
    Unsupported,
}

impl Host {
    pub(super) fn new(parts: &Parts) -> Self {
        let (links, view) = (parts.links.clone(), parts.view.clone());
        Self { links, view, state: State::None, has_changed: true, again_at: None }
    }

    pub(super) fn line(&mut self) -> Option<&mut Line> {
        match &mut self.state {
            State::Open(line) | State::Former(line) => Some(line),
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

    /// Detaches and returns the stream, so that a new one is opened to the current host.
    pub(super) fn leave(&mut self) -> Option<Line> {
        self.has_changed = true;
        match std::mem::replace(&mut self.state, State::None) {
            State::Open(line) | State::Former(line) => Some(line),
            _ => None,
        }
    }

    /// Waits for the next event. Cancellation safe.
    pub(super) async fn next(&mut self) -> Met {
        loop {
            if std::mem::take(&mut self.has_changed)
                && let Some(met) = self.look()
            {
                return met;
            }
            tokio::select! {
                biased;
                changed = self.view.changed() => match changed {
                    Ok(()) => self.has_changed = true,
                    // The worker is stopping, which will cancel this task.
                    Err(_) => pending().await,
                },
                met = self.state.next() => {
                    if let State::None = self.state {
                        self.again_at = Some(Instant::now() + AGAIN_AFTER);
                    }
                    if let Some(met) = met {
                        return met;
                    }
                }
                () = until(self.again_at) => (self.again_at, self.has_changed) = (None, true),
            }
        }
    }

    /// Reconciles the stream with the worker's current host. While the worker has no host, the existing
    /// stream is kept.
    fn look(&mut self) -> Option<Met> {
        let owner = self.view.borrow_and_update().owner.clone()?;
        self.state = match std::mem::replace(&mut self.state, State::None) {
            State::Open(line) if line.host().node != owner => {
                self.state = State::Former(line);
                return Some(Met::Moved);
            }
            State::Unsupported(link) if link.peer().boot.node != owner || link.is_closed() => State::None,
            state => state,
        };
        if !matches!(self.state, State::None) || self.again_at.is_some() {
            return None;
        }
        let link = self.links.lock().iter().find(|link| link.peer().boot.node == owner).cloned();
        let Some(link) = link else {
            self.again_at = Some(Instant::now() + AGAIN_AFTER);
            return None;
        };
        if link.wire() < WIRE_MIN {
            self.state = State::Unsupported(link);
            return Some(Met::Unsupported);
        }
        self.state = State::Opening(Box::pin(Line::open(link)));
        None
    }
}

impl State {
    /// Waits for the stream's next event. Returns `None` if the stream failed to open. Cancellation safe.
    async fn next(&mut self) -> Option<Met> {
        let (state, met) = match self {
            Self::None | Self::Unsupported(_) => return pending().await,
            Self::Opening(opening) => match opening.await {
                Ok(line) => (Self::Open(line), Some(Met::Open)),
                Err(CarrierLost) => (Self::None, None),
            },
            Self::Open(line) | Self::Former(line) => match line.next().await {
                Heard::Piece(piece) => return Some(Met::Piece(piece)),
                Heard::Written => return Some(Met::Written),
                Heard::Lost => (Self::None, Some(Met::Lost)),
            },
        };
        *self = state;
        met
    }
}
