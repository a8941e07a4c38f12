//! The task that owns the membership core. It feeds in messages, timeouts and commands, and sends the core's
//! output.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::handle::{MembershipHandle, Wish};
use super::socket::{DatagramSocket, Incoming};
use crate::{ClusterView, EVENTS_MAX, MemberEvent, Membership};

/// The capacity of the command queue. Commands are rare and quick, and callers wait when the queue is full.
const WISHES_QUEUED_MAX: usize = 16;

/// The maximum number of messages that are handled before a due timer fires. It covers some probe acks and
/// one gossip message from each of 128 peers, but a flooding peer cannot delay timers indefinitely.
const INCOMING_BEFORE_TIMERS_MAX: usize = 256;

/// Returns a handle to `core`, and the future that runs it. Nothing happens until the future is polled. It
/// completes when the node has left or the socket is closed.
pub fn drive<S: DatagramSocket>(
    core: Membership,
    socket: S,
) -> (MembershipHandle, impl Future<Output = ()> + Send + 'static) {
    let (wishes, inbox) = mpsc::channel(WISHES_QUEUED_MAX);
    let (view, watched) = watch::channel(Arc::new(core.view()));
    let (events, _) = broadcast::channel(EVENTS_MAX);
    let self_doubt = Arc::<AtomicU32>::default();
    let handle = MembershipHandle {
        wishes,
        view: watched,
        events: events.downgrade(),
        self_doubt: self_doubt.clone(),
    };
    let revision = core.revision();
    let (inbox, leavers) = (Some(inbox), Vec::new());
    let shell = Shell { core, socket, inbox, view, revision, events, leavers, self_doubt };
    (handle, shell.run())
}

struct Shell<S> {
    core: Membership,
    socket: S,
    /// The command queue, or `None` once all handles have been dropped.
    inbox: Option<mpsc::Receiver<Wish>>,
    view: watch::Sender<Arc<ClusterView>>,
    /// The revision of the last published view.
    revision: u64,
    events: broadcast::Sender<MemberEvent>,
    /// The callers of `leave` that are waiting for it to finish, which takes four gossip periods.
    leavers: Vec<oneshot::Sender<()>>,
    self_doubt: Arc<AtomicU32>,
}

impl<S: DatagramSocket> Shell<S> {
    async fn run(mut self) {
        loop {
            self.publish();
            if self.core.has_left() {
                break;
            }
            let timeout = self.core.poll_timeout().map(Instant::from_std);
            tokio::select! {
                biased;
                wish = next_wish(&mut self.inbox) => self.fulfil(wish),
                () = sleep_until(timeout) => self.handle_timeout().await,
                incoming = self.socket.recv() => match incoming {
                    Some(incoming) => self.take_in(incoming),
                    None => break,
                },
            }
        }
        if self.core.has_left() {
            for leaver in self.leavers.drain(..) {
                // The caller may have stopped waiting.
                let _ = leaver.send(());
            }
        }
    }

    /// Handles queued messages before it fires the timers, so that a probe whose ack has already arrived does
    /// not count as missed.
    async fn handle_timeout(&mut self) {
        for _ in 0..INCOMING_BEFORE_TIMERS_MAX {
            tokio::select! {
                biased;
                Some(incoming) = self.socket.recv() => self.take_in(incoming),
                () = std::future::ready(()) => break,
            }
            self.publish();
        }
        self.core.handle_timeout(Instant::now().into_std());
    }

    fn fulfil(&mut self, wish: Option<Wish>) {
        let now = Instant::now().into_std();
        match wish {
            Some(Wish::Activate) => self.core.activate(now),
            Some(Wish::Drain) => self.core.drain(now),
            Some(Wish::MoveTo(addresses)) => self.core.move_to(now, addresses),
            Some(Wish::Leave(leaver)) => {
                self.leavers.push(leaver);
                self.core.leave(now);
            }
            Some(Wish::Remove(node, answer)) => {
                // The caller may have stopped waiting.
                let _ = answer.send(self.core.remove(now, &node));
            }
            None => self.inbox = None,
        }
    }

    fn take_in(&mut self, incoming: Incoming) {
        let now = Instant::now().into_std();
        match incoming {
            Incoming::Datagram { from, bytes } => {
                if let Err(error) = self.core.handle_datagram(now, &from, &bytes) {
                    tracing::debug!(%from, error = &error as &dyn std::error::Error, "dropped a datagram");
                }
            }
            Incoming::Sync { from, bytes } => {
                if let Err(error) = self.core.handle_sync(now, &from, &bytes) {
                    tracing::debug!(%from, error = &error as &dyn std::error::Error, "dropped a sync message");
                }
            }
            Incoming::Reachable { peer, address } => self.core.handle_peer_reachable(now, peer, address),
            Incoming::Unreachable { node, cause } => self.core.handle_peer_unreachable(now, &node, cause),
        }
    }

    /// Sends queued messages, publishes the view if it has changed, and then emits events. A subscriber that
    /// reacts to an event thus finds the change in the view.
    fn publish(&mut self) {
        while let Some(transmit) = self.core.poll_transmit() {
            self.socket.send(&transmit.to, transmit.channel, transmit.payload);
        }
        self.self_doubt.store(self.core.self_doubt(), Ordering::Relaxed);
        if self.core.revision() != self.revision {
            self.revision = self.core.revision();
            self.view.send_replace(Arc::new(self.core.view()));
        }
        while let Some(event) = self.core.poll_event() {
            // Having no subscribers is not an error.
            let _ = self.events.send(event);
        }
    }
}

async fn next_wish(inbox: &mut Option<mpsc::Receiver<Wish>>) -> Option<Wish> {
    match inbox {
        Some(inbox) => inbox.recv().await,
        None => std::future::pending().await,
    }
}

async fn sleep_until(timeout: Option<Instant>) {
    match timeout {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
