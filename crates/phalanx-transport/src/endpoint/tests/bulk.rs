//! Tests of bulk connections: when they are used, the fallback to the link, and the rejection of third parties.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use test_kit::until;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::bulk::{DIALS_MAX, ParentLink};
use crate::network::{Connecting, Tcp, TcpListener, UdpSocket};
use crate::{FrameReceiver, StreamError};

const OVER_TCP: [TransportKind; 2] = [TransportKind::Tls, TransportKind::WebSocket];

static CAPS: FrameCaps = FrameCaps::new().with(1, 4 << 20);

/// How the test network treats outgoing TCP connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TcpMode {
    Allowed,
    Refused,
    /// The connection attempt hangs, as behind a firewall that drops packets.
    Unanswered,
}

/// The shared state of a real network whose TCP connections are counted and can be cut or refused.
struct TcpControl {
    mode: StdMutex<TcpMode>,
    /// The backends to which a load balancer passes the next connections, whatever address was dialled.
    backends: StdMutex<VecDeque<SocketAddr>>,
    connected: AtomicUsize,
    cut: StdMutex<Vec<Arc<CutSwitch>>>,
}

/// A switch that breaks one TCP connection.
#[derive(Default)]
struct CutSwitch {
    is_cut: AtomicBool,
    discards_writes: AtomicBool,
    reader: AtomicWaker,
}

struct CuttableStream {
    io: Box<dyn ByteStream>,
    cut: Arc<CutSwitch>,
}

impl TcpControl {
    fn new(mode: TcpMode) -> Arc<Self> {
        Arc::new(Self {
            mode: mode.into(),
            backends: StdMutex::default(),
            connected: AtomicUsize::new(0),
            cut: StdMutex::default(),
        })
    }

    fn connected(&self) -> usize {
        self.connected.load(Ordering::Relaxed)
    }

    fn cut_all(&self) {
        for cut in self.cut.lock().unwrap().drain(..) {
            cut.is_cut.store(true, Ordering::Release);
            cut.reader.wake();
        }
    }
}

struct ControlledNetwork(Arc<TcpControl>);

impl Network for ControlledNetwork {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        TokioNetwork.bind(listen)
    }

    fn tcp(&self) -> Option<Arc<dyn Tcp>> {
        Some(Arc::new(Self(self.0.clone())))
    }
}

impl Tcp for ControlledNetwork {
    fn listen(&self, listen: SocketAddr) -> io::Result<Box<dyn TcpListener>> {
        TokioNetwork.tcp().unwrap().listen(listen)
    }

    fn connect(&self, from: IpAddr, address: SocketAddr) -> Connecting {
        let tcp_control = self.0.clone();
        let mode = *tcp_control.mode.lock().unwrap();
        let address = tcp_control.backends.lock().unwrap().pop_front().unwrap_or(address);
        let connecting = TokioNetwork.tcp().unwrap().connect(from, address);
        Box::pin(async move {
            match mode {
                TcpMode::Allowed => {}
                TcpMode::Refused => return Err(io::ErrorKind::ConnectionRefused.into()),
                TcpMode::Unanswered => std::future::pending().await,
            }
            let io = connecting.await?;
            let cut = Arc::new(CutSwitch::default());
            tcp_control.connected.fetch_add(1, Ordering::Relaxed);
            tcp_control.cut.lock().unwrap().push(cut.clone());
            Ok(Box::new(CuttableStream { io, cut }) as Box<dyn ByteStream>)
        })
    }
}

