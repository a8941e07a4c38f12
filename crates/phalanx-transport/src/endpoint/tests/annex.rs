//! Tests of bulk connections: when they are used, the fallback to QUIC, and the rejection of third parties.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::network::{Connecting, Tcp, TcpListener, UdpSocket};
use crate::quic::carrier::QuicCarrier;
use crate::{FrameReceiver, StreamError};

static CAPS: FrameCaps = FrameCaps::new().with(1, 4 << 20);

/// How the test network treats outgoing TCP connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Through,
    Refused,
    /// The connection attempt hangs, as behind a firewall that drops packets.
    Unanswered,
}

/// The shared state of a real network whose TCP connections are counted and can be cut or refused.
struct Wires {
    mode: Mode,
    connected: AtomicUsize,
    cut: StdMutex<Vec<Arc<Cut>>>,
}

/// A switch that breaks one TCP connection.
#[derive(Default)]
struct Cut {
    is_cut: AtomicBool,
    reader: AtomicWaker,
}

struct Wire {
    io: Box<dyn ByteStream>,
    cut: Arc<Cut>,
}

impl Wires {
    fn new(mode: Mode) -> Arc<Self> {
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

struct Around(Arc<Wires>);

impl Network for Around {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        TokioNetwork.bind(listen)
    }

    fn tcp(&self) -> Option<Arc<dyn Tcp>> {
        Some(Arc::new(Self(self.0.clone())))
    }
}

impl Tcp for Around {
    fn listen(&self, listen: SocketAddr) -> io::Result<Box<dyn TcpListener>> {
        TokioNetwork.tcp().unwrap().listen(listen)
    }

