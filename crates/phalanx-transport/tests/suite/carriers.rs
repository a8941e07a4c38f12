//! Tests of a link's guarantees. Each test body runs over every transport on real sockets, and in memory.

// Test helpers may panic, like the tests themselves.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use phalanx_base::{Boot, Entropy, Generation, Lane, NodeId, Role, TransportKind};
use phalanx_transport::{
    AdmitAll, CloseReason, DatagramError, Endpoint, EndpointConfig, FRAME_BYTES_MAX, Frame, FrameCaps,
    FrameError, Link, LinkLost, LocalNode, Peer, Seams, Secret, StreamError, SystemEntropy, WireRange,
};

static CAPS: FrameCaps = FrameCaps::new().with(1, 64).with(2, 4 * 1024 * 1024);

/// Both ends of a link, and the endpoints that must stay alive with them.
struct Ends {
    a: Link,
    b: Link,
    _endpoints: Vec<Endpoint>,
}

fn boot(name: &str) -> Boot {
    Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) }
}

/// Creates a link over `transport` whose acceptor speaks only wire version 1, like the in-memory link.
async fn over(transport: TransportKind) -> Ends {
    link(transport, WireRange { min: 1, max: 1 }).await
}

async fn link(transport: TransportKind, acceptor_wire: WireRange) -> Ends {
    test_kit::start_watchdog();
    let entropy: Arc<dyn Entropy> = Arc::new(SystemEntropy::new());
    let secret = Secret::generate(&*entropy);
    let bind = |name, role, wire| {
        let local = LocalNode { cluster: "media".into(), boot: boot(name), role };
        let (config, listen) = (EndpointConfig::default(), "127.0.0.1:0".parse().unwrap());
        let admit = Arc::new(AdmitAll);
        Endpoint::bind_speaking(wire, config, local, (&secret).into(), listen, &Seams::real(), admit).unwrap()
    };
    let dialler = bind("a", Role::Control, WireRange::SUPPORTED);
    dialler.follow(Generation::from_u64(7));
    let acceptor = bind("b", Role::Worker, acceptor_wire);
    let dial = dialler.dial_over(acceptor.local_addr(), transport);
    let (a, b) = tokio::join!(dial, acceptor.accept());
    Ends { a: a.unwrap(), b: b.unwrap(), _endpoints: vec![dialler, acceptor] }
}

fn in_memory() -> Ends {
    let peer = |name, role, dialled| Peer { boot: boot(name), role, remote: None, dialled, wire: 1 };
    let (a, b) = Link::pair(peer("a", Role::Control, false), peer("b", Role::Worker, true));
    Ends { a, b, _endpoints: Vec::new() }
}

#[tokio::test]
async fn introduction_carries_previous_boot_and_observed_address() {
    for transport in [TransportKind::Quic, TransportKind::Tls, TransportKind::WebSocket] {
        let ends = link(transport, WireRange::SUPPORTED).await;
        let (from_b, from_a) = (ends.a.introduction(), ends.b.introduction());
        assert_eq!((from_a.previous, from_b.previous), (Some(Generation::from_u64(7)), None));
        assert_eq!((from_a.seen_at, from_b.seen_at), (ends.a.peer().remote, ends.b.peer().remote));
        assert!(from_a.seen_at.is_some() && from_b.seen_at.is_some(), "{transport}");
    }
}

