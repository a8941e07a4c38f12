//! The TCP side of an endpoint, which connects, listens and sets up TLS on the resulting connections.

use std::future::{pending, poll_fn};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Poll;
use std::time::Duration;

use phalanx_base::{Entropy, TransportKind};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ConnectionCommon, ServerConfig};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::read_ahead::ReadAhead;
use super::websocket::{self, Resource, Side, WebSocketStream};
use super::{Secured, TcpLinks, TicketAcceptor, TicketListener};
use crate::bulk::auth::LinkSecret;
use crate::canonical::canonical;
use crate::close::LinkLost;
use crate::config::EndpointConfig;
use crate::dial_error::DialError;
use crate::entropy::random_bytes;
use crate::handshake::{EXPORTER_BYTES, EXPORTER_LABEL};
use crate::host_names::HostNames;
use crate::mux::carrier::Route;
use crate::network::{ByteStream, Tcp, TcpListener};
use crate::proxy;
use crate::tls::{ALPN, ALPN_BULK, ALPN_HTTP, ALPN_TICKET, TlsOverTcp};

/// How long to wait after a failed accept, for example when the process has too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The default HTTPS port, which is omitted from the `Host` header.
const HTTPS_PORT: u16 = 443;

/// The timeout for the direct connection that is tried after connecting through the proxy has failed. It is
/// long enough to resend one lost packet.
const DIRECT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The total timeout for connecting through the proxy and then, if that fails, directly. It is shorter than
/// the dial timeout, so that a failed dial reports the proxy's error.
const PROXY_AND_DIRECT_TIMEOUT: Duration = Duration::from_millis(4_500);

/// The purpose of an incoming TCP connection, which the dialler selects through ALPN or the WebSocket path.
pub(crate) enum Purpose {
    Link,
    Bulk,
    Ticket,
}

pub(crate) struct TcpSide {
    tcp: Arc<dyn Tcp>,
    /// The source address of outgoing connections, which is the address that this node listens on.
    from: IpAddr,
    listener: Mutex<Option<Box<dyn TcpListener>>>,
    server: Arc<ServerConfig>,
    client_tls: Arc<ClientConfig>,
    client_websocket: Arc<ClientConfig>,
    client_bulk: Arc<ClientConfig>,
    entropy: Arc<dyn Entropy>,
    /// The host names under which peers were configured.
    pub(crate) names: HostNames,
    pub(crate) links: TcpLinks,
    pub(crate) tickets: OnceLock<TicketAcceptor>,
}

impl TcpSide {
    pub(crate) fn new(
        tcp: Arc<dyn Tcp>,
        listener: Option<Box<dyn TcpListener>>,
        local_addr: SocketAddr,
        tls: &TlsOverTcp,
        config: &EndpointConfig,
        entropy: Arc<dyn Entropy>,
        links: TcpLinks,
    ) -> Self {
        let offered =
            [(ALPN, config.listen_tls), (ALPN_BULK, config.listen_tls), (ALPN_HTTP, config.listen_websocket)];
        let offered: Vec<&[u8]> =
            offered.into_iter().filter(|(_, is_on)| *is_on).map(|(protocol, _)| protocol).collect();
        Self {
            tcp,
            from: local_addr.ip(),
            listener: Mutex::new(listener),
            server: tls.server(&offered),
            client_tls: tls.client(ALPN),
            client_websocket: tls.client(ALPN_HTTP),
            client_bulk: tls.client(ALPN_BULK),
            entropy,
            names: HostNames::default(),
            links,
            tickets: OnceLock::new(),
        }
    }

    /// Listens for ticket connections and nothing else. Uses any free port if that of `address` is taken.
    pub(crate) fn listen_for_tickets(&self, address: SocketAddr) -> io::Result<TicketListener> {
        let listener = self.tcp.listen(address).or_else(|_| self.tcp.listen((address.ip(), 0).into()))?;
        let address = listener.local_addr().unwrap_or(address);
        let mut server = ServerConfig::clone(&self.server);
        server.alpn_protocols = vec![ALPN_TICKET.to_vec()];
        let secret = random_bytes(&*self.entropy);
        let (sender, connections) = mpsc::channel(1);
        let acceptor = TicketAcceptor { server: Arc::new(server), secret, connections: sender };
        self.tickets.set(acceptor).map_err(|_| io::ErrorKind::AddrInUse)?;
        *self.listener() = Some(listener);
        Ok(TicketListener { address, secret, connections })
    }

