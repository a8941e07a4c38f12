//! HTTP health probes for orchestrators and load balancers, and the metrics endpoints.
//!
//! The listener has no authentication. It therefore exposes only what any operator may see, and limits the
//! number and lifetime of its connections.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::serve::Listener;
use phalanx_operator::Operated;
use phalanx_operator::api::cluster::StatusView;
use phalanx_operator::api::state::ClusterStateView;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep};

use super::metrics;
use crate::exit::Failure;
use crate::output::{escape, json_text};

/// Maximum number of concurrent probe connections: enough for an orchestrator and a few users.
const CONNECTIONS_MAX: usize = 16;

/// Maximum lifetime of a probe connection, which is long enough for any response.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(10);

/// A probe listener that is bound but not serving yet.
pub(super) struct Probe(TcpListener);

impl Probe {
    /// Binds the configured probe address. Returns `None` if there is none.
    pub(super) async fn bind_at(address: Option<SocketAddr>) -> Result<Option<Self>, Failure> {
        match address {
            Some(address) => Self::bind(address).await.map(Some),
            None => Ok(None),
        }
    }

    pub(super) async fn bind(address: SocketAddr) -> Result<Self, Failure> {
        let listener = TcpListener::bind(address).await;
        listener
            .map(Self)
            .map_err(|error| Failure::failed(format!("probe: cannot listen on {address}: {error}")))
    }

    /// Serves probes and metrics until the future is dropped.
    pub(super) async fn serve(self, node: Operated) {
        let routes = Router::new()
            .route("/live", get(|| async { "live\n" }))
            .route("/ready", get(ready))
            .route("/ready/mqtt", get(mqtt_ready))
            .route("/status", get(status))
            .merge(metrics::routes())
            .with_state(node);
        let listener =
            BoundedListener { listener: self.0, permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)) };
        if let Ok(address) = listener.local_addr() {
            tracing::info!(%address, "serving probes over HTTP");
        }
        if let Err(error) = axum::serve(listener, routes).await {
            tracing::warn!(%error, "stopped serving probes");
        }
    }
}

async fn ready(State(node): State<Operated>) -> impl IntoResponse {
    let readiness = node.readiness();
    let code = if readiness.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, escape::text(&readiness.explanation).into_owned() + "\n")
}

async fn mqtt_ready(State(node): State<Operated>) -> (StatusCode, &'static str) {
    // The broker of a node that is not ready may not respond yet.
    if !node.readiness().ready {
        return (StatusCode::SERVICE_UNAVAILABLE, "the node is not ready; see /ready\n");
    }

    match node {
        Operated::Control(control) if control.topics().is_serving_mqtt().await => {
            (StatusCode::OK, "accepting MQTT clients\n")
        }
        _ => (
            StatusCode::SERVICE_UNAVAILABLE,
            "the node has no MQTT listener, is stopping, or has no quorum in its strict cluster\n",
        ),
    }
}

async fn status(State(node): State<Operated>) -> impl IntoResponse {
    let mut status = StatusView::new(&node.status().await, &node.notices());
    if let Operated::Control(control) = &node {
        status.cluster_state = Some(ClusterStateView::local(control));
    }
    let body = json_text(&status) + "\n";
    ([(header::CONTENT_TYPE, "application/json")], body)
}

/// A TCP listener that limits the number of concurrent connections.
struct BoundedListener {
    listener: TcpListener,
    permits: Arc<Semaphore>,
}

/// A TCP connection that times out after `CONNECTION_TIME_MAX`.
struct TimedConnection {
    stream: TcpStream,
    deadline: Pin<Box<Sleep>>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Listener for BoundedListener {
    type Io = TimedConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TimedConnection, SocketAddr) {
        // The semaphore is never closed. Even without a permit, the connection would time out.
        let permit = self.permits.clone().acquire_owned().await.ok();
        let (stream, peer) = Listener::accept(&mut self.listener).await;
        (TimedConnection { stream, deadline: Box::pin(sleep(CONNECTION_TIME_MAX)), _permit: permit }, peer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl TimedConnection {
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.deadline.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::ErrorKind::TimedOut.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl AsyncRead for TimedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        pin!(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for TimedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        pin!(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        pin!(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        pin!(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_connection_times_out_and_frees_its_slot() {
        let Probe(listener) = Probe::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut bounded = BoundedListener { listener, permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)) };
        let (mut clients, mut taken) = (Vec::new(), Vec::new());
        for _ in 0..CONNECTIONS_MAX {
            clients.push(TcpStream::connect(address).await.unwrap());
            taken.push(bounded.accept().await.0);
        }
        clients.push(TcpStream::connect(address).await.unwrap());
        assert!(
            timeout(Duration::from_secs(1), bounded.accept()).await.is_err(),
            "the connection limit is reached"
        );
        let error = taken[0].read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        taken.clear();
        timeout(Duration::from_secs(1), bounded.accept()).await.expect("a connection slot is free again");
    }
}