    fn connect(&self, from: IpAddr, address: SocketAddr) -> Connecting {
        let (wires, connecting) = (self.0.clone(), TokioNetwork.tcp().unwrap().connect(from, address));
        Box::pin(async move {
            match wires.mode {
                Mode::Through => {}
                Mode::Refused => return Err(io::ErrorKind::ConnectionRefused.into()),
                Mode::Unanswered => std::future::pending().await,
            }
            let (io, cut) = (connecting.await?, Arc::new(Cut::default()));
            wires.connected.fetch_add(1, Ordering::Relaxed);
            wires.cut.lock().unwrap().push(cut.clone());
            Ok(Box::new(Wire { io, cut }) as Box<dyn ByteStream>)
        })
    }
}

impl AsyncRead for Wire {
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

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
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
struct Scene {
    control: Endpoint,
    worker: Endpoint,
    at_control: Link,
    at_worker: Link,
    wires: Arc<Wires>,
    secret: Secret,
}

fn bind_worker(name: &str, secret: &Secret, wires: &Arc<Wires>) -> Endpoint {
    let prover = prover(local("media", name, Role::Worker), secret.worker_credential(), Arc::new(AdmitAll));
    let config = EndpointConfig { listen_tls: false, listen_websocket: false, ..EndpointConfig::default() };
    let seams = Seams { network: &Around(wires.clone()), ..Seams::real() };
    Endpoint::bind_unchecked(config, prover, here(), &seams).unwrap()
}

async fn scene_of(mode: Mode, config: EndpointConfig) -> Scene {
    let (secret, wires) = (secret(), Wires::new(mode));
    let control = bind_with(config, local("media", "c", Role::Control), &secret, Arc::new(AdmitAll));
    let worker = bind_worker("w", &secret, &wires);
    let (dialled, accepted) = tokio::join!(worker.dial(control.local_addr()), control.accept());
    let (at_worker, at_control) = (dialled.unwrap(), accepted.unwrap());
    // Only bulk connections arrive from now on, and `accept` must not return them.
    let accepting = control.clone();
    tokio::spawn(async move {
        let accepted = accepting.accept().await;
        assert!(accepted.is_none(), "a bulk connection was returned as a link: {accepted:?}");
    });
    Scene { control, worker, at_control, at_worker, wires, secret }
}

async fn scene(mode: Mode) -> Scene {
    scene_of(mode, EndpointConfig::default()).await
}

/// Opens a bulk stream from `from` to `to` and sends one frame in each direction. Returns both ends of the
/// stream and the time it took to open.
async fn stream(
    from: &Link,
    to: &Link,
) -> ((FrameSender, FrameReceiver), (FrameSender, FrameReceiver), Duration) {
    let ask = async {
        let begin = Instant::now();
        let (mut sender, mut receiver) = from.open(Lane::Bulk).await.unwrap();
        let took = begin.elapsed();
        sender.send(1, vec![1; 3 << 20]).await.unwrap();
        assert_eq!(receiver.next(&CAPS).await.unwrap().unwrap().body, "got it");
        ((sender, receiver), took)
    };
    let answer = async {
        let (lane, mut sender, mut receiver) = to.accept().await.unwrap();
        assert_eq!(lane, Lane::Bulk);
        assert_eq!(receiver.next(&CAPS).await.unwrap().unwrap().body.len(), 3 << 20);
        sender.send(1, "got it").await.unwrap();
        (sender, receiver)
    };
    let both = async { tokio::join!(ask, answer) };
    let ((asked, took), answered) = timeout(Duration::from_secs(20), both).await.unwrap();
    (asked, answered, took)
}

fn carrier(endpoint: &Endpoint) -> Arc<QuicCarrier> {
    endpoint.evidence().carriers().pop().unwrap()
}

#[tokio::test]
async fn bulk_goes_over_tcp_whoever_begins_and_one_connection_does() {
    for control_first in [true, false] {
        let scene = scene(Mode::Through).await;
        let (c, w) = (&scene.at_control, &scene.at_worker);
        assert_eq!(scene.wires.connected(), 0, "an idle link has no bulk connection");
        for control_opens in [control_first, !control_first, control_first] {
            let (from, to) = if control_opens { (c, w) } else { (w, c) };
            // Both ends must call `accept`, as nodes do, because the bulk connection is negotiated over a
            // stream.
            let opener_accepts = async { from.accept().await.map(drop) };
            tokio::select! {
                biased;
                _ = stream(from, to) => {}
                other = opener_accepts => panic!("accepted an unexpected stream: {other:?}"),
            }
        }
        assert_eq!(scene.wires.connected(), 1);
        assert_eq!((c.transport(), w.transport()), (Some(TransportKind::Quic), Some(TransportKind::Quic)));
    }
}

#[tokio::test]
async fn where_tcp_does_not_get_through_bulk_goes_over_quic_soon_and_then_at_once() {
    let silent = EndpointConfig { listen_tls: false, listen_websocket: false, ..EndpointConfig::default() };
    let usual = EndpointConfig::default();
    for (mode, config) in [(Mode::Refused, usual), (Mode::Unanswered, usual), (Mode::Through, silent)] {
        for control_opens in [true, false] {
            let scene = scene_of(mode, config).await;
            let (c, w) = (&scene.at_control, &scene.at_worker);
            let (from, to) = if control_opens { (c, w) } else { (w, c) };
            let accepting = from.clone();
            tokio::spawn(async move { accepting.accept().await.map(drop) });
            let (.., first) = stream(from, to).await;
            assert!(first < Duration::from_secs(2), "{mode:?}: the first stream took {first:?} to open");
            let (.., second) = stream(from, to).await;
            assert!(
                second < Duration::from_millis(200),
                "{mode:?}: the second stream took {second:?} to open although the failure is cached"
            );
            assert_eq!(scene.wires.connected(), 0);
        }
    }
}

#[tokio::test]
async fn a_lost_annex_fails_its_streams_and_nothing_else() {
    let scene = scene(Mode::Through).await;
    let (c, w) = (&scene.at_control, &scene.at_worker);
    let (mut asked, mut answered, _) = stream(w, c).await;
    scene.wires.cut_all();
    assert_eq!(asked.1.next(&CAPS).await, Err(StreamError::AnnexLost));
    assert_eq!(answered.1.next(&CAPS).await, Err(StreamError::AnnexLost));
    assert_eq!(asked.0.send(1, "more").await, Err(StreamError::AnnexLost));
    assert!(!c.is_closed() && !w.is_closed());
    stream(w, c).await;
    assert_eq!(scene.wires.connected(), 2, "the next stream opened a new bulk connection");
}

/// When a peer is killed, its kernel closes its TCP connections at once but sends nothing on the QUIC link.
#[tokio::test]
async fn who_loses_an_annex_asks_whether_the_peer_lives() {
    let scene = scene(Mode::Through).await;
    let (c, w) = (&scene.at_control, &scene.at_worker);
    let _streams = stream(w, c).await;
    let link = carrier(&scene.worker);
    let asked = || link.connection().stats().frame_tx.datagram;
    let (mut sender, _receiver) = c.open(Lane::Event).await.unwrap();
    // Keep the peer sending, so that idleness cannot trigger the ping.
    let speak = async {
        loop {
            sender.send(1, "here").await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
    };
    let asked_before = asked();
    scene.wires.cut_all();
    let is_asked = async {
        while asked() == asked_before {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let either = async {
        tokio::select! {
            biased;
            () = is_asked => {}
            () = speak => {}
        }
    };
    timeout(Duration::from_secs(20), either).await.expect("the worker sends a ping");
}

/// Another worker of the same cluster has obtained the bulk connection's name and presents it.
#[tokio::test]
async fn nobody_attaches_to_a_link_that_is_not_its_own() {
    let scene = scene(Mode::Through).await;
    let (thief, victim) = (bind_worker("t", &scene.secret, &scene.wires), carrier(&scene.control));
    let other = bind(local("media", "d", Role::Control), &scene.secret);
    let (dialled, accepted) = tokio::join!(thief.dial(other.local_addr()), other.accept());
    let _held = (dialled.unwrap(), accepted.unwrap());
    let name = scene.control.0.prover.annexes.as_ref().unwrap().expect(&victim);
    let (own, tcp) = (carrier(&thief), thief.0.tcp.as_ref().unwrap());
    let mut secured = tcp.connect_annex(scene.control.local_addr()).await.unwrap();
    let (key, exporter) = (own.annex_key(&name).unwrap(), secured.exporter.unwrap());
    let shown = crate::prove::annex::show(&mut secured.io, &name, &key, &exporter).await;
    assert!(shown.is_err(), "{shown:?}");
    assert!(victim.annex().current().is_none());
    // The victim's link still works.
    stream(&scene.at_worker, &scene.at_control).await;
    assert!(victim.annex().current().is_some());
}

#[tokio::test]
async fn a_peer_cannot_pile_up_annexes() {
    let scene = scene(Mode::Through).await;
    let (here, there) = (carrier(&scene.control), carrier(&scene.worker));
    let annexes = |endpoint: &Endpoint| endpoint.0.prover.annexes.clone().unwrap();
    for _ in 0..10 {
        let name = annexes(&scene.control).expect(&here);
        annexes(&scene.worker).dial(&Arc::downgrade(&there), name).await;
        assert!((1..=4).contains(&here.annex().tended()));
    }
    stream(&scene.at_worker, &scene.at_control).await;
}

#[tokio::test]
async fn the_annex_ends_with_its_link() {
    let reason = CloseReason::Application { code: 3, detail: "moved".into() };
    let scene = scene(Mode::Through).await;
    let (mut asked, mut answered, _) = stream(&scene.at_worker, &scene.at_control).await;
    scene.at_control.close(reason.clone());
    let (here, there) = (LinkLost::ClosedHere(reason.clone()), LinkLost::ClosedByPeer(reason));
    assert_eq!(answered.1.next(&CAPS).await, Err(StreamError::Link(here.clone())));
    assert_eq!(answered.0.send(1, "more").await, Err(StreamError::Link(here)));
    assert_eq!(asked.1.next(&CAPS).await, Err(StreamError::Link(there.clone())));
    assert_eq!(scene.at_worker.closed().await, there);

    // Dropping all handles also closes the bulk connection and leaves no task running.
    let scene = self::scene(Mode::Through).await;
    let (asked, answered, _) = stream(&scene.at_worker, &scene.at_control).await;
    drop((asked, scene.at_worker));
    assert_eq!(scene.at_control.closed().await, LinkLost::ClosedByPeer(CloseReason::Dropped));
    drop((answered, scene.at_control));
    for endpoint in [&scene.worker, &scene.control] {
        endpoint.close(CloseReason::Shutdown);
        timeout(Duration::from_secs(10), endpoint.wait_idle()).await.unwrap();
    }
}

/// The bulk connection has more than a flow-control window of data to carry when the link is closed.
#[tokio::test]
async fn a_close_that_flushes_loses_nothing_on_the_annex() {
    let scene = scene(Mode::Through).await;
    let (c, w) = (&scene.at_control, &scene.at_worker);
    stream(w, c).await;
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
    assert_eq!(scene.wires.connected(), 1);
}
