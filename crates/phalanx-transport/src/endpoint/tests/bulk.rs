//! Tests of bulk connections: when they are used, the fallback to QUIC, and the rejection of third parties.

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
use crate::network::{Connecting, Tcp, TcpListener, UdpSocket};
use crate::quic::carrier::QuicCarrier;
use crate::{FrameReceiver, StreamError};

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
    mode: TcpMode,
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
        Arc::new(Self { mode, connected: AtomicUsize::new(0), cut: StdMutex::default() })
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
        let connecting = TokioNetwork.tcp().unwrap().connect(from, address);
        Box::pin(async move {
            match tcp_control.mode {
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
    let secret = secret();
    let tcp_control = TcpControl::new(mode);
    let control = bind_with(config, local("media", "c", Role::Control), &secret, Arc::new(AdmitAll));
    let worker = bind_worker("w", &secret, &tcp_control);
    let (dialled, accepted) = tokio::join!(worker.dial(control.local_addr()), control.accept());
    let at_worker = dialled.unwrap();
    let at_control = accepted.unwrap();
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

fn carrier(endpoint: &Endpoint) -> Arc<QuicCarrier> {
    endpoint.evidence().carriers().pop().unwrap()
}

#[tokio::test]
async fn bulk_streams_from_either_end_share_one_tcp_connection() {
    for control_first in [true, false] {
        let fixture = fixture(TcpMode::Allowed).await;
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
                _ = exchange_bulk(from, to) => {}
                other = opener_accepts => panic!("accepted an unexpected stream: {other:?}"),
            }
        }
        assert_eq!(fixture.tcp_control.connected(), 1);
        assert_eq!((c.transport(), w.transport()), (Some(TransportKind::Quic), Some(TransportKind::Quic)));
    }
}

#[tokio::test]
async fn prepared_connection_carries_the_peers_stream() {
    for waits in [true, false] {
        let fixture = fixture(TcpMode::Allowed).await;
        let c = &fixture.at_control;
        let w = &fixture.at_worker;
        let accepting = c.clone();
        tokio::spawn(async move { accepting.accept().await.map(drop) });
        w.prepare_bulk();
        let current = || carrier(&fixture.control).bulk().current();
        // Without the wait, both ends start an attempt at once.
        if waits {
            until("the bulk connection is up", async || current().is_some()).await;
        }
        let _streams = exchange_bulk(c, w).await;
        assert_eq!(current().unwrap().idle_since(), None, "the stream uses the bulk connection");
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
async fn lost_bulk_connection_fails_only_its_streams() {
    let fixture = fixture(TcpMode::Allowed).await;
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
    for endpoint in [&fixture.control, &fixture.worker] {
        assert!(carrier(endpoint).bulk().current().is_none());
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
    let link = carrier(&fixture.worker);
    let pings = || link.connection().stats().frame_tx.datagram;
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
    let fixture = fixture(TcpMode::Allowed).await;
    let attacker = bind_worker("t", &fixture.secret, &fixture.tcp_control);
    let victim = carrier(&fixture.control);
    let other = bind(local("media", "d", Role::Control), &fixture.secret);
    let (dialled, accepted) = tokio::join!(attacker.dial(other.local_addr()), other.accept());
    let _held = (dialled.unwrap(), accepted.unwrap());
    let name = fixture.control.0.authenticator.bulk_connector.as_ref().unwrap().expect(&victim);
    let own = carrier(&attacker);
    let tcp = attacker.0.tcp.as_ref().unwrap();
    let mut secured = tcp.connect_bulk(fixture.control.local_addr()).await.unwrap();
    let key = own.bulk_key(&name).unwrap();
    let exporter = secured.exporter.unwrap();
    let result = crate::auth::bulk::authenticate_outgoing(&mut secured.io, &name, &key, &exporter).await;
    assert!(result.is_err(), "{result:?}");
    assert!(victim.bulk().current().is_none());
    // The victim's link still works.
    exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
    assert!(victim.bulk().current().is_some());
}

#[tokio::test]
async fn bulk_connections_per_link_are_limited() {
    let fixture = fixture(TcpMode::Allowed).await;
    let local_carrier = carrier(&fixture.control);
    let remote_carrier = carrier(&fixture.worker);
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
    let reason = CloseReason::Application { code: 3, detail: "moved".into() };
    let fixture = fixture(TcpMode::Allowed).await;
    let (mut opened, mut accepted_end, _) = exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
    fixture.at_control.close(reason.clone());
    let closed_here = LinkLost::ClosedHere(reason.clone());
    let closed_by_peer = LinkLost::ClosedByPeer(reason);
    assert_eq!(accepted_end.1.next(&CAPS).await, Err(StreamError::Link(closed_here.clone())));
    assert_eq!(accepted_end.0.send(1, "more").await, Err(StreamError::Link(closed_here)));
    assert_eq!(opened.1.next(&CAPS).await, Err(StreamError::Link(closed_by_peer.clone())));
    assert_eq!(fixture.at_worker.closed().await, closed_by_peer);

    // Dropping all handles also closes the bulk connection and leaves no task running.
    let fixture = self::fixture(TcpMode::Allowed).await;
    let (opened, accepted_end, _) = exchange_bulk(&fixture.at_worker, &fixture.at_control).await;
    drop((opened, fixture.at_worker));
    assert_eq!(fixture.at_control.closed().await, LinkLost::ClosedByPeer(CloseReason::Dropped));
    drop((accepted_end, fixture.at_control));
    for endpoint in [&fixture.worker, &fixture.control] {
        endpoint.close(CloseReason::Shutdown);
        timeout(Duration::from_secs(10), endpoint.wait_idle()).await.unwrap();
    }
}

/// The link is closed while its bulk connection has more than a flow-control window of data to send. All of
/// the data must arrive.
#[tokio::test]
async fn flushing_close_loses_no_data_on_the_bulk_connection() {
    let fixture = fixture(TcpMode::Allowed).await;
    let c = &fixture.at_control;
    let w = &fixture.at_worker;
    exchange_bulk(w, c).await;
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
