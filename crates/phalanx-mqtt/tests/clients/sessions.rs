//! Tests of connection handling and persistent sessions.

use phalanx_mqtt::{ClientSettings, Connect, Disconnect, Identity, Packet, Reason, Refused, Version};
use phalanx_topics::Qos;

use crate::kit::{Node, connect_v311, message, numbered, persistent, transient, wanted};
use crate::packets::ServerPacket;

#[test]
fn session_is_kept_until_its_expiry_interval_ends() {
    let mut node = Node::new();
    for (connect, away, is_kept) in [
        (persistent("a"), 3_599, true),
        (persistent("b"), 3_601, false),
        (Connect { clean_start: false, ..transient("c") }, 0, false),
        (connect_v311("d", false), 6 * 24 * 3_600, true),
        (connect_v311("e", false), 7 * 24 * 3_600 + 1, false),
        (connect_v311("f", true), 0, false),
    ] {
        let first = node.connect(connect.clone());
        assert!(!node.take_connack(first));
        node.lose(first);
        node.advance_secs(away);
        assert_eq!(node.clients.find(&connect.client_id).is_some(), is_kept);
        let again = node.connect(Connect { clean_start: false, ..connect.clone() });
        assert_eq!(node.take_connack(again), is_kept, "{connect:?}");
        let clean = node.connect(Connect { clean_start: true, ..connect });
        assert!(!node.take_connack(clean));
    }
}

#[test]
fn disconnect_can_change_the_session_expiry_interval() {
    let mut node = Node::new();
    let one = node.join(persistent("a"));
    node.send(one, Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, session_expiry: Some(0) }));
    assert_eq!(node.clients.find("a"), None);
    let two = node.join(transient("a"));
    node.send(two, Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, session_expiry: Some(9) }));
    assert_eq!(node.seen(two), [ServerPacket::Disconnect(0x82)]);
}

