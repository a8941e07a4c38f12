//! Tests of Will Messages.

use phalanx_mqtt::{Connect, Disconnect, Packet, Reason, Will};
use phalanx_topics::{Filter, Qos, SubscriberId, Subscription, TopicName};

use crate::kit::{Node, connect_v311, persistent, transient, wanted};
use crate::packets::ServerPacket;

fn will(connect: Connect, delay: u32) -> Connect {
    let will = Will {
        topic: TopicName::new("gone").unwrap(),
        payload: connect.client_id.clone().into(),
        qos: Qos::AtMostOnce,
        retain: false,
        delay,
        expiry: None,
        properties: None,
    };
    Connect { will: Some(will), ..connect }
}

#[test]
fn will_is_published_unless_the_client_disconnects_normally() {
    let mut node = Node::new();
    let watcher = node.join(transient("w"));
    node.subscribe(watcher, vec![wanted("gone", Qos::AtMostOnce)]);
    let lost = node.join(will(transient("lost"), 0));
    node.lose(lost);
    assert_eq!(node.texts(watcher), ["lost"]);
    for (reason, count) in [(Reason::SUCCESS, 0), (Reason::DISCONNECT_WITH_WILL, 1)] {
        let graceful = node.join(will(persistent("orderly"), 0));
        node.send(graceful, Packet::Disconnect(Disconnect { reason, session_expiry: None }));
        assert!(node.closed.contains(&graceful));
        assert_eq!(node.texts(watcher).len(), count);
    }
    let idle = node.join(will(transient("silent"), 0));
    node.send(watcher, Packet::PingReq);
    node.seen(watcher);
    node.advance_secs(80);
    node.send(watcher, Packet::PingReq);
    node.seen(watcher);
    node.advance_secs(11);
    assert!(node.closed.contains(&idle));
    assert_eq!(node.texts(watcher), ["silent"]);
}

#[test]
fn will_waits_for_its_delay_or_the_end_of_the_session() {
    let mut node = Node::new();
    let watcher = node.join(Connect { keep_alive: 3_600, ..transient("w") });
    node.subscribe(watcher, vec![wanted("gone", Qos::AtMostOnce)]);

    let back = node.join(will(persistent("back"), 10));
    node.lose(back);
    node.advance_secs(9);
    node.join(persistent("back"));
    node.advance_secs(100);
    assert_eq!(node.texts(watcher), [""; 0]);

    let late = node.join(will(persistent("late"), 10));
    node.lose(late);
    node.advance_secs(11);
    assert_eq!(node.texts(watcher), ["late"]);

    // The session ends before the will delay does: first by expiry, then by Clean Start.
    let short = node.join(will(Connect { session_expiry: 5, ..persistent("short") }, 10));
    node.lose(short);
    node.advance_secs(6);
    assert_eq!(node.texts(watcher), ["short"]);
    let replaced = node.join(will(persistent("anew"), 10));
    node.lose(replaced);
    node.join(transient("anew"));
    assert_eq!(node.texts(watcher), ["anew"]);
}

#[test]
fn shutdown_sends_disconnect_and_publishes_due_wills() {
    let mut node = Node::new();
    let filter = Filter::new("gone").unwrap();
    node.exchange.subscribe(node.now, SubscriberId(1), &filter, Subscription::default());
    let away = node.join(will(persistent("away"), 30));
    node.lose(away);
    let clients = [
        node.join(will(transient("ends"), 30)),
        node.join(will(persistent("at once"), 0)),
        node.join(will(persistent("may come back"), 30)),
        node.join(connect_v311("before", true)),
    ];
    node.clients.stop(node.now, &mut node.exchange);
    node.pump();
    let mut wills: Vec<_> = node.others.iter().map(|will| will.message.payload.clone()).collect();
    wills.sort();
    assert_eq!(wills, ["at once", "away", "ends"]);
    let seen = clients.map(|client| node.seen(client));
    assert_eq!(
        seen,
        [0x8B, 0x8B, 0x8B, 0]
            .map(|reason| Vec::from_iter((reason > 0).then_some(ServerPacket::Disconnect(reason))))
    );
    assert!(clients.iter().all(|client| node.closed.contains(client)));
    let late = node.connect(transient("late"));
    assert!(matches!(node.seen(late)[..], [ServerPacket::ConnAck { reason: 0x8B, .. }]));
}