impl AsyncRead for CuttableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.cut.reader.register(cx.waker());
        if self.cut.is_cut.load(Ordering::Acquire) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl AsyncWrite for CuttableStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.cut.discards_writes.load(Ordering::Acquire) {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// A control node, a worker and the link between them. The control node keeps accepting connections in the
/// background.
struct Fixture {
    control: Endpoint,
    worker: Endpoint,
    at_control: Link,
    at_worker: Link,
    tcp_control: Arc<TcpControl>,
    secret: Secret,
}

fn bind_worker(name: &str, secret: &Secret, tcp_control: &Arc<TcpControl>) -> Endpoint {
    let authenticator =
        authenticator(local("media", name, Role::Worker), secret.worker_credential(), Arc::new(AdmitAll));
    let config = EndpointConfig { listen_tls: false, listen_websocket: false, ..EndpointConfig::default() };
    let seams = Seams { network: &ControlledNetwork(tcp_control.clone()), ..Seams::real() };
    Endpoint::bind_unchecked(config, authenticator, loopback(), &seams).unwrap()
}

async fn fixture_with(mode: TcpMode, config: EndpointConfig) -> Fixture {
    linked(TransportKind::Quic, mode, config, WireRange::SUPPORTED).await
}

/// Links a worker to a control node that speaks `wire`. `mode` and the count of connections apply from then on.
async fn linked(transport: TransportKind, mode: TcpMode, config: EndpointConfig, wire: WireRange) -> Fixture {
    let secret = secret();
    let tcp_control = TcpControl::new(TcpMode::Allowed);
    let node = local("media", "c", Role::Control);
    let admit = Arc::new(AdmitAll);
    let control =
        Endpoint::bind_speaking(wire, config, node, (&secret).into(), loopback(), &Seams::real(), admit)
            .unwrap();
    let worker = bind_worker("w", &secret, &tcp_control);
    let (dialled, accepted) =
        tokio::join!(worker.dial_over(control.local_addr(), transport), control.accept());
    let at_worker = dialled.unwrap();
    let at_control = accepted.unwrap();

    *tcp_control.mode.lock().unwrap() = mode;
    tcp_control.connected.store(0, Ordering::Relaxed);
    tcp_control.cut.lock().unwrap().clear();

    // Only bulk connections arrive from now on, and `accept` must not return them.
    let accepting = control.clone();
    tokio::spawn(async move {
        let accepted = accepting.accept().await;
        assert!(accepted.is_none(), "a bulk connection was returned as a link: {accepted:?}");
    });
    Fixture { control, worker, at_control, at_worker, tcp_control, secret }
}

async fn fixture(mode: TcpMode) -> Fixture {
    fixture_with(mode, EndpointConfig::default()).await
}

async fn fixture_over(transport: TransportKind, mode: TcpMode) -> Fixture {
    linked(transport, mode, EndpointConfig::default(), WireRange::SUPPORTED).await
}

/// Opens a bulk stream from `from` to `to` and sends one frame in each direction. Returns both ends of the
/// stream and the time it took to open.
async fn exchange_bulk(
    from: &Link,
    to: &Link,
) -> ((FrameSender, FrameReceiver), (FrameSender, FrameReceiver), Duration) {
    let request = async {
        let begin = Instant::now();
        let (mut sender, mut receiver) = from.open(Lane::Bulk).await.unwrap();
        let took = begin.elapsed();
        sender.send(1, vec![1; 3 << 20]).await.unwrap();
        assert_eq!(receiver.next(&CAPS).await.unwrap().unwrap().body, "got it");
        ((sender, receiver), took)
    };
    let respond = async {
        let (lane, mut sender, mut receiver) = to.accept().await.unwrap();
        assert_eq!(lane, Lane::Bulk);
        assert_eq!(receiver.next(&CAPS).await.unwrap().unwrap().body.len(), 3 << 20);
        sender.send(1, "got it").await.unwrap();
        (sender, receiver)
    };
    let both = async { tokio::join!(request, respond) };
    let ((opened, took), accepted_end) = timeout(Duration::from_secs(20), both).await.unwrap();
    (opened, accepted_end, took)
}

fn parent(link: &Link) -> Arc<dyn ParentLink> {
    link.bulk_parent().unwrap()
}

/// Waits until both ends have seen the end of all streams on the bulk connection.
async fn until_idle(fixture: &Fixture) {
    let is_used = || uses_bulk_connection(&fixture.at_control) || uses_bulk_connection(&fixture.at_worker);
    until("the bulk connection is idle", async || !is_used()).await;
}

/// Returns whether a stream is open on the bulk connection of `link`.
fn uses_bulk_connection(link: &Link) -> bool {
    parent(link).bulk().current().is_some_and(|mux| mux.idle_since().is_none())
}

#[tokio::test]
async fn bulk_streams_from_either_end_share_one_tcp_connection() {
    let cases = TransportKind::ALL.into_iter().flat_map(|transport| [(transport, true), (transport, false)]);
    for (transport, control_first) in cases {
        let fixture = fixture_over(transport, TcpMode::Allowed).await;
        let c = &fixture.at_control;
        let w = &fixture.at_worker;
        assert_eq!(fixture.tcp_control.connected(), 0, "an idle link has no bulk connection");
        for control_opens in [control_first, !control_first, control_first] {
            let (from, to) = if control_opens { (c, w) } else { (w, c) };
            // Both ends must call `accept`, as nodes do, because the bulk connection is negotiated over a
            // stream.
            let opener_accepts = async { from.accept().await.map(drop) };
            tokio::select! {
                biased;
                _streams = exchange_bulk(from, to) => assert!(uses_bulk_connection(to), "{transport}"),
                other = opener_accepts => panic!("accepted an unexpected stream: {other:?}"),
            }
            until_idle(&fixture).await;
        }
        assert_eq!(fixture.tcp_control.connected(), 1);
        assert_eq!((c.transport(), w.transport()), (Some(transport), Some(transport)));

        let bulk_transport = parent(c).bulk().current().unwrap().route().transport;
        assert_eq!(bulk_transport == TransportKind::WebSocket, transport == TransportKind::WebSocket);
    }
}

#[tokio::test]
async fn prepared_connection_carries_the_peers_stream() {
    let cases = TransportKind::ALL.into_iter().flat_map(|transport| [(transport, true), (transport, false)]);
    for (transport, waits) in cases {
        let fixture = fixture_over(transport, TcpMode::Allowed).await;
        let c = &fixture.at_control;
        let w = &fixture.at_worker;
        let accepting = c.clone();
        tokio::spawn(async move { accepting.accept().await.map(drop) });
        w.prepare_bulk();
        let current = || parent(&fixture.at_control).bulk().current();
        // Without the wait, both ends start an attempt at once.
        if waits {
            until("the bulk connection is up", async || current().is_some()).await;
        }
        let streams = exchange_bulk(c, w).await;
        assert_eq!(current().unwrap().idle_since(), None, "the stream uses the bulk connection");
        drop(streams);
        until_idle(&fixture).await;

        w.prepare_bulk();
        exchange_bulk(c, w).await;
        assert_eq!(fixture.tcp_control.connected(), 1);
    }
}

#[tokio::test]
async fn bulk_falls_back_to_quic_and_remembers_that_tcp_failed() {
    let no_tcp = EndpointConfig { listen_tls: false, listen_websocket: false, ..EndpointConfig::default() };
    let default = EndpointConfig::default();
    for (mode, config) in
        [(TcpMode::Refused, default), (TcpMode::Unanswered, default), (TcpMode::Allowed, no_tcp)]
    {
        for control_opens in [true, false] {
            let fixture = fixture_with(mode, config).await;
            let c = &fixture.at_control;
            let w = &fixture.at_worker;
            let (from, to) = if control_opens { (c, w) } else { (w, c) };
            let accepting = from.clone();
            tokio::spawn(async move { accepting.accept().await.map(drop) });
            let (.., first) = exchange_bulk(from, to).await;
            assert!(first < Duration::from_secs(2), "{mode:?}: the first stream took {first:?} to open");
            let (.., second) = exchange_bulk(from, to).await;
            assert!(
                second < Duration::from_millis(200),
                "{mode:?}: the second stream took {second:?} to open although the failure is cached"
            );
            assert_eq!(fixture.tcp_control.connected(), 0);
        }
    }
}

#[tokio::test]
async fn large_transfers_on_a_tcp_link_have_their_own_connections() {
    for (transport, expected) in [(TransportKind::Tls, [1, 2, 3, 3]), (TransportKind::Quic, [1; 4])] {
        let fixture = fixture_over(transport, TcpMode::Allowed).await;
        let mut transfers = Vec::new();
        for connections in expected {
            transfers.push(exchange_bulk(&fixture.at_worker, &fixture.at_control).await);
            assert_eq!(fixture.tcp_control.connected(), connections, "{transport}");
        }

        // A flushing close covers every connection.
        for ((sender, _), ..) in &mut transfers {
            sender.send(1, vec![2; 500_000]).await.unwrap();
        }
        assert!(fixture.at_worker.close_flushed(CloseReason::Shutdown, Duration::from_secs(20)).await);
        for (_, (_, receiver), _) in &mut transfers {
            assert_eq!(receiver.next(&CAPS).await.unwrap().unwrap().body.len(), 500_000);
        }
    }
}

#[tokio::test]
async fn large_transfers_share_a_connection_if_no_other_can_be_opened() {
    let fixture = fixture_over(TransportKind::Tls, TcpMode::Allowed).await;
    let first = exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
    *fixture.tcp_control.mode.lock().unwrap() = TcpMode::Refused;
    let (mut second, _accepted_end, _) = exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
    drop(first);

    fixture.tcp_control.cut_all();
    assert_eq!(second.1.next(&CAPS).await, Err(StreamError::AnnexLost), "the stream did not use the link");
}

/// Starts another control node of the fixture's cluster, as a further backend of a load balancer.
fn other_backend(fixture: &Fixture) -> SocketAddr {
    let other = bind(local("media", "d", Role::Control), &fixture.secret);
    let address = other.local_addr();
    tokio::spawn(async move { other.accept().await });
    address
}

#[tokio::test]
async fn bulk_connection_is_redialled_until_a_load_balancer_picks_the_peer() {
    let log = capture_log();
    for transport in OVER_TCP {
        let fixture = fixture_over(transport, TcpMode::Allowed).await;

        // A load balancer closes a connection whose backend is down.
        let down = tokio::net::TcpListener::bind(loopback()).await.unwrap();
        let backends = [other_backend(&fixture), down.local_addr().unwrap()];
        fixture.tcp_control.backends.lock().unwrap().extend(backends);
        tokio::spawn(async move { drop(down.accept().await) });

        let _streams = exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
        assert!(uses_bulk_connection(&fixture.at_control), "{transport}");
        assert_eq!(fixture.tcp_control.connected(), 3);
    }
    assert_eq!(log.lines(), Vec::<String>::new(), "a misrouted connection is no cause for a warning");
}

#[tokio::test]
async fn bulk_streams_use_the_link_if_a_load_balancer_never_picks_the_peer() {
    let fixture = fixture_over(TransportKind::Tls, TcpMode::Allowed).await;
    fixture.tcp_control.backends.lock().unwrap().extend([other_backend(&fixture); 2 * DIALS_MAX]);

    for _ in 0..2 {
        let _streams = exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
        assert!(!uses_bulk_connection(&fixture.at_control));
    }
    let dials = fixture.tcp_control.connected();
    assert!(dials <= DIALS_MAX, "{dials} dials, although the failure is cached");
}

#[tokio::test]
async fn bulk_streams_use_the_link_if_a_proxy_allows_no_second_connection() {
    for mode in [TcpMode::Refused, TcpMode::Unanswered] {
        let fixture = fixture_over(TransportKind::Tls, mode).await;
        let _streams = exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
        assert!(!uses_bulk_connection(&fixture.at_control), "{mode:?}");
    }
}

#[tokio::test]
async fn tcp_link_to_a_released_version_dials_no_bulk_connection() {
    for transport in OVER_TCP {
        let released = WireRange { min: 1, max: 9 };
        let fixture = linked(transport, TcpMode::Allowed, EndpointConfig::default(), released).await;
        exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
        exchange_bulk(&fixture.at_control, &fixture.at_worker).await;
        assert_eq!(fixture.tcp_control.connected(), 0);
    }
}

#[tokio::test]
async fn lost_bulk_connection_fails_only_its_streams() {
    for transport in TransportKind::ALL {
        let fixture = fixture_over(transport, TcpMode::Allowed).await;
        let c = &fixture.at_control;
        let w = &fixture.at_worker;
        let (mut opened, mut accepted_end, _) = exchange_bulk(w, c).await;
        fixture.tcp_control.cut_all();
        assert_eq!(opened.1.next(&CAPS).await, Err(StreamError::AnnexLost));
        assert_eq!(accepted_end.1.next(&CAPS).await, Err(StreamError::AnnexLost));
        assert_eq!(opened.0.send(1, "more").await, Err(StreamError::AnnexLost));
        assert!(!c.is_closed() && !w.is_closed());
        exchange_bulk(w, c).await;
        assert_eq!(fixture.tcp_control.connected(), 2, "the next stream opened a new bulk connection");
    }
}

#[tokio::test]
async fn both_ends_fall_back_to_quic_after_one_direction_stalls() {
    let fixture = fixture(TcpMode::Allowed).await;
    let c = &fixture.at_control;
    let w = &fixture.at_worker;
    let (mut opened, mut accepted_end, _) = exchange_bulk(w, c).await;
    fixture.tcp_control.cut.lock().unwrap()[0].discards_writes.store(true, Ordering::Release);
    assert_eq!(accepted_end.1.next(&CAPS).await, Err(StreamError::AnnexLost));
    assert_eq!(opened.1.next(&CAPS).await, Err(StreamError::AnnexLost));
    exchange_bulk(w, c).await;
    exchange_bulk(c, w).await;
    for link in [c, w] {
        assert!(parent(link).bulk().current().is_none());
    }
}

/// When a peer is killed, its kernel closes its TCP connections at once but sends nothing on the QUIC link.
/// The loss of the bulk connection must therefore trigger a ping.
#[tokio::test]
async fn losing_a_bulk_connection_pings_the_peer() {
    let fixture = fixture(TcpMode::Allowed).await;
    let c = &fixture.at_control;
    let w = &fixture.at_worker;
    let _streams = exchange_bulk(w, c).await;
    let pings = || w.connection().stats().frame_tx.datagram;
    let (mut sender, _receiver) = c.open(Lane::Event).await.unwrap();
    // Keep the peer sending, so that idleness cannot trigger the ping.
    let keep_sending = async {
        loop {
            sender.send(1, "here").await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
    };
    let pings_before = pings();
    fixture.tcp_control.cut_all();
    let pinged = until("the worker sends a ping", async || pings() != pings_before);
    let either = async {
        tokio::select! {
            biased;
            () = pinged => {}
            () = keep_sending => {}
        }
    };
    timeout(Duration::from_secs(20), either).await.expect("the worker sends a ping");
}

/// A third node, a worker of the same cluster, has learned the identifier of another link's bulk connection
/// and connects with it. That connection must be rejected.
#[tokio::test]
async fn third_party_cannot_attach_to_a_link() {
    for transport in TransportKind::ALL {
        let fixture = fixture_over(transport, TcpMode::Allowed).await;
        let attacker = bind_worker("t", &fixture.secret, &fixture.tcp_control);
        let victim = parent(&fixture.at_control);
        let other = bind(local("media", "d", Role::Control), &fixture.secret);
        let (dialled, accepted) =
            tokio::join!(attacker.dial_over(other.local_addr(), transport), other.accept());
        let _held = accepted.unwrap();
        let name = fixture.control.0.authenticator.bulk_connector.as_ref().unwrap().expect(&victim);
        let own = parent(&dialled.unwrap());
        let tcp = attacker.0.tcp.as_ref().unwrap();
        let mut secured = tcp.connect_bulk(parent(&fixture.at_worker).bulk_route()).await.unwrap();
        let key = own.bulk_key(&name).unwrap();
        let exporter = secured.exporter.unwrap();
        let result = crate::bulk::auth::authenticate_outgoing(&mut secured.io, &name, &key, &exporter).await;
        assert!(result.is_err(), "{result:?}");
        assert!(victim.bulk().current().is_none());
        // The victim's link still works.
        exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
        assert!(victim.bulk().current().is_some());
    }
}

#[tokio::test]
async fn bulk_connections_per_link_are_limited() {
    let fixture = fixture(TcpMode::Allowed).await;
    let local_carrier = parent(&fixture.at_control);
    let remote_carrier = parent(&fixture.at_worker);
    let connector = |endpoint: &Endpoint| endpoint.0.authenticator.bulk_connector.clone().unwrap();
    for _ in 0..10 {
        let name = connector(&fixture.control).expect(&local_carrier);
        connector(&fixture.worker).dial(&Arc::downgrade(&remote_carrier), async { Some(name) }).await;
        assert!((1..=4).contains(&local_carrier.bulk().connection_count()));
    }
    exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
}

#[tokio::test]
async fn bulk_connection_closes_with_its_link() {
    for transport in TransportKind::ALL {
        let reason = CloseReason::Application { code: 3, detail: "moved".into() };
        let fixture = fixture_over(transport, TcpMode::Allowed).await;
        let (mut opened, mut accepted_end, _) = exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
        fixture.at_control.close(reason.clone());
        let closed_here = LinkLost::ClosedHere(reason.clone());
        let closed_by_peer = LinkLost::ClosedByPeer(reason);
        assert_eq!(accepted_end.1.next(&CAPS).await, Err(StreamError::Link(closed_here.clone())));
        assert_eq!(accepted_end.0.send(1, "more").await, Err(StreamError::Link(closed_here)));
        assert_eq!(opened.1.next(&CAPS).await, Err(StreamError::Link(closed_by_peer.clone())));
        assert_eq!(fixture.at_worker.closed().await, closed_by_peer);

        // Dropping all handles also closes the bulk connection and leaves no task running.
        let fixture = fixture_over(transport, TcpMode::Allowed).await;
        let (opened, accepted_end, _) = exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
        drop((opened, fixture.at_worker));
        assert_eq!(fixture.at_control.closed().await, LinkLost::ClosedByPeer(CloseReason::Dropped));
        drop((accepted_end, fixture.at_control));
        for endpoint in [&fixture.worker, &fixture.control] {
            endpoint.close(CloseReason::Shutdown);
            timeout(Duration::from_secs(10), endpoint.wait_idle()).await.unwrap();
        }
    }
}

/// The link is closed while its bulk connection has more than a flow-control window of data to send. All of
/// the data must arrive.
#[tokio::test]
async fn flushing_close_loses_no_data_on_the_bulk_connection() {
    for transport in TransportKind::ALL {
        let fixture = fixture_over(transport, TcpMode::Allowed).await;
        let c = &fixture.at_control;
        let w = &fixture.at_worker;
        exchange_bulk(w, c).await;
        until_idle(&fixture).await;

        let send = async {
            for n in 0..40_u8 {
                let (mut sender, _receiver) = w.open(Lane::Bulk).await.unwrap();
                sender.send(1, vec![n; 100_000]).await.unwrap();
            }
            assert!(w.close_flushed(CloseReason::Shutdown, Duration::from_secs(20)).await);
            assert!(w.open(Lane::Bulk).await.is_err());
        };
        let ((), ()) = tokio::join!(send, async {
            // The streams are accepted after the link has closed.
            assert_eq!(c.closed().await, LinkLost::ClosedByPeer(CloseReason::Shutdown));
            for n in 0..40_u8 {
                let (_, _sender, mut receiver) = c.accept().await.unwrap();
                assert_eq!(receiver.next(&CAPS).await.unwrap().unwrap().body, vec![n; 100_000]);
            }
            assert!(c.accept().await.is_err());
        });
        assert_eq!(fixture.tcp_control.connected(), 1);
    }
}
