//! Tests of connection handling and persistent sessions.

use phalanx_mqtt::{ClientSettings, Connect, Disconnect, Identity, Packet, Reason, Refused, Version};
use phalanx_topics::Qos;

use crate::kit::{Node, hello, lasting, message, numbered, old, wanted};
use crate::packets::Seen;

#[test]
fn a_session_lasts_as_long_as_its_client_wants() {
    let mut node = Node::new();
    for (connect, away, is_kept) in [
        (lasting("a"), 3_599, true),
        (lasting("b"), 3_601, false),
        (Connect { clean_start: false, ..hello("c") }, 0, false),
        (old("d", false), 6 * 24 * 3_600, true),
        (old("e", false), 7 * 24 * 3_600 + 1, false),
        (old("f", true), 0, false),
    ] {
        let first = node.connect(connect.clone());
        assert!(!node.take_connack(first));
        node.lose(first);
        node.pass(away);
        assert_eq!(node.clients.find(&connect.client_id).is_some(), is_kept);
        let again = node.connect(Connect { clean_start: false, ..connect.clone() });
        assert_eq!(node.take_connack(again), is_kept, "{connect:?}");
        let clean = node.connect(Connect { clean_start: true, ..connect });
        assert!(!node.take_connack(clean));
    }
}

#[test]
fn a_disconnect_may_change_how_long_the_session_lasts() {
    let mut node = Node::new();
    let one = node.join(lasting("a"));
    node.send(one, Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, session_expiry: Some(0) }));
    assert_eq!(node.clients.find("a"), None);
    let two = node.join(hello("a"));
    node.send(two, Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, session_expiry: Some(9) }));
    assert_eq!(node.seen(two), [Seen::Disconnect(0x82)]);
}

#[test]
fn the_answer_says_what_differs_from_the_wish() {
    let mut node = Node::new();
    let connect =
        Connect { session_expiry: u32::MAX, keep_alive: 0, wants_response_information: true, ..hello("") };
    let one = node.connect(connect.clone());
    let two = node.connect(connect);
    let mut ids = Vec::new();
    for connection in [one, two] {
        let [Seen::ConnAck { session: false, reason: 0, says }] = &node.seen(connection)[..] else {
            panic!()
        };
        let value = |id| says.iter().find(|(other, _)| *other == id).map(|(_, value)| value.clone()).unwrap();
        assert_eq!(value(0x11), 604_800_u32.to_be_bytes());
        assert_eq!(value(0x13), 3_600_u16.to_be_bytes());
        assert_eq!(value(0x21), 32_u16.to_be_bytes());
        assert_eq!(value(0x2A), [1]);
        let id = String::from_utf8(value(0x12)).unwrap();
        assert_eq!(value(0x1A), format!("clients/{id}/").into_bytes());
        assert!(node.clients.find(&id).is_some());
        ids.push(id);
    }
    assert_ne!(ids[0], ids[1]);
}

#[test]
fn a_second_connection_takes_over() {
    let mut node = Node::new();
    let one = node.join(lasting("a"));
    node.subscribe(one, vec![wanted("x", Qos::AtLeastOnce)]);
    let two = node.connect(lasting("a"));
    assert!(node.take_connack(two));
    assert_eq!(node.seen(one), [Seen::Disconnect(0x8E)]);
    assert!(node.closed.contains(&one));
    // The late loss of the first connection does not affect the second.
    node.lose(one);
    node.publish(two, message("x", "1"));
    assert_eq!(node.texts(two), ["1"]);
}

#[test]
fn another_user_does_not_inherit() {
    let mut node = Node::new();
    let user = |name: &str| Identity { user: Some(name.to_owned()), is_open: true };
    let one = node.connect_as(lasting("a"), user("x"));
    node.lose(one);
    let two = node.connect_as(lasting("a"), user("y"));
    assert!(!node.take_connack(two));
    let three = node.connect_as(lasting("a"), user("y"));
    assert!(node.take_connack(three));
}