#[test]
fn connack_reports_the_values_that_the_server_chose() {
    let mut node = Node::new();
    let connect = Connect {
        session_expiry: u32::MAX,
        keep_alive: 0,
        wants_response_information: true,
        ..transient("")
    };
    let one = node.connect(connect.clone());
    let two = node.connect(connect);
    let mut ids = Vec::new();
    for connection in [one, two] {
        let [ServerPacket::ConnAck { session: false, reason: 0, properties }] = &node.seen(connection)[..]
        else {
            panic!()
        };
        let value =
            |id| properties.iter().find(|(other, _)| *other == id).map(|(_, value)| value.clone()).unwrap();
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
fn second_connection_takes_over_the_session() {
    let mut node = Node::new();
    let one = node.join(persistent("a"));
    node.subscribe(one, vec![wanted("x", Qos::AtLeastOnce)]);
    let two = node.connect(persistent("a"));
    assert!(node.take_connack(two));
    assert_eq!(node.seen(one), [ServerPacket::Disconnect(0x8E)]);
    assert!(node.closed.contains(&one));
    // The late loss of the first connection does not affect the second.
    node.lose(one);
    node.publish(two, message("x", "1"));
    assert_eq!(node.texts(two), ["1"]);
}

#[test]
fn different_user_does_not_inherit_the_session() {
    let mut node = Node::new();
    let user = |name: &str| Identity { user: Some(name.to_owned()), is_open: true };
    let one = node.connect_as(persistent("a"), user("x"));
    node.lose(one);
    let two = node.connect_as(persistent("a"), user("y"));
    assert!(!node.take_connack(two));
    let three = node.connect_as(persistent("a"), user("y"));
    assert!(node.take_connack(three));
}

#[test]
fn idle_client_is_disconnected_after_one_and_a_half_keep_alives() {
    let mut node = Node::new();
    let (quiet, lively) = (node.join(transient("a")), node.join(transient("b")));
    let forever = node.join(Connect { keep_alive: 0, ..connect_v311("c", true) });
    for _ in 0..2 {
        node.advance_secs(44);
        node.send(lively, Packet::PingReq);
    }
    assert!(node.closed.is_empty());
    node.advance_secs(3);
    assert_eq!(node.seen(quiet), [ServerPacket::Disconnect(0x8D)]);
    assert_eq!(node.seen(lively), [ServerPacket::PingResp, ServerPacket::PingResp]);
    node.advance_secs(1_000_000);
    assert!(node.closed.contains(&lively) && !node.closed.contains(&forever));
}

#[test]
fn partial_packet_resets_the_keep_alive_timer() {
    let mut node = Node::new();
    let (slow, idle) = (node.join(transient("a")), node.join(transient("b")));
    for _ in 0..5 {
        node.advance_secs(60);
        node.clients.heard(node.now, slow);
    }
    assert!(!node.closed.contains(&slow) && node.closed.contains(&idle));
}

#[test]
fn machine_pause_does_not_time_out_active_clients() {
    let mut node = Node::new();
    let [lively, uploading, idle] = ["a", "b", "c"].map(|id| node.join(transient(id)));
    let away = node.join(persistent("d"));
    node.lose(away);
    node.pause_machine(4_000);
    node.send(lively, Packet::PingReq);
    node.clients.heard(node.now, uploading);
    let back = node.connect(persistent("d"));
    assert!(node.take_connack(back), "the session has not expired either");
    node.advance_secs(1);
    assert_eq!(node.closed, [idle].into());
}

#[test]
fn refused_client_gets_a_reason_code() {
    let mut settings = ClientSettings::default();
    settings.clients_max = 1;
    let mut node = Node::with(settings);
    node.join(transient("a"));
    let login = Connect { authentication_method: Some("SCRAM".into()), ..transient("a") };
    for (connect, reason) in
        [(login, 0x8C), (transient("b"), 0x89), (connect_v311("", false), 2), (connect_v311("b", true), 3)]
    {
        let connection = node.connect(connect);
        assert!(
            matches!(node.seen(connection)[..], [ServerPacket::ConnAck { reason: is, .. }] if is == reason)
        );
        assert!(node.closed.contains(&connection));
    }
    let refusal = phalanx_mqtt::Clients::refusal(&connect_v311("a", true), Refused::BadCredentials);
    assert_eq!(*refusal, [0x20, 2, 0, 4]);
}

#[test]
fn kick_removes_connected_and_offline_clients() {
    for is_away in [false, true] {
        let mut node = Node::new();
        let one = node.join(persistent("a"));
        if is_away {
            node.lose(one);
        }
        assert!(node.clients.kick(node.now, &mut node.exchange, "a"));
        node.pump();
        assert_eq!(node.seen(one).pop(), (!is_away).then_some(ServerPacket::Disconnect(0x98)));
        assert_eq!(node.clients.find("a"), None);
        assert!(!node.clients.kick(node.now, &mut node.exchange, "a"));
    }
}

#[test]
fn clients_are_listed_in_pages_by_client_id() {
    let mut node = Node::new();
    for id in ["c", "a", "b"] {
        node.join(transient(id));
    }
    let ids = |after, max| node.clients.list(after, max).into_iter().map(|info| info.id).collect::<Vec<_>>();
    assert_eq!((ids(None, 2), ids(Some("b"), 2)), (vec!["a".into(), "b".into()], vec!["c".into()]));
    let info = node.clients.find("a").unwrap();
    assert_eq!(info.connection.unwrap().1, Version::V5);
}

#[test]
fn offline_session_queues_qos_1_but_not_qos_0() {
    let mut node = Node::new();
    let (publisher, one) = (node.join(transient("p")), node.join(connect_v311("s", false)));
    node.subscribe(one, vec![wanted("a/#", Qos::AtLeastOnce)]);
    node.lose(one);
    node.publish(publisher, message("a/0", "at most once"));
    node.publish(publisher, numbered("a/1", "kept", Qos::AtLeastOnce, 1));
    let two = node.connect(connect_v311("s", false));
    assert!(node.take_connack(two));
    assert_eq!(node.texts(two), ["kept"]);
    assert_eq!(node.clients.status().away, 1);
}
