//! Tests of per-client limits, and that one client cannot harm others.

use phalanx_mqtt::{ClientSettings, Connect, Packet, Reason, Unsubscribe};
use phalanx_topics::{Filter, Qos};

use crate::kit::{Node, ack, message, numbered, persistent, transient, wanted};
use crate::packets::ServerPacket;

#[test]
fn oldest_messages_are_dropped_when_the_queue_is_full() {
    let mut node = Node::new();
    let (publisher, reader) = (node.join(transient("p")), node.join(persistent("r")));
    node.subscribe(reader, vec![wanted("x", Qos::AtLeastOnce)]);
    node.lose(reader);
    for index in 0..1_010 {
        node.publish(publisher, numbered("x", index.to_string(), Qos::AtLeastOnce, 1));
    }
    let info = node.clients.find("r").unwrap();
    assert_eq!((info.queued, info.dropped), (1_000, 10));
    for _ in 0..5 {
        node.publish(publisher, numbered("x", vec![0; 1_000_000], Qos::AtLeastOnce, 1));
    }
    let info = node.clients.find("r").unwrap();
    assert_eq!((info.queued, info.dropped), (4, 1_011));
    assert!(info.queued_bytes <= 4 << 20);
    assert_eq!(node.clients.status().overflowed, 1_011);
}

#[test]
fn slow_reader_affects_only_itself() {
    let mut node = Node::new();
    let (publisher, slow, quick) =
        (node.join(transient("p")), node.join(transient("s")), node.join(transient("q")));
    for reader in [slow, quick] {
        node.subscribe(reader, vec![wanted("x", Qos::AtMostOnce)]);
    }
    node.stalled.insert(slow);
    for index in 0..200_u8 {
        node.publish(publisher, message("x", vec![index; 50_000]));
    }
    assert_eq!(node.messages(quick).len(), 200);
    // One chunk is being written, and the newest messages are queued.
    assert!(node.messages(slow).is_empty());
    let info = node.clients.find("s").unwrap();
    assert!(info.queued_bytes <= 4 << 20 && info.queued + info.dropped as usize == 199);
    node.resume(slow);
    let rest = node.messages(slow);
    assert_eq!((rest.len(), rest.last().unwrap().payload[0]), (info.queued + 1, 199));
}

#[test]
fn large_payload_is_not_copied_per_client() {
    let mut node = Node::new();
    let publisher = node.join(transient("p"));
    for (index, qos) in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce].into_iter().enumerate() {
        let reader = node.join(persistent(&format!("r{index}")));
        node.subscribe(reader, vec![wanted("x", qos)]);
    }
    node.chunks.clear();
    let publish = numbered("x", vec![0; 500_000], Qos::ExactlyOnce, 1);
    let begin = publish.payload.as_ptr();
    node.publish(publisher, publish);
    assert_eq!(node.chunks.iter().filter(|(_, bytes)| bytes.as_ptr() == begin).count(), 3);
}

#[test]
fn no_disconnect_is_sent_in_the_middle_of_a_publish() {
    for is_within in [false, true] {
        let mut node = Node::new();
        let reader = node.join(transient("r"));
        node.subscribe(reader, vec![wanted("x", Qos::AtMostOnce)]);
        node.stalled.insert(reader);
        node.publish(reader, message("x", vec![0; 500_000]));
        if !is_within {
            node.resume(reader);
        }
        assert!(node.clients.kick(node.now, &mut node.exchange, "r"));
        node.pump();
        let last = node.seen(reader).pop();
        assert_eq!(last, (!is_within).then_some(ServerPacket::Disconnect(0x98)));
    }
}

#[test]
fn chunk_holds_64_kib_or_one_message() {
    let mut node = Node::new();
    let (publisher, reader) = (node.join(transient("p")), node.join(transient("r")));
    node.subscribe(reader, vec![wanted("x", Qos::AtMostOnce)]);
    node.stalled.insert(reader);
    for bytes in [10, 20_000, 20_000, 20_000, 20_000, 500_000, 10] {
        node.publish(publisher, message("x", vec![0; bytes]));
    }
    node.chunks.clear();
    node.resume(reader);
    let sizes = node.chunks.iter().map(|(_, bytes)| bytes.len() / 1_000).collect::<Vec<_>>();
    assert_eq!(sizes, [60, 20, 500, 0]);
}

