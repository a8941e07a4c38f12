//! A property test in which clients send arbitrary packets in any order.

use phalanx_mqtt::{
    Ack, Connect, ConnectionId, Disconnect, Packet, Publish, Reason, RetainHandling, Subscribe, Unsubscribe,
    Wanted,
};
use phalanx_topics::{Filter, Qos, TopicName};
use proptest::prelude::*;

use crate::kit::{Node, connect_v311, message, persistent};

fn qos() -> impl Strategy<Value = Qos> {
    prop_oneof![Just(Qos::AtMostOnce), Just(Qos::AtLeastOnce), Just(Qos::ExactlyOnce)]
}

fn filter() -> impl Strategy<Value = Filter> {
    prop_oneof![Just("a"), Just("#"), Just("+/b"), Just("a/#")].prop_map(|text| Filter::new(text).unwrap())
}

fn publish() -> impl Strategy<Value = Publish> {
    let topic = prop_oneof![Just("a"), Just("a/b"), Just("$x")];
    (qos(), 1..6_u16, topic, any::<(bool, bool)>(), proptest::option::of(1..130_u16), 0..3_000_usize)
        .prop_map(|(qos, id, topic, (dup, retain), alias, bytes)| Publish {
            id: if qos == Qos::AtMostOnce { 0 } else { id },
            qos,
            dup,
            retain,
            topic: (alias.is_none() || dup).then(|| TopicName::new(topic).unwrap()),
            alias,
            expiry: retain.then_some(u32::from(id)),
            ..message(topic, vec![0; bytes])
        })
}

fn packet() -> impl Strategy<Value = Packet> {
    let ack = (1..6_u16, prop_oneof![Just(Reason::SUCCESS), Just(Reason::UNSPECIFIED)])
        .prop_map(|(id, reason)| Ack { id, reason });
    let wanted =
        (filter(), qos(), 0..3_u8, any::<bool>()).prop_map(|(filter, qos, handling, no_local)| Wanted {
            filter: Ok(filter),
            qos,
            no_local,
            retain_as_published: !no_local,
            retain_handling: [RetainHandling::Always, RetainHandling::WhenNew, RetainHandling::Never]
                [handling as usize],
        });
    prop_oneof![
        8 => publish().prop_map(Packet::Publish),
        2 => ack.clone().prop_map(Packet::PubAck),
        2 => ack.clone().prop_map(Packet::PubRec),
        2 => ack.clone().prop_map(Packet::PubRel),
        2 => ack.prop_map(Packet::PubComp),
        3 => (1..6_u16, proptest::collection::vec(wanted, 1..4))
            .prop_map(|(id, filters)| Packet::Subscribe(Subscribe { id, subscription_id: Some(u32::from(id)), filters })),
        1 => (1..6_u16, filter()).prop_map(|(id, filter)| Packet::Unsubscribe(Unsubscribe { id, filters: vec![Ok(filter)] })),
        1 => Just(Packet::PingReq),
        1 => Just(Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, session_expiry: None })),
    ]
}

#[derive(Debug, Clone)]
enum Step {
    Connect(u8, bool, bool, u16),
    Send(u64, Packet),
    Lose(u64),
    Stall(u64),
    Resume(u64),
    Pass(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => (0..3_u8, any::<bool>(), any::<bool>(), 1..5_u16).prop_map(|(a, b, c, d)| Step::Connect(a, b, c, d)),
        20 => (0..4_u64, packet()).prop_map(|(back, packet)| Step::Send(back, packet)),
        1 => (0..4_u64).prop_map(Step::Lose),
        1 => (0..4_u64).prop_map(Step::Stall),
        2 => (0..4_u64).prop_map(Step::Resume),
        1 => (0..100_u64).prop_map(Step::Pass),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 50, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_packets_never_break_the_node(steps in proptest::collection::vec(step(), 0..120)) {
        let mut node = Node::new();
        let mut last = 0;
        for step in steps {
            // Address connections relative to the newest, since those are the ones that are open.
            let of = |back: u64| ConnectionId(last.max(back + 1) - back);
            match step {
                Step::Connect(id, is_old, clean, receive_maximum) => {
                    let id = format!("c{id}");
                    let connect = if is_old { connect_v311(&id, clean) } else { Connect { clean_start: clean, ..persistent(&id) } };
                    last = node.connect(Connect { receive_maximum, ..connect }).0;
                }
                Step::Send(back, packet) => node.send(of(back), packet),
                Step::Lose(back) => node.lose(of(back)),
                Step::Stall(back) => drop(node.stalled.insert(of(back))),
                Step::Resume(back) => node.resume(of(back)),
                Step::Pass(seconds) => node.advance_secs(seconds),
            }
            for info in node.clients.list(None, 10) {
                prop_assert!(info.in_flight <= 32 && info.queued_bytes <= 4 << 20);
                prop_assert!(info.subscriptions <= 4);
            }
        }
        // Every session must eventually expire.
        node.advance_secs(100_000_000);
        node.advance_secs(100_000_000);
        let status = node.clients.status();
        prop_assert_eq!((status.clients, status.connected), (0, 0));
        prop_assert_eq!(node.clients.poll_timeout(), None);
    }
}