#[test]
fn a_silent_client_is_closed_after_one_and_a_half_times_its_keep_alive() {
    let mut node = Node::new();
    let (quiet, lively) = (node.join(hello("a")), node.join(hello("b")));
    let forever = node.join(Connect { keep_alive: 0, ..old("c", true) });
    for _ in 0..2 {
        node.pass(44);
        node.send(lively, Packet::PingReq);
    }
    assert!(node.closed.is_empty());
    node.pass(3);
    assert_eq!(node.seen(quiet), [Seen::Disconnect(0x8D)]);
    assert_eq!(node.seen(lively), [Seen::Pong, Seen::Pong]);
    node.pass(1_000_000);
    assert!(node.closed.contains(&lively) && !node.closed.contains(&forever));
}

#[test]
fn a_client_that_sends_a_long_packet_slowly_is_not_silent() {
    let mut node = Node::new();
    let (slow, silent) = (node.join(hello("a")), node.join(hello("b")));
    for _ in 0..5 {
        node.pass(60);
        node.clients.heard(node.now, slow);
    }
    assert!(!node.closed.contains(&slow) && node.closed.contains(&silent));
}

#[test]
fn a_client_whose_packets_wait_while_the_machine_stands_still_is_served_on() {
    let mut node = Node::new();
    let [lively, uploading, silent] = ["a", "b", "c"].map(|id| node.join(hello(id)));
    let away = node.join(lasting("d"));
    node.lose(away);
    node.stand_still(4_000);
    node.send(lively, Packet::PingReq);
    node.clients.heard(node.now, uploading);
    let back = node.connect(lasting("d"));
    assert!(node.take_connack(back), "the session has not expired either");
    node.pass(1);
    assert_eq!(node.closed, [silent].into());
}

#[test]
fn who_cannot_be_served_is_told_why() {
    let mut settings = ClientSettings::default();
    settings.clients_max = 1;
    let mut node = Node::with(settings);
    node.join(hello("a"));
    let login = Connect { authentication_method: Some("SCRAM".into()), ..hello("a") };
    for (connect, reason) in [(login, 0x8C), (hello("b"), 0x89), (old("", false), 2), (old("b", true), 3)] {
        let connection = node.connect(connect);
        assert!(matches!(node.seen(connection)[..], [Seen::ConnAck { reason: is, .. }] if is == reason));
        assert!(node.closed.contains(&connection));
    }
    let refusal = phalanx_mqtt::Clients::refusal(&old("a", true), Refused::BadCredentials);
    assert_eq!(*refusal, [0x20, 2, 0, 4]);
}

#[test]
fn a_kicked_client_is_closed_and_forgotten_also_when_it_is_away() {
    for is_away in [false, true] {
        let mut node = Node::new();
        let one = node.join(lasting("a"));
        if is_away {
            node.lose(one);
        }
        assert!(node.clients.kick(node.now, &mut node.exchange, "a"));
        node.pump();
        assert_eq!(node.seen(one).pop(), (!is_away).then_some(Seen::Disconnect(0x98)));
        assert_eq!(node.clients.find("a"), None);
        assert!(!node.clients.kick(node.now, &mut node.exchange, "a"));
    }
}

#[test]
fn clients_are_listed_by_their_ids_page_by_page() {
    let mut node = Node::new();
    for id in ["c", "a", "b"] {
        node.join(hello(id));
    }
    let ids = |after, max| node.clients.list(after, max).into_iter().map(|info| info.id).collect::<Vec<_>>();
    assert_eq!((ids(None, 2), ids(Some("b"), 2)), (vec!["a".into(), "b".into()], vec!["c".into()]));
    let info = node.clients.find("a").unwrap();
    assert_eq!(info.connection.unwrap().1, Version::V5);
}

#[test]
fn a_session_keeps_what_comes_meanwhile() {
    let mut node = Node::new();
    let (publisher, one) = (node.join(hello("p")), node.join(old("s", false)));
    node.subscribe(one, vec![wanted("a/#", Qos::AtLeastOnce)]);
    node.lose(one);
    node.publish(publisher, message("a/0", "at most once"));
    node.publish(publisher, numbered("a/1", "kept", Qos::AtLeastOnce, 1));
    let two = node.connect(old("s", false));
    assert!(node.take_connack(two));
    assert_eq!(node.texts(two), ["kept"]);
    assert_eq!(node.clients.status().away, 1);
}
