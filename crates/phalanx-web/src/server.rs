//! An HTTP server with optional TLS, and limits on connections, buffers and slow clients.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use phalanx_node::internal::{Share, open_files_max};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep, timeout, timeout_at};

use crate::tls::{HttpCertificate, Identity};

/// The maximum number of concurrent connections. It exceeds the budget of authenticated ones, so that a further client
/// can still authenticate.
const CONNECTIONS_MAX: u64 = 1_024;

/// The timeout for a TLS handshake and for a request's headers, which also limits the idle time between requests.
const HEAD_TIMEOUT: Duration = Duration::from_secs(15);

/// The maximum size of a request's headers, and of a connection's write buffer.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// How long a write may be blocked by a client that does not read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay before accepting again after an accept error.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// How long the server discards input after its last response. Closing a socket with unread input resets the
/// connection, and a client that is still sending a refused body would lose the response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;

/// The response to a client that does not use TLS although the server does.
const USE_HTTPS: &str = "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n\
    {\"code\":2,\"error\":\"this port requires TLS: use https:// in the URL\"}";

/// The client's connection, stored in a request's extensions.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    /// The server's certificate, if the connection uses TLS.
    pub(crate) tls: Option<Arc<Identity>>,
    /// The connection's part of the budget of connections, once a user has authenticated on it.
    pub(crate) share: Arc<OnceLock<Share>>,
}

/// A listening socket for HTTP.
#[derive(Debug)]
pub struct HttpServer {
    listener: TcpListener,
    open: watch::Sender<usize>,
    certificate: Option<HttpCertificate>,
}

impl HttpServer {
    /// Binds a listening socket to `address`.
    ///
    /// # Errors
    /// Returns the I/O error if the address cannot be bound.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self {
            listener: TcpListener::bind(address).await?,
            open: watch::Sender::new(0),
            certificate: None,
        })
    }

    /// Serves HTTPS instead of HTTP. The API then also accepts the certificate's names in the `Host` header.
    #[must_use]
    pub fn tls(self, certificate: HttpCertificate) -> Self {
        Self { certificate: Some(certificate), ..self }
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
        let limit = CONNECTIONS_MAX.min(open_files_max() / 2) as usize;
        loop {
            self.open
                .send_if_modified(|open| std::mem::replace(open, connections.len()) != connections.len());
            tokio::select! {
                biased;
                Some(_) = connections.join_next(), if !connections.is_empty() => {}
                accepted = self.listener.accept(), if connections.len() < limit => match accepted {
                    Ok((stream, address)) => {
                        let tls = self.certificate.as_ref().map(HttpCertificate::current);
                        let peer = Peer { address, tls, share: Arc::default() };
                        connections.spawn(accept(stream, peer, router.clone()));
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

async fn accept(stream: TcpStream, peer: Peer, router: Router) {
    // Disable Nagle's algorithm, so that small stream messages are sent at once.
    let _ = stream.set_nodelay(true);
    let mut stream = WriteTimeoutStream { stream, timer: None };
    match serve_connection(&mut stream, peer, router).await {
        Ok(()) => drop(timeout(LINGER_TIMEOUT, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await),
        Err(error) => tracing::debug!(%error, "HTTP connection ended"),
    }
}

async fn serve_connection(stream: &mut WriteTimeoutStream, peer: Peer, router: Router) -> io::Result<()> {
    let deadline = Instant::now() + HEAD_TIMEOUT;
    let stream: Box<dyn Transport + '_> = match &peer.tls {
        None => Box::new(stream),
        Some(tls) => {
            let mut first = [TLS_HANDSHAKE];
            timeout_at(deadline, stream.stream.peek(&mut first)).await??;
            if first != [TLS_HANDSHAKE] {
                stream.write_all(USE_HTTPS.as_bytes()).await?;
                return stream.shutdown().await;
            }
            Box::new(timeout_at(deadline, tls.acceptor.accept(stream)).await??)
        }
    };
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(BUFFER_BYTES_MAX);
    let service = TowerToHyperService::new(router.layer(Extension(peer)));
    http.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}

/// A connection with or without TLS, so that the HTTP implementation is compiled only once.
trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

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