#[test]
fn client_that_never_reads_its_responses_is_disconnected() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    node.stalled.insert(client);
    let unsubscribe = Unsubscribe { id: 1, filters: vec![Err(Reason::FILTER_NOT_VALID); 10_000] };
    while node.clients.find("a").is_some() {
        let packet = Packet::Unsubscribe(unsubscribe.clone());
        node.clients.handle(node.now, &mut node.exchange, client, packet);
    }
    node.pump();
    assert!(node.closed.contains(&client));
}

#[test]
fn subscriptions_per_client_are_limited() {
    let mut settings = ClientSettings::default();
    settings.subscriptions_max = 2;
    let mut node = Node::with(settings);
    let client = node.join(transient("a"));
    let filters = ["a", "b", "c", "a"].map(|filter| wanted(filter, Qos::AtMostOnce)).to_vec();
    assert_eq!(node.subscribe(client, filters), [0, 0, 0x97, 0]);
}

#[test]
fn new_filter_shapes_per_client_are_limited() {
    let mut node = Node::new();
    let (one, two) = (node.join(transient("a")), node.join(transient("b")));
    let filter = |position| {
        let mut levels = ["x"; 9];
        levels[position] = "+";
        levels.join("/")
    };
    let subscribe = |node: &mut Node, client, positions: &[usize]| {
        node.subscribe(
            client,
            positions.iter().map(|position| wanted(&filter(*position), Qos::AtMostOnce)).collect(),
        )
    };
    assert_eq!(subscribe(&mut node, one, &[0, 1, 2, 3, 4, 5, 6, 7, 8, 0]), [0, 0, 0, 0, 0, 0, 0, 0, 0x97, 0]);
    // Filter shapes (sets of `+` positions) that another client uses do not count against the quota, and
    // neither do filters without `+`.
    assert_eq!(subscribe(&mut node, two, &[8, 7, 6]), [0, 0, 0]);
    assert_eq!(subscribe(&mut node, one, &[8]), [0]);
    let plain = (1..30).map(|levels| wanted(&vec!["x"; levels].join("/"), Qos::AtMostOnce)).collect();
    assert_eq!(node.subscribe(one, plain), [0; 29]);
    // Unsubscribing from a shape frees its quota.
    assert_eq!(node.subscribe(one, vec![wanted("+/+", Qos::AtMostOnce)]), [0x97]);
    let filters = vec![Ok(Filter::new(&filter(0)).unwrap())];
    node.send(one, Packet::Unsubscribe(Unsubscribe { id: 1, filters }));
    node.seen(one);
    assert_eq!(node.subscribe(one, vec![wanted("+/+", Qos::AtMostOnce)]), [0]);
}

#[test]
fn exceeding_receive_maximum_disconnects_the_client() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    for id in 1..=32 {
        node.publish(client, numbered("x", "v", Qos::ExactlyOnce, id));
    }
    assert_eq!(node.seen(client).len(), 32);
    // A PUBREL for an unknown packet ID does not free a slot.
    node.send(client, Packet::PubRel(ack(99)));
    assert_eq!(node.seen(client), [ServerPacket::PubComp(99, 0x92)]);
    node.publish(client, numbered("x", "v", Qos::AtLeastOnce, 33));
    assert_eq!(node.seen(client), [ServerPacket::Disconnect(0x93)]);
}

#[test]
fn packet_id_in_use_is_rejected() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    node.publish(client, numbered("x", "v", Qos::ExactlyOnce, 9));
    node.seen(client);
    node.send(client, Packet::PingReq);
    node.seen(client);
    assert_eq!(node.subscribe(client, vec![wanted("x", Qos::AtMostOnce)]), [0x91]);
}

#[test]
fn messages_over_the_maximum_packet_size_are_dropped() {
    let mut node = Node::new();
    let reader = node.join(Connect { maximum_packet_size: Some(100), ..transient("r") });
    node.subscribe(reader, vec![wanted("x", Qos::AtLeastOnce)]);
    for (id, bytes) in [(1, 100), (2, 20)] {
        node.publish(reader, message("x", vec![0; bytes]));
        node.publish(reader, numbered("x", vec![0; bytes], Qos::AtLeastOnce, id));
    }
    let sizes = node.seen(reader).into_iter().filter_map(|seen| match seen {
        ServerPacket::Publish(got) => Some(got.payload.len()),
        _ => None,
    });
    assert_eq!(sizes.collect::<Vec<_>>(), [20, 20]);
    assert_eq!(node.clients.status().oversized, 2);
}
