//! The task that owns the membership core. It feeds in messages, timeouts and commands, and sends the core's
//! output.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::handle::{Command, MembershipHandle};
use super::socket::{DatagramSocket, Incoming};
use crate::{ClusterView, EVENTS_MAX, MemberEvent, Membership};

/// The capacity of the command queue. Commands are rare and quick, and callers wait when the queue is full.
const COMMANDS_QUEUED_MAX: usize = 16;

/// When a timer is due, at most this many waiting messages are handled before it fires. This is enough for
/// some probe acks and one gossip message from each of 128 peers. The limit keeps a flooding peer from
/// delaying timers indefinitely.
const INCOMING_BEFORE_TIMERS_MAX: usize = 256;

/// Returns a handle to `core`, and the future that runs it. Nothing happens until the future is polled. It
/// completes when the node has left or the socket is closed.
pub fn drive<S: DatagramSocket>(
    core: Membership,
    socket: S,
) -> (MembershipHandle, impl Future<Output = ()> + Send + 'static) {
    let (commands, inbox) = mpsc::channel(COMMANDS_QUEUED_MAX);
    let (view, watched) = watch::channel(Arc::new(core.view()));
    let (events, _) = broadcast::channel(EVENTS_MAX);
    let health_score = Arc::<AtomicU32>::default();
    let handle = MembershipHandle {
        commands,
        view: watched,
        events: events.downgrade(),
        health_score: health_score.clone(),
    };
    let revision = core.revision();
    let inbox = Some(inbox);
    let leave_waiters = Vec::new();
    let event_loop = EventLoop { core, socket, inbox, view, revision, events, leave_waiters, health_score };
    (handle, event_loop.run())
}

struct EventLoop<S> {
    core: Membership,
    socket: S,
    /// The command queue, or `None` once all handles have been dropped.
    inbox: Option<mpsc::Receiver<Command>>,
    view: watch::Sender<Arc<ClusterView>>,
    /// The revision of the last published view.
    revision: u64,
    events: broadcast::Sender<MemberEvent>,
    /// The callers of `leave` that are waiting for it to finish, which takes four gossip periods.
    leave_waiters: Vec<oneshot::Sender<()>>,
    health_score: Arc<AtomicU32>,
}

impl<S: DatagramSocket> EventLoop<S> {
    async fn run(mut self) {
        loop {
            self.publish();
            if self.core.has_left() {
                break;
            }

            let timeout = self.core.poll_timeout().map(Instant::from_std);
            tokio::select! {
                biased;
                command = next_command(&mut self.inbox) => self.handle_command(command),
                () = sleep_until(timeout) => self.handle_timeout().await,
                incoming = self.socket.recv() => match incoming {
                    Some(incoming) => self.handle_incoming(incoming),
                    None => break,
                },
            }
        }

        if self.core.has_left() {
            for waiter in self.leave_waiters.drain(..) {
                // The caller may have stopped waiting.
                let _ = waiter.send(());
            }
        }
    }

    /// Handles queued messages before it fires the timers, so that a probe whose ack has already arrived does
    /// not count as missed.
    async fn handle_timeout(&mut self) {
        for _ in 0..INCOMING_BEFORE_TIMERS_MAX {
            tokio::select! {
                biased;
                Some(incoming) = self.socket.recv() => self.handle_incoming(incoming),
                () = std::future::ready(()) => break,
            }
            self.publish();
        }
        self.core.handle_timeout(Instant::now().into_std());
    }

    fn handle_command(&mut self, command: Option<Command>) {
        let now = Instant::now().into_std();
        match command {
            Some(Command::Activate) => self.core.activate(now),
            Some(Command::Drain) => self.core.drain(now),
            Some(Command::CancelDrain) => self.core.cancel_drain(now),
            Some(Command::MoveTo(addresses)) => self.core.move_to(now, addresses),
            Some(Command::Leave(waiter)) => {
                self.leave_waiters.push(waiter);
                self.core.leave(now);
            }
            Some(Command::RemoveDead(reply)) => drop(reply.send(self.core.remove_dead(now))),
            Some(Command::Remove(node, reply)) => {
                // The caller may have stopped waiting.
                let _ = reply.send(self.core.remove(now, &node));
            }
            None => self.inbox = None,
        }
    }

    fn handle_incoming(&mut self, incoming: Incoming) {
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
        self.health_score.store(self.core.self_doubt(), Ordering::Relaxed);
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

async fn next_command(inbox: &mut Option<mpsc::Receiver<Command>>) -> Option<Command> {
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
