//! An HTTP server with limits on connections, buffers and slow clients.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Sleep, sleep};

/// The maximum number of concurrent connections. A browser opens up to six.
const CONNECTIONS_MAX: usize = 512;

/// The timeout for reading a request's headers, which also limits the idle time between requests.
const HEAD_TIMEOUT: Duration = Duration::from_secs(15);

/// The maximum size of a request's headers, and of a connection's write buffer.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// How long a write may be blocked by a client that does not read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay before accepting again after an accept error.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The client's address, stored in a request's extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Peer(pub(crate) SocketAddr);

/// A listening socket for HTTP.
#[derive(Debug)]
pub struct HttpServer {
    listener: TcpListener,
    open: watch::Sender<usize>,
}

impl HttpServer {
    /// Binds a listening socket to `address`.
    ///
    /// # Errors
    /// Returns the I/O error if the address cannot be bound.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self { listener: TcpListener::bind(address).await?, open: watch::Sender::new(0) })
    }

    /// Returns the address that the server listens on.
    ///
    /// # Errors
    /// Returns the I/O error if the socket's address cannot be read.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Returns a receiver that tracks the number of open connections.
    #[must_use]
    pub fn connections(&self) -> watch::Receiver<usize> {
        self.open.subscribe()
    }

    /// Serves `router` until the future is dropped, which closes every connection. At the connection limit,
    /// new clients wait until another connection closes.
    pub async fn serve(self, router: Router) {
        let mut connections = JoinSet::new();
        loop {
            self.open
                .send_if_modified(|open| std::mem::replace(open, connections.len()) != connections.len());
            tokio::select! {
                biased;
                Some(_) = connections.join_next(), if !connections.is_empty() => {}
                accepted = self.listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, peer)) => {
                        connections.spawn(serve_connection(stream, router.clone().layer(Extension(Peer(peer)))));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept an HTTP connection");
                        sleep(ACCEPT_BACKOFF).await;
                    }
                },
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, router: Router) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(BUFFER_BYTES_MAX);
    // Disable Nagle's algorithm, so that small stream messages are sent at once.
    let _ = stream.set_nodelay(true);
    let io = TokioIo::new(WriteTimeoutStream { stream, timer: None });
    if let Err(error) = http.serve_connection(io, TowerToHyperService::new(router)).await {
        tracing::debug!(%error, "HTTP connection ended");
    }
}

/// A TCP stream whose writes fail if the client does not read for `WRITE_TIMEOUT`.
struct WriteTimeoutStream {
    stream: TcpStream,
    timer: Option<Pin<Box<Sleep>>>,
}

impl WriteTimeoutStream {
    /// Passes on the result of a write, or returns a timeout error once writes have been blocked for too
    /// long.
    fn check<T>(&mut self, context: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.timer = None;
            return written;
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(WRITE_TIMEOUT)));
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for WriteTimeoutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for WriteTimeoutStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check(context, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