macro_rules! on_every_carrier {
    ($($(#[$doc:meta])* async fn $name:ident($ends:ident: Ends) $body:block)*) => {
        $(
            $(#[$doc])*
            mod $name {
                use super::*;

                async fn body($ends: Ends) $body

                #[tokio::test]
                async fn quic() {
                    body(over(TransportKind::Quic).await).await;
                }

                #[tokio::test]
                async fn tls() {
                    body(over(TransportKind::Tls).await).await;
                }

                #[tokio::test]
                async fn websocket() {
                    body(over(TransportKind::WebSocket).await).await;
                }

                #[tokio::test]
                async fn memory() {
                    body(in_memory()).await;
                }
            }
        )*
    };
}

on_every_carrier! {
    async fn each_end_knows_the_other(ends: Ends) {
        let (b, a) = (ends.a.peer(), ends.b.peer());
        assert_eq!((b.boot.node.as_str(), b.role, b.dialled), ("b", Role::Worker, true));
        assert_eq!((a.boot.node.as_str(), a.role, a.dialled), ("a", Role::Control, false));
        assert_eq!((ends.a.wire(), ends.b.wire()), (1, 1), "the highest common version is used");
        assert!(ends.a.introduction().is_empty(), "an older version sends no introduction");
        assert_ne!(ends.a.id(), ends.b.id());
        assert_eq!(ends.a.clone().id(), ends.a.id());
    }

    async fn peer_answers_until_the_link_closes(ends: Ends) {
        for end in [&ends.a, &ends.b] {
            assert!(end.answers(Duration::from_secs(10)).await);
        }
        ends.a.close(CloseReason::Shutdown);
        assert!(!ends.a.answers(Duration::from_secs(10)).await);
        ends.b.closed().await;
        assert!(!ends.b.answers(Duration::from_secs(10)).await);
    }

    async fn frames_round_trip_on_each_lane(ends: Ends) {
        for lane in Lane::ALL {
            for (from, to) in [(&ends.a, &ends.b), (&ends.b, &ends.a)] {
                let (mut request, mut response) = from.open(lane).await.unwrap();
                request.send(1, "ping").await.unwrap();
                request.finish().unwrap();
                assert_eq!(request.send(1, "late").await, Err(StreamError::Finished));
                let (arrived, mut reply, mut incoming) = to.accept().await.unwrap();
                assert_eq!(arrived, lane);
                assert_eq!(incoming.next(&CAPS).await, Ok(Some(Frame::new(1, "ping"))));
                assert_eq!(incoming.next(&CAPS).await, Ok(None));
                assert_eq!(incoming.next(&CAPS).await, Ok(None), "the end of the stream is permanent");
                let large = Frame::new(2, vec![5; 3_000_000]);
                let (sent, got) =
                    tokio::join!(reply.send(large.kind, large.body.clone()), response.next(&CAPS));
                assert_eq!((sent, got), (Ok(()), Ok(Some(large))));
            }
        }
    }

    async fn many_tiny_frames_arrive_in_order(ends: Ends) {
        let frames: Vec<Frame> =
            (0..20_000_u32).map(|n| Frame::new(1, n.to_le_bytes().to_vec())).collect();
        let (mut sender, _receiver) = ends.a.open(Lane::Event).await.unwrap();
        let send = async {
            for batch in frames.chunks(500) {
                sender.send_all(batch).await.unwrap();
            }
            drop(sender);
        };
        let receive = async {
            let (_, _sender, mut receiver) = ends.b.accept().await.unwrap();
            let mut got = Vec::new();
            while let Some(frame) = receiver.next(&CAPS).await.unwrap() {
                got.push(frame);
            }
            got
        };
        let ((), got) = tokio::join!(send, receive);
        assert!(got == frames, "dropping the sender must finish the stream cleanly; received {} frames", got.len());
    }

    async fn invalid_frames_are_rejected_without_closing_the_link(ends: Ends) {
        for (frame, error) in [
            (Frame::new(1, vec![0; 65]), FrameError::TooLarge { kind: 1, bytes: 65, bytes_max: 64 }),
            (Frame::new(9, ""), FrameError::UnknownKind { kind: 9 }),
        ] {
            let (mut sender, _receiver) = ends.a.open(Lane::Request).await.unwrap();
            sender.send_all(&[Frame::new(1, "fine"), frame]).await.unwrap();
            let (_, _sender, mut receiver) = ends.b.accept().await.unwrap();
            assert_eq!(receiver.next(&CAPS).await, Ok(Some(Frame::new(1, "fine"))));
            assert_eq!(receiver.next(&CAPS).await, Err(StreamError::Frame(error)));
            assert_eq!(receiver.next(&CAPS).await, Err(StreamError::Frame(error)), "the error is permanent");
            // The sender learns that the receiver has stopped reading.
            let send_error = loop {
                if let Err(error) = sender.send(1, "more").await {
                    break error;
                }
                tokio::task::yield_now().await;
            };
            assert_eq!(send_error, StreamError::Stopped);
        }
        let (mut sender, _receiver) = ends.a.open(Lane::Request).await.unwrap();
        let too_long = vec![0; FRAME_BYTES_MAX as usize + 1];
        assert!(matches!(sender.send(2, too_long).await, Err(StreamError::Frame(_))));
        sender.send(1, "still here").await.unwrap();
        let (_, _sender, mut receiver) = ends.b.accept().await.unwrap();
        assert_eq!(receiver.next(&CAPS).await, Ok(Some(Frame::new(1, "still here"))));
    }

    /// `next` is cancelled repeatedly while a long frame arrives in pieces. The frame must still be received
    /// intact.
    async fn cancelled_receive_loses_no_data(ends: Ends) {
        let large = Frame::new(2, vec![7; 3_000_000]);
        let (mut sender, _receiver) = ends.a.open(Lane::Bulk).await.unwrap();
        let receive = async {
            let (_, _sender, mut receiver) = ends.b.accept().await.unwrap();
            let mut cancelled = 0;
            loop {
                tokio::select! {
                    biased;
                    frame = receiver.next(&CAPS) => return (frame.unwrap().unwrap(), cancelled),
                    () = tokio::task::yield_now() => cancelled += 1,
                }
            }
        };
        let (sent, (got, cancelled)) = tokio::join!(sender.send(2, large.body.clone()), receive);
        assert!(sent.is_ok() && got == large && cancelled > 1, "cancelled {cancelled} times");
    }

    /// A send is cancelled while the window is full. Its frame still arrives complete, and before the next
    /// one.
    async fn cancelled_send_does_not_corrupt_frames(ends: Ends) {
        let large = Frame::new(2, vec![7; 3_000_000]);
        let (mut sender, _receiver) = ends.a.open(Lane::Bulk).await.unwrap();
        tokio::select! {
            biased;
            sent = sender.send(2, large.body.clone()) => panic!("the send must block on flow control: {sent:?}"),
            () = tokio::task::yield_now() => {}
        }
        let receive = async {
            let (_, _sender, mut receiver) = ends.b.accept().await.unwrap();
            [receiver.next(&CAPS).await, receiver.next(&CAPS).await]
        };
        let (sent, got) = tokio::join!(sender.send(1, "next"), receive);
        assert_eq!(sent, Ok(()));
        assert_eq!(got, [Ok(Some(large)), Ok(Some(Frame::new(1, "next")))]);
    }

    async fn stream_reset_reaches_the_peer(ends: Ends) {
        let (mut sender, _receiver) = ends.a.open(Lane::Request).await.unwrap();
        sender.send(1, "begun").await.unwrap();
        let (_, _sender, mut receiver) = ends.b.accept().await.unwrap();
        assert_eq!(receiver.next(&CAPS).await, Ok(Some(Frame::new(1, "begun"))));
        sender.reset();
        assert_eq!(receiver.next(&CAPS).await, Err(StreamError::Reset));
        assert_eq!(sender.send(1, "late").await, Err(StreamError::Finished));

        // After a cancelled send, dropping the sender resets the stream, so the peer cannot mistake the
        // partial data for a clean end.
        let (mut sender, _receiver) = ends.a.open(Lane::Request).await.unwrap();
        tokio::select! {
            biased;
            sent = sender.send(2, vec![7; 3_000_000]) => panic!("the send must block on flow control: {sent:?}"),
            () = tokio::task::yield_now() => {}
        }
        let (_, _sender, mut receiver) = ends.b.accept().await.unwrap();
        drop(sender);
        assert_eq!(receiver.next(&CAPS).await, Err(StreamError::Reset));
    }

    async fn datagrams_are_delivered_in_both_directions(ends: Ends) {
        for (from, to) in [(&ends.a, &ends.b), (&ends.b, &ends.a)] {
            assert!(from.datagram_bytes_max() >= 1100);
            let long = Bytes::from(vec![3; from.datagram_bytes_max()]);
            from.send_datagram(Bytes::from_static(b"gossip")).unwrap();
            from.send_datagram(long.clone()).unwrap();
            assert_eq!(to.recv_datagram().await, Ok(Bytes::from_static(b"gossip")));
            assert_eq!(to.recv_datagram().await, Ok(long));
            let too_long = Bytes::from(vec![3; 8_000]);
            let error = from.send_datagram(too_long).unwrap_err();
            assert!(matches!(error, DatagramError::TooLarge { bytes: 8_000, .. }), "{error}");
        }
    }

    async fn unread_datagrams_are_dropped(ends: Ends) {
        for n in 0..1_000_u32 {
            ends.a.send_datagram([n.to_le_bytes().to_vec(), vec![0; 1_000]].concat().into()).unwrap();
            tokio::task::yield_now().await;
        }
        let mut kept = 0;
        loop {
            // The last datagram can be lost like any other, in which case it is sent again.
            match tokio::time::timeout(Duration::from_secs(1), ends.b.recv_datagram()).await {
                Ok(datagram) if datagram.clone().unwrap().starts_with(&999_u32.to_le_bytes()) => break,
                Ok(_) => kept += 1,
                Err(_elapsed) => {
                    ends.a.send_datagram(999_u32.to_le_bytes().to_vec().into()).unwrap();
                }
            }
        }
        assert!(kept < 200, "{kept} kilobytes were kept");
    }

    async fn both_ends_learn_why_a_link_is_closed(ends: Ends) {
        let (mut sender, mut receiver) = ends.a.open(Lane::Control).await.unwrap();
        sender.send(1, "hello").await.unwrap();
        let (_, mut reply, mut incoming) = ends.b.accept().await.unwrap();
        assert_eq!(incoming.next(&CAPS).await, Ok(Some(Frame::new(1, "hello"))));
        assert!(!ends.a.is_closed() && ends.b.close_reason().is_none());

        let reason = CloseReason::Application { code: 42, detail: "moved away".into() };
        ends.a.close(reason.clone());
        ends.a.close(CloseReason::Shutdown);
        let (closed_here, closed_by_peer) = (LinkLost::ClosedHere(reason.clone()), LinkLost::ClosedByPeer(reason));
        assert_eq!(tokio::join!(ends.a.closed(), ends.b.closed()), (closed_here.clone(), closed_by_peer.clone()));
        assert_eq!((ends.a.close_reason(), ends.b.close_reason()), (Some(closed_here.clone()), Some(closed_by_peer.clone())));
        for (link, lost, sender, receiver) in [
            (&ends.a, closed_here, &mut sender, &mut receiver),
            (&ends.b, closed_by_peer, &mut reply, &mut incoming),
        ] {
            assert!(link.is_closed());
            assert_eq!(link.open(Lane::Bulk).await.unwrap_err(), lost);
            assert_eq!(link.accept().await.unwrap_err(), lost);
            assert_eq!(link.recv_datagram().await.unwrap_err(), lost);
            assert_eq!(link.send_datagram(Bytes::new()), Err(DatagramError::Link(lost.clone())));
            assert_eq!(sender.send(1, "x").await, Err(StreamError::Link(lost.clone())));
            assert_eq!(receiver.next(&CAPS).await, Err(StreamError::Link(lost)));
        }
    }

    /// A link is closed while it has more data in flight than one flow-control window. No data may be lost:
    /// the peer must be able to read the rest after the close.
    async fn flushing_close_loses_no_sent_data(ends: Ends) {
        let (mut kept, _kept) = ends.a.open(Lane::Control).await.unwrap();
        let reason = CloseReason::Application { code: 7, detail: "moved".into() };
        let send = async {
            kept.send(1, "kept open").await.unwrap();
            for n in 0..40_u8 {
                let (mut sender, _receiver) = ends.a.open(Lane::Bulk).await.unwrap();
                sender.send(2, vec![n; 100_000]).await.unwrap();
            }
            assert!(ends.a.close_flushed(reason.clone(), Duration::from_secs(20)).await);
            assert_eq!(ends.a.open(Lane::Bulk).await.unwrap_err(), LinkLost::ClosedHere(reason.clone()));
            assert!(kept.send(1, "late").await.is_err());
        };
        let accept = async {
            let mut streams = Vec::new();
            for _ in 0..41 {
                streams.push(ends.b.accept().await.unwrap());
            }
            streams
        };
        let ((), mut streams) = tokio::join!(send, accept);
        assert_eq!(ends.b.closed().await, LinkLost::ClosedByPeer(reason.clone()));
        let (mut large, mut small) = (0, 0);
        for (_, _, receiver) in &mut streams {
            match receiver.next(&CAPS).await.unwrap().unwrap() {
                Frame { kind: 1, body } => small += usize::from(body == "kept open"),
                Frame { body, .. } => large += usize::from(body.len() == 100_000),
            }
        }
        assert_eq!((large, small), (40, 1));
        assert!(!ends.a.close_flushed(CloseReason::Shutdown, Duration::ZERO).await, "the link was already closed");
    }

    /// A task that is already waiting when the link closes, and is polled only afterwards, still gets the
    /// data that arrived before the close.
    async fn waiting_readers_get_data_that_arrived_before_the_close(ends: Ends) {
        let (mut sender, _receiver) = ends.a.open(Lane::Request).await.unwrap();
        sender.send(1, "first").await.unwrap();
        let (_, _reply, mut receiver) = ends.b.accept().await.unwrap();
        assert_eq!(receiver.next(&CAPS).await, Ok(Some(Frame::new(1, "first"))));
        let (mut next, mut accepted) = (pin!(receiver.next(&CAPS)), pin!(ends.b.accept()));
        assert!((&mut next).now_or_never().is_none() && (&mut accepted).now_or_never().is_none());
        sender.send(1, "second").await.unwrap();
        let (mut other, _other) = ends.a.open(Lane::Event).await.unwrap();
        other.send(1, "third").await.unwrap();
        assert!(ends.a.close_flushed(CloseReason::Shutdown, Duration::from_secs(20)).await);
        ends.b.closed().await;
        assert_eq!(next.await, Ok(Some(Frame::new(1, "second"))));
        assert_eq!(accepted.await.unwrap().0, Lane::Event);
    }

    /// Streams that the peer has stopped no longer count against the stream limit, although the link keeps
    /// their sending halves for a while.
    async fn stopped_streams_do_not_count_against_the_limit(ends: Ends) {
        for _ in 0..600 {
            let (mut sender, receiver) = ends.a.open(Lane::Request).await.unwrap();
            sender.send(1, "unwanted").await.unwrap();
            drop(ends.b.accept().await.unwrap());
            while sender.send(1, "more").await.is_ok() {
                tokio::task::yield_now().await;
            }
            drop((sender, receiver));
        }
    }

    async fn link_closes_when_all_handles_are_dropped(ends: Ends) {
        let Ends { a, b, _endpoints } = ends;
        let (sender, receiver) = a.open(Lane::Control).await.unwrap();
        drop(a);
        // A stream also keeps the link open.
        let (_, mut reply, _incoming) = b.accept().await.unwrap();
        reply.send(1, "still here").await.unwrap();
        assert!(!b.is_closed());
        drop((sender, receiver));
        assert_eq!(b.closed().await, LinkLost::ClosedByPeer(CloseReason::Dropped));
    }

    async fn open_waits_at_the_stream_limit(ends: Ends) {
        let mut held = Vec::new();
        for _ in 0..256 {
            held.push(ends.a.open(Lane::Bulk).await.unwrap());
        }
        let accept_all = async {
            let mut accepted = Vec::new();
            for _ in 0..256 {
                accepted.push(ends.b.accept().await.unwrap());
            }
            accepted
        };
        let one_more = ends.a.open(Lane::Control);
        tokio::pin!(one_more);
        let accepted = tokio::select! {
            biased;
            opened = &mut one_more => panic!("opened a stream beyond the limit: {opened:?}"),
            accepted = accept_all => accepted,
        };
        drop((held, accepted));
        let (opened, accepted) = tokio::join!(one_more, ends.b.accept());
        assert!(opened.is_ok() && accepted.is_ok_and(|(lane, ..)| lane == Lane::Control));
    }
}
