//! Tests of Will Messages.

use phalanx_mqtt::{Connect, Disconnect, Packet, Reason, Will};
use phalanx_topics::{Filter, Qos, SubscriberId, Subscription, TopicName};

use crate::kit::{Node, hello, lasting, old, wanted};
use crate::packets::Seen;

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
fn a_will_is_for_clients_that_go_without_a_word() {
    let mut node = Node::new();
    let watcher = node.join(hello("w"));
    node.subscribe(watcher, vec![wanted("gone", Qos::AtMostOnce)]);
    let lost = node.join(will(hello("lost"), 0));
    node.lose(lost);
    assert_eq!(node.texts(watcher), ["lost"]);
    for (reason, count) in [(Reason::SUCCESS, 0), (Reason::DISCONNECT_WITH_WILL, 1)] {
        let orderly = node.join(will(lasting("orderly"), 0));
        node.send(orderly, Packet::Disconnect(Disconnect { reason, session_expiry: None }));
        assert!(node.closed.contains(&orderly));
        assert_eq!(node.texts(watcher).len(), count);
    }
    let silent = node.join(will(hello("silent"), 0));
    node.send(watcher, Packet::PingReq);
    node.seen(watcher);
    node.pass(80);
    node.send(watcher, Packet::PingReq);
    node.seen(watcher);
    node.pass(11);
    assert!(node.closed.contains(&silent));
    assert_eq!(node.texts(watcher), ["silent"]);
}

#[test]
fn a_will_waits_for_its_delay_or_the_end_of_the_session() {
    let mut node = Node::new();
    let watcher = node.join(Connect { keep_alive: 3_600, ..hello("w") });
    node.subscribe(watcher, vec![wanted("gone", Qos::AtMostOnce)]);

    let back = node.join(will(lasting("back"), 10));
    node.lose(back);
    node.pass(9);
    node.join(lasting("back"));
    node.pass(100);
    assert_eq!(node.texts(watcher), [""; 0]);

    let late = node.join(will(lasting("late"), 10));
    node.lose(late);
    node.pass(11);
    assert_eq!(node.texts(watcher), ["late"]);

    // The session ends before the will delay does: first by expiry, then by Clean Start.
    let short = node.join(will(Connect { session_expiry: 5, ..lasting("short") }, 10));
    node.lose(short);
    node.pass(6);
    assert_eq!(node.texts(watcher), ["short"]);
    let anew = node.join(will(lasting("anew"), 10));
    node.lose(anew);
    node.join(hello("anew"));
    assert_eq!(node.texts(watcher), ["anew"]);
}

#[test]
fn a_node_that_stops_says_so_and_publishes_what_waits_for_no_return() {
    let mut node = Node::new();
    let filter = Filter::new("gone").unwrap();
    node.exchange.subscribe(node.now, SubscriberId(1), &filter, Subscription::default());
    let away = node.join(will(lasting("away"), 30));
    node.lose(away);
    let clients = [
        node.join(will(hello("ends"), 30)),
        node.join(will(lasting("at once"), 0)),
        node.join(will(lasting("may come back"), 30)),
        node.join(old("before", true)),
    ];
    node.clients.stop(node.now, &mut node.exchange);
    node.pump();
    let mut wills: Vec<_> = node.others.iter().map(|will| will.message.payload.clone()).collect();
    wills.sort();
    assert_eq!(wills, ["at once", "away", "ends"]);
    let seen = clients.map(|client| node.seen(client));
    assert_eq!(
        seen,
        [0x8B, 0x8B, 0x8B, 0].map(|reason| Vec::from_iter((reason > 0).then_some(Seen::Disconnect(reason))))
    );
    assert!(clients.iter().all(|client| node.closed.contains(client)));
    let late = node.connect(hello("late"));
    assert!(matches!(node.seen(late)[..], [Seen::ConnAck { reason: 0x8B, .. }]));
}
