//! Accepts operators' connections, and serves each in its own task.

use std::io;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use phalanx::OperatorListener;
use phalanx_node::internal::{RefusedLogin, open_files_max};
use tokio::net::UnixStream;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::audit::{AuditEvent, AuditLog};
use crate::caller::Caller;
use crate::channel::Channel;
use crate::{Door, FailureKind, Operated, Reply, Socket, forwarded};

/// The shared limit of concurrent operator connections. A command that waits for its batch has two.
const CONNECTIONS_MAX: u64 = 4_096;

/// The timeout for sending a busy reply. It is short because the send blocks the accept loop.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(100);

/// The delay before accepting again after an accept error.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The server for one node's operators. When an operator asks the node to leave,
/// [`leave_asked`](Self::leave_asked) returns, and the application must then stop the node.
///
/// Dropping the server closes every connection and removes the socket.
pub struct Server {
    stop: DropGuard,
    leave: CancellationToken,
    panicked: CancellationToken,
    listening: JoinHandle<()>,
    door: Door,
}

phalanx_base::opaque_debug!(Server);

impl Server {
    /// Starts serving a node's operators: over the network if it is a control node, and on `socket` if one is
    /// given. The server keeps the node running. Must be called within a tokio runtime.
    #[must_use = "dropping the server stops it"]
    pub fn start(node: impl Into<Operated>, socket: Option<Socket>) -> Self {
        Self::start_audited(node, socket, AuditLog::default())
    }

    /// Like [`start`](Self::start), but also records operators' changes and calls in `audit`.
    #[must_use = "dropping the server stops it"]
    pub fn start_audited(node: impl Into<Operated>, socket: Option<Socket>, audit: AuditLog) -> Self {
        let (stop, leave) = (CancellationToken::new(), CancellationToken::new());
        let door = Door::with(node.into(), audit, Some(leave.clone()));
        let serving = door.clone();
        let (stopped, panicked) = (stop.clone(), CancellationToken::new());
        let on_panic = panicked.clone();
        let listening = tokio::spawn(async move {
            let listening = stopped.run_until_cancelled(serving.listen(socket));
            if AssertUnwindSafe(listening).catch_unwind().await.is_err() {
                on_panic.cancel();
            }
        });
        Self { stop: stop.drop_guard(), leave, panicked, listening, door }
    }

    /// Returns an in-process entry point for operators that the application has authenticated itself. Their
    /// requests go to the server's audit log.
    #[must_use]
    pub fn door(&self) -> Door {
        self.door.clone()
    }

    /// Waits until an operator has asked the node to leave. That operator's connection stays open until the
    /// server is closed, which signals that the node has left. Cancellation safe.
    pub async fn leave_asked(&self) {
        self.leave.cancelled().await;
    }

    /// Waits until the server has panicked. It then serves no more operators, so restart the node.
    /// Cancellation safe.
    pub async fn has_panicked(&self) {
        self.panicked.cancelled().await;
    }

    /// Closes every connection and removes the socket. Returns when both are done.
    pub async fn close(self) {
        drop(self.stop);
        // Whether the task was cancelled or panicked, it has dropped the socket.
        let _ = self.listening.await;
    }
}

impl Door {
    async fn listen(self, socket: Option<Socket>) {
        // Accept certificate holders too, because `admit` checks the permissions for each request.
        let mut network = self.node().operators().map(OperatorListener::with_passports);
        let mut connections = JoinSet::new();
        // Dropping the set aborts the task when this function ends.
        let mut forwarding = JoinSet::new();
        #[cfg(feature = "json")]
        forwarding.spawn(crate::api::nodes::drain::resume_drains(self.clone()));
        if let Some(operators) = network.clone() {
            forwarding.spawn(self.clone().audit_refusals(operators.clone()));
            forwarding.spawn(forwarded::serve(self.service(Caller::forwarding_node()), operators));
        }
        loop {
            tokio::select! {
                biased;
                Some(_) = connections.join_next(), if !connections.is_empty() => {}
                accepted = accept_local(socket.as_ref()) => match accepted {
                    Ok(stream) => {
                        self.spawn_connection(Channel::node_end(stream), &mut connections).await;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept an operator's connection");
                        sleep(ACCEPT_BACKOFF).await;
                    }
                },
                accepted = accept_remote(network.as_ref()) => match accepted {
                    Some(stream) => {
                        tracing::info!(peer = %stream.peer(), "an operator connected over the network");
                        self.spawn_connection(Channel::Network(Box::new(stream)), &mut connections).await;
                    }
                    // The node has stopped. Operators on the local socket are still served.
                    None => network = None,
                },
            }
        }
    }

    /// Records each connection that the node refuses because its login is no longer valid.
    async fn audit_refusals(self, operators: OperatorListener) {
        while let Some(RefusedLogin { name, remote, reason }) = operators.refused_login().await {
            let from = remote.map_or_else(String::new, |remote| remote.to_string());
            let object = format!("with a login that {reason}");
            let event = AuditEvent { who: name.to_string(), from, action: "connect", object, is_call: false };
            self.audit.record_denied(&event);
        }
    }

    /// Spawns a task for the connection, or sends a busy reply if the connection limit is reached.
    async fn spawn_connection(&self, mut channel: Channel, connections: &mut JoinSet<()>) {
        let service = self.service(Caller::from_channel(&channel));
        let user = service.caller.owner().to_owned();

        // Each connection on the socket takes a file descriptor.
        let limit = CONNECTIONS_MAX.min(open_files_max() / 4);
        let budget = self.node().operator_counts().budget("operator-connections", limit);

        if let Some(share) = budget.take(&user, service.caller.claimant(), 1) {
            let served = service.serve(channel, self.operations());
            connections.spawn(served.map(|()| drop(share)));
            return;
        }

        let text = format!(
            "too many operator connections (the limit is {limit}, and {user} has {}): close one, or wait a minute",
            budget.held_by(&user)
        );
        if let Ok(bytes) = Reply::failed(FailureKind::Busy, text).encode() {
            // The connection is dropped whether or not the reply is delivered.
            let _ = timeout(REFUSAL_TIMEOUT, channel.send(bytes)).await;
        }
    }
}

async fn accept_local(socket: Option<&Socket>) -> io::Result<UnixStream> {
    match socket {
        Some(socket) => socket.accept().await,
        None => std::future::pending().await,
    }
}

async fn accept_remote(network: Option<&OperatorListener>) -> Option<phalanx::OperatorStream> {
    match network {
        Some(network) => network.accept().await,
        None => std::future::pending().await,
    }
}
