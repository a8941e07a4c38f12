//! Tests that the real socket reports closed ports without affecting traffic to other peers.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::task::Wake;

use tokio::time::timeout;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(8);

/// Returns a local address whose port is closed.
fn closed_port(ip: &str) -> SocketAddr {
    let socket = std::net::UdpSocket::bind(format!("{ip}:0")).unwrap();
    let address = socket.local_addr().unwrap();
    drop(socket);
    test_kit::wait_until_unbound(address);
    address
}

fn bind(listen: &str) -> Arc<dyn UdpSocket> {
    TokioNetwork.bind(listen.parse().unwrap()).unwrap()
}

async fn send(socket: &Arc<impl UdpSocket + ?Sized>, destination: SocketAddr, contents: &[u8]) {
    let transmit = Transmit { destination, mark: None, contents, segment_bytes: None, source: None };
    // tokio does not yet know that a newly registered socket is writable.
    while let Err(error) = socket.try_send(&transmit) {
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        timeout(TIMEOUT, socket.clone().writable()).await.unwrap().unwrap();
    }
}

async fn receive(socket: &dyn UdpSocket) -> (SocketAddr, Vec<u8>) {
    let mut bytes = vec![0; 2048];
    let mut received = [Received::default()];
    let receive = poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut bytes)], &mut received));
    let count = timeout(TIMEOUT, receive).await.unwrap().unwrap();
    assert_eq!(count, 1);
    bytes.truncate(received[0].bytes);
    (received[0].source, bytes)
}

#[tokio::test]
async fn closed_port_is_reported_for_ipv4() {
    let socket = bind("127.0.0.1:0");
    let gone = closed_port("127.0.0.1");
    send(&socket, gone, b"anybody there?").await;
    assert_eq!(timeout(TIMEOUT, socket.unreachable()).await, Ok(gone));
}

#[tokio::test]
#[ignore = "needs: IPv6"]
async fn closed_port_is_reported_for_ipv6() {
    for (listen, ip) in [("[::1]:0", "[::1]"), ("[::]:0", "[::1]")] {
        let socket = bind(listen);
        let gone = closed_port(ip);
        send(&socket, gone, b"anybody there?").await;
        assert_eq!(timeout(TIMEOUT, socket.unreachable()).await, Ok(gone), "{listen}");
    }
    // A dual-stack socket reports an IPv4 peer by its IPv4-mapped address.
    let socket = bind("[::]:0");
    let gone = closed_port("127.0.0.1");
    let mapped = SocketAddr::new("::ffff:127.0.0.1".parse().unwrap(), gone.port());
    send(&socket, mapped, b"anybody there?").await;
    assert_eq!(timeout(TIMEOUT, socket.unreachable()).await, Ok(mapped));
}

/// Sending to a closed port causes an ICMP error that fails the socket's next system call. If that call is
/// for a different peer, its datagram must still be delivered.
#[tokio::test]
async fn icmp_errors_do_not_affect_other_peers() {
    let socket = bind("127.0.0.1:0");
    let peer = bind("127.0.0.1:0");
    let gone = closed_port("127.0.0.1");
    let local = socket.local_addr().unwrap();
    let remote = peer.local_addr().unwrap();
    for n in 0..200_u8 {
        // On loopback, the ICMP error has arrived by the time the call returns.
        send(&socket, gone, b"anybody there?").await;
        send(&socket, remote, &[n]).await;
        assert_eq!(receive(&*peer).await, (local, vec![n]));
        send(&peer, local, &[n]).await;
        send(&socket, gone, b"anybody there?").await;
        assert_eq!(receive(&*socket).await, (remote, vec![n]));
    }
    assert_eq!(timeout(TIMEOUT, socket.unreachable()).await, Ok(gone));
}

struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Once the error queue is drained, the socket causes no more wake-ups.
#[tokio::test]
async fn drained_error_queue_causes_no_busy_loop() {
    let socket = bind("127.0.0.1:0");
    let gone = closed_port("127.0.0.1");
    for _ in 0..20 {
        send(&socket, gone, b"anybody there?").await;
    }
    for _ in 0..20 {
        assert_eq!(timeout(TIMEOUT, socket.clone().unreachable()).await, Ok(gone));
    }
    let count = Arc::new(WakeCounter(AtomicUsize::new(0)));
    let waker = count.clone().into();
    let mut cx = Context::from_waker(&waker);
    let (mut hints, mut bytes) = (pin!(socket.clone().unreachable()), [0; 64]);
    let mut poll = || {
        let mut buffers = [IoSliceMut::new(&mut bytes)];
        assert!(socket.poll_recv(&mut cx, &mut buffers, &mut [Received::default()]).is_pending());
        assert!(hints.as_mut().poll(&mut cx).is_pending());
    };
    poll();
    let mut woken = 0;
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(5)).await;
        let before = std::mem::replace(&mut woken, count.0.load(Ordering::Relaxed));
        if woken > before {
            poll();
        }
    }
    assert!(woken <= 2, "{woken} spurious wake-ups");
}

/// After a socket error, tokio considers the socket permanently writable. `writable` must still wait while
/// the send buffer is full.
#[tokio::test]
async fn writable_waits_on_full_buffer_after_an_error() {
    let socket = bind("127.0.0.1:0");
    let gone = closed_port("127.0.0.1");
    send(&socket, gone, b"anybody there?").await;
    assert_eq!(timeout(TIMEOUT, socket.unreachable()).await, Ok(gone));

    let inner = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let state = UdpSocketState::new((&inner).into()).unwrap();
    error_queue::enable(&inner).unwrap();
    let io = tokio::net::UdpSocket::from_std(inner).unwrap();
    let socket = Arc::new(TokioSocket { io, state, is_full: AtomicBool::new(false) });
    send(&socket, gone, b"anybody there?").await;
    assert_eq!(timeout(TIMEOUT, socket.clone().unreachable()).await, Ok(gone));
    // Simulate a full buffer: tokio clears the write readiness, but keeps the readiness caused by the error.
    let blocked = || Err::<(), _>(io::ErrorKind::WouldBlock.into());
    assert!(socket.io.try_io(Interest::WRITABLE, blocked).is_err());
    socket.is_full.store(true, Ordering::Relaxed);
    let start = tokio::time::Instant::now();
    socket.clone().writable().await.unwrap();
    assert!(start.elapsed() >= FULL_BUFFER_BACKOFF);
    assert!(!socket.is_full.load(Ordering::Relaxed));
}

/// When a receive call fills fewer buffers than it could, the socket is assumed to be empty. A datagram that
/// arrives at that moment, or is queued behind an error, must still be received without waiting for the next
/// datagram.
#[tokio::test]
async fn short_batch_does_not_delay_later_datagrams() {
    const ROUNDS: u32 = 2_000;
    let socket = bind("127.0.0.1:0");
    let gone = closed_port("127.0.0.1");
    let to = socket.local_addr().unwrap();
    let (taken, may_send) = std::sync::mpsc::sync_channel(1);
    let sender = std::thread::spawn(move || {
        let peer = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        for round in 0..ROUNDS {
            // Send one to seven datagrams per round, and start the next round once all were received.
            let count = round % 7 + 1;
            for _ in 0..count {
                peer.send_to(&round.to_be_bytes(), to).unwrap();
            }
            may_send.recv().unwrap();
        }
    });
    for round in 0..ROUNDS {
        if round % 5 == 0 {
            send(&socket, gone, b"anybody there?").await;
        }
        let mut left = (round % 7 + 1) as usize;
        while left > 0 {
            let mut bytes = [[0; 64]; 4];
            let mut received = [Received::default(); 4];
            let mut buffers = bytes.each_mut().map(|bytes| IoSliceMut::new(bytes));
            let receive = poll_fn(|cx| socket.poll_recv(cx, &mut buffers, &mut received));
            left -= timeout(TIMEOUT, receive).await.expect("the datagram arrives in time").unwrap();
        }
        taken.send(()).unwrap();
    }
    sender.join().unwrap();
}
