//! The TCP implementation on tokio's sockets.

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use phalanx_base::Host;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::runtime::{self, Handle};

use crate::network::{ByteStream, Connecting, Tcp, TcpListener};
use crate::proxy::{FindingProxy, HttpProxy, ProxyUrl, Settings};

/// The maximum number of connections waiting to be accepted.
const BACKLOG: u32 = 1024;
/// The limit on unsent data in the kernel (`TCP_NOTSENT_LOWAT`), since urgent frames queue behind that data.
/// It is a few times the size of one write, so that a busy connection never stalls.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 256 * 1024;

/// The TCP keep-alive settings: idle time before the first probe, interval between probes, and number of
/// probes. Probes are rare because answering them is costly for battery-powered devices.
const KEEP_ALIVE: (Duration, Duration, u32) = (Duration::from_secs(300), Duration::from_secs(30), 4);

#[derive(Debug)]
pub(super) struct TokioTcp;

impl Tcp for TokioTcp {
    fn listen(&self, listen: SocketAddr) -> io::Result<Box<dyn TcpListener>> {
        let socket = socket(listen)?;
        // Without `SO_REUSEADDR`, a restarted node could not bind the port until its previous connections had
        // timed out.
        #[cfg(unix)]
        socket.set_reuseaddr(true)?;
        socket.bind(listen)?;
        Ok(Box::new(TokioListener(socket.listen(BACKLOG)?)))
    }

    fn connect(&self, from: IpAddr, address: SocketAddr) -> Connecting {
        Box::pin(async move {
            let socket = socket(address)?;
            if !from.is_unspecified() {
                socket.bind(SocketAddr::new(from, 0))?;
            }
            Ok(prepare(socket.connect(address).await?))
        })
    }

    fn web_proxy(&self, name: Option<&str>, address: SocketAddr) -> FindingProxy {
        let settings = Settings::read(|name| std::env::var(name).ok());
        find(settings, name, address)
    }
}

/// Resolves the proxy that `settings` select for `address`, if any.
pub(crate) fn find(
    settings: Result<Settings, String>,
    name: Option<&str>,
    address: SocketAddr,
) -> FindingProxy {
    let proxy_url = settings.map(|settings| settings.proxy_for(name, address).cloned());
    Box::pin(async move {
        let Some(ProxyUrl { host, port, user }) = proxy_url.map_err(io::Error::other)? else {
            return Ok(None);
        };

        let label = format!("{host}:{port}");
        let sockets = match host {
            Host::Ip(ip) => vec![(ip, port).into()],
            Host::Name(name) => {
                let lookup_error =
                    |error| io::Error::other(format!("cannot resolve the proxy {label}: {error}"));
                lookup_host((name.as_str(), port)).await.map_err(lookup_error)?.collect()
            }
        };

        let proxy = HttpProxy::new(label, sockets);
        Ok(Some(match user {
            Some((user, password)) => proxy.with_user(&user, &password),
            None => proxy,
        }))
    })
}

fn socket(address: SocketAddr) -> io::Result<TcpSocket> {
    if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}

struct TokioListener(tokio::net::TcpListener);

impl TcpListener for TokioListener {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(Box<dyn ByteStream>, SocketAddr)>> {
        let (stream, remote) = ready!(self.0.poll_accept(cx))?;
        Poll::Ready(Ok((prepare(stream), remote)))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// Configures a connection so that it sends small writes without delay and detects a peer that has vanished.
fn prepare(stream: TcpStream) -> Box<dyn ByteStream> {
    if let Err(error) = keep_alive(&stream) {
        tracing::debug!(%error, "cannot enable TCP keep-alive; a dead peer may be detected late");
    }
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "cannot set TCP_NODELAY; small writes may be delayed");
    }
    #[cfg(target_os = "linux")]
    if let Err(error) = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
        tracing::debug!(%error, "cannot set TCP_NOTSENT_LOWAT; the kernel may buffer a lot of unsent data");
    }
    Box::new(Connection { runtime_id: Handle::current().id(), stream: Some(stream), has_caught_up: false })
}

fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    let (time, interval, retries) = KEEP_ALIVE;
    let settings = TcpKeepalive::new().with_time(time).with_interval(interval);
    #[cfg(unix)]
    let settings = settings.with_retries(retries);
    #[cfg(not(unix))]
    let _ = retries;
    SockRef::from(stream).set_tcp_keepalive(&settings)
}

/// A TCP connection that re-registers itself with the runtime that polls it. Otherwise every wake-up would
/// pass through the original runtime's thread, which has other work.
struct Connection {
    runtime_id: runtime::Id,
    /// The socket, or `None` if moving it to another runtime failed.
    stream: Option<TcpStream>,
    /// Whether a read has found the socket empty.
    has_caught_up: bool,
}

impl Connection {
    fn on_current_runtime(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        let local = Handle::current().id();
        if local != self.runtime_id
            && let Some(stream) = self.stream.take()
        {
            self.stream = Some(TcpStream::from_std(stream.into_std()?)?);
            self.runtime_id = local;
        }
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // After a short read, tokio's `poll_read` waits for the next event. A server would then act on a request
        // from the listen backlog before it could see that the client has closed the connection.
        if !self.has_caught_up {
            let stream = self.on_current_runtime()?;
            ready!(stream.poll_read_ready(cx))?;
            match stream.try_read_buf(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.has_caught_up = true,
                read => return Poll::Ready(read.map(drop)),
            }
        }
        self.on_current_runtime()?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.on_current_runtime()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.on_current_runtime()?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.on_current_runtime()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.on_current_runtime()?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use futures_util::FutureExt;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn close_in_the_listen_backlog_is_seen_without_waiting() {
        let listener = TokioTcp.listen(([127, 0, 0, 1], 0).into()).unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.write_all(b"request").unwrap();
        // Closing blocks until the other side has received everything.
        SockRef::from(&client).set_linger(Some(Duration::from_secs(30))).unwrap();
        drop(client);
        let (mut stream, _) = std::future::poll_fn(|cx| listener.poll_accept(cx)).await.unwrap();
        assert_eq!(stream.read(&mut [0; 64]).await.unwrap(), 7);
        assert!(matches!(stream.read(&mut [0; 64]).now_or_never(), Some(Ok(0))));
    }

    #[tokio::test]
    async fn tcp_keep_alive_is_enabled() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        keep_alive(&stream).unwrap();
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().unwrap());
        #[cfg(target_os = "linux")]
        assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEP_ALIVE.0);
    }
}