    fn listener(&self) -> MutexGuard<'_, Option<Box<dyn TcpListener>>> {
        self.listener.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Accepts the next TCP connection without reading from it. Never completes if there is no listener.
    ///
    /// Cancellation safe.
    pub(crate) async fn accept(&self) -> (Box<dyn ByteStream>, SocketAddr) {
        loop {
            let accepted = poll_fn(|cx| match &*self.listener() {
                Some(listener) => listener.poll_accept(cx).map(Some),
                None => Poll::Ready(None),
            });
            match accepted.await {
                Some(Ok((io, remote))) => return (io, canonical(remote)),
                Some(Err(error)) => {
                    tracing::debug!(%error, "cannot accept a TCP connection");
                    sleep(ACCEPT_BACKOFF).await;
                }
                None => pending().await,
            }
        }
    }

    /// Stops listening, which frees the TCP port.
    pub(crate) fn stop(&self) {
        drop(self.listener().take());
    }

    /// Accepts TLS on an incoming connection, followed by a WebSocket upgrade if the dialler selected one.
    pub(crate) async fn secure(
        &self,
        io: Box<dyn ByteStream>,
        remote: SocketAddr,
    ) -> io::Result<(Purpose, Secured)> {
        let server = self.tickets.get().map_or(&self.server, |tickets| &tickets.server);
        let stream = TlsAcceptor::from(server.clone()).accept(ReadAhead::new(io)).await?;
        let (_, session) = stream.get_ref();
        let exporter = export(&**session);
        let link_secret = LinkSecret::export(&**session);
        let protocol = session.alpn_protocol().map(<[u8]>::to_vec);

        match protocol.as_deref() {
            Some(protocol @ (ALPN | ALPN_BULK | ALPN_TICKET)) => {
                let purpose = match protocol {
                    ALPN => Purpose::Link,
                    ALPN_BULK => Purpose::Bulk,
                    _ => Purpose::Ticket,
                };
                let route = Route { remote, transport: TransportKind::Tls };
                Ok((purpose, Secured { io: Box::new(stream), exporter, link_secret, route }))
            }
            Some(ALPN_HTTP) => {
                let (resource, stream) = websocket::accept(stream).await?;
                let purpose = match resource {
                    Resource::Link => Purpose::Link,
                    Resource::Bulk => Purpose::Bulk,
                };
                let route = Route { remote, transport: TransportKind::WebSocket };
                Ok((purpose, Secured { io: Box::new(stream), exporter, link_secret, route }))
            }
            // Without an ALPN protocol, the dialler is not a Phalanx node.
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the peer did not select a supported ALPN protocol",
            )),
        }
    }

    /// Connects to `address` and sets up TLS, plus WebSocket if `transport` requires it. Calls `on_connected`
    /// once a TCP connection is established, which may be to a proxy rather than the peer.
    pub(crate) async fn connect(
        &self,
        address: SocketAddr,
        transport: TransportKind,
        on_connected: &(dyn Fn() + Sync),
    ) -> Result<Secured, DialError> {
        let address = canonical(address);
        let route = Route { remote: address, transport };
        if transport == TransportKind::WebSocket {
            return self.connect_web(route, Resource::Link, on_connected).await;
        }
        let io = self.connect_tcp(address).await?;
        on_connected();
        self.secure_as(route, io, server_name(None, address), &self.client_tls).await
    }

    /// Opens a connection along `route` for use as a link's bulk connection.
    pub(crate) async fn connect_bulk(&self, route: Route) -> Result<Secured, DialError> {
        if route.transport == TransportKind::WebSocket {
            return self.connect_web(route, Resource::Bulk, &|| {}).await;
        }
        let io = self.connect_tcp(route.remote).await?;
        self.secure_as(route, io, server_name(None, route.remote), &self.client_bulk).await
    }

    /// Connects over WebSocket as a browser would: by the peer's host name, and through this machine's proxy
    /// if it has one.
    async fn connect_web(
        &self,
        route: Route,
        resource: Resource,
        on_connected: &(dyn Fn() + Sync),
    ) -> Result<Secured, DialError> {
        let address = route.remote;
        let name = self.names.get(address.ip());
        let host = match &name {
            Some(name) => name.clone(),
            None if address.is_ipv6() => format!("[{}]", address.ip()),
            None => address.ip().to_string(),
        };

        let deadline = Instant::now() + PROXY_AND_DIRECT_TIMEOUT;
        let io = match self.tunnel(name.as_deref(), &host, address, on_connected).await {
            Ok(Some(io)) => io,
            Ok(None) => self.connect_tcp(address).await?,
            Err(why) => {
                tracing::debug!(%address, %why, "cannot connect through the proxy; trying a direct connection");
                // Try a direct connection, because some proxies serve only external hosts and `NO_PROXY` may
                // not list the internal ones.
                let rest = deadline.saturating_duration_since(Instant::now()).min(DIRECT_TIMEOUT);
                let direct = timeout(rest, self.connect_tcp(address)).await;
                direct.ok().and_then(Result::ok).ok_or(DialError::Unreachable { address, why })?
            }
        };
        on_connected();

        let server_name = server_name(name.as_deref(), address);
        let secured = self.secure_as(route, io, server_name, &self.client_websocket).await?;
        let Secured { mut io, exporter, link_secret, route } = secured;

        // Omit the default HTTPS port, as browsers do.
        let host = if address.port() == HTTPS_PORT { host } else { format!("{host}:{}", address.port()) };
        websocket::request(&mut io, &host, resource, &*self.entropy).await.map_err(|error| lost(&error))?;
        let io = Box::new(WebSocketStream::new(io, Side::Client(self.entropy.clone())));
        Ok(Secured { io, exporter, link_secret, route })
    }

    /// Opens a tunnel through this machine's proxy. Returns `None` if no proxy applies to `address`.
    async fn tunnel(
        &self,
        name: Option<&str>,
        host: &str,
        address: SocketAddr,
        on_connected: &(dyn Fn() + Sync),
    ) -> Result<Option<Box<dyn ByteStream>>, String> {
        let found = self.tcp.web_proxy(name, address).await.map_err(|error| error.to_string())?;
        let Some(proxy) = found else { return Ok(None) };
        let mut last = "the proxy has no address".to_owned();
        for socket in proxy.sockets() {
            match self.tcp.connect(self.source(*socket), *socket).await {
                Ok(mut io) => {
                    on_connected();
                    let target = format!("{host}:{}", address.port());
                    let opened = proxy::open(&mut io, &proxy, &target).await;
                    return opened.map(|()| Some(io)).map_err(|error| error.to_string());
                }
                Err(error) => last = format!("cannot connect to the proxy at {socket}: {error}"),
            }
        }
        Err(last)
    }

    /// Returns the source address for connecting to `to`. A proxy may use a different address family than
    /// this node listens on.
    fn source(&self, to: SocketAddr) -> IpAddr {
        match to.ip() {
            IpAddr::V4(_) if !self.from.is_ipv4() => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) if !self.from.is_ipv6() => Ipv6Addr::UNSPECIFIED.into(),
            _ => self.from,
        }
    }

    async fn connect_tcp(&self, address: SocketAddr) -> Result<Box<dyn ByteStream>, DialError> {
        let unreachable = |error: io::Error| DialError::Unreachable { address, why: error.to_string() };
        self.tcp.connect(self.from, address).await.map_err(unreachable)
    }

    async fn secure_as(
        &self,
        route: Route,
        io: Box<dyn ByteStream>,
        name: ServerName<'static>,
        client: &Arc<ClientConfig>,
    ) -> Result<Secured, DialError> {
        let connecting = TlsConnector::from(client.clone()).connect(name, ReadAhead::new(io));
        let stream = connecting.await.map_err(|error| lost(&error))?;
        let (_, session) = stream.get_ref();
        let exporter = export(&**session);
        let link_secret = LinkSecret::export(&**session);
        if session.alpn_protocol() != client.alpn_protocols.first().map(Vec::as_slice) {
            return Err(lost(&io::Error::other("the process at that address uses a different protocol")));
        }
        Ok(Secured { io: Box::new(stream), exporter, link_secret, route })
    }
}

/// Returns the TLS server name, which neither end verifies. No SNI is sent for an IP address.
fn server_name(name: Option<&str>, address: SocketAddr) -> ServerName<'static> {
    let named = name.and_then(|name| ServerName::try_from(name.to_owned()).ok());
    named.unwrap_or_else(|| ServerName::IpAddress(address.ip().into()))
}

fn lost(error: &io::Error) -> DialError {
    DialError::Lost(LinkLost::Carrier(error.to_string()))
}

/// Exports keying material that only the two ends of the TLS session can compute.
pub(crate) fn export<Data>(session: &ConnectionCommon<Data>) -> Option<[u8; EXPORTER_BYTES]> {
    session.export_keying_material([0; EXPORTER_BYTES], EXPORTER_LABEL, Some(b"")).ok()
}
