//! Tests of a `ClientEnd` connected to the server side, `Clients`.

use std::collections::VecDeque;
use std::time::Instant;

use phalanx_base::{Boot, Generation};
use phalanx_topics::{Exchange, Now, SubscriberId, Subscription};

use super::*;
use crate::{ClientSettings, Clients, ConnectionId, Decoder, Identity, Output, Packet, Peer, WorkerClient};

/// A local subscriber on the node that receives all of the client's messages.
const LISTENER: SubscriberId = SubscriberId(1);

/// A simulated control node.
struct Host {
    exchange: Exchange,
    clients: Clients,
    decoder: Decoder,
    unread: BytesMut,
    connection: ConnectionId,
    received: Vec<Message>,
}

/// A client, two control nodes, and the bytes in transit to and from the current node.
struct World {
    now: Now,
    end: ClientEnd,
    hosts: Vec<Host>,
    at: usize,
    to_host: VecDeque<Bytes>,
    to_end: VecDeque<Bytes>,
}

#[expect(clippy::disallowed_methods, reason = "the test's manual clock needs a starting instant")]
fn begin() -> Now {
    Now { at: Instant::now(), unix_ms: 1_800_000_000_000 }
}

impl Host {
    fn new(now: Now) -> Self {
        let boot = Boot { node: "host".parse().unwrap(), generation: Generation::from_u64(1) };
        let mut exchange = Exchange::new(now, boot.clone(), [7; 16], 1);
        exchange.handle_peers(now, std::slice::from_ref(&boot), std::slice::from_ref(&boot.node));
        let options = Subscription { qos: Qos::ExactlyOnce, ..Subscription::default() };
        exchange.subscribe(now, LISTENER, &Filter::new("workers/#").unwrap(), options);
        Self {
            exchange,
            clients: Clients::new(ClientSettings::default(), 1),
            decoder: Decoder::new(),
            unread: BytesMut::new(),
            connection: ConnectionId(0),
            received: Vec::new(),
        }
    }

    fn receive(&mut self, now: Now, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
        while let Some(packet) = self.decoder.decode(&mut self.unread).unwrap() {
            if let Packet::Connect(connect) = packet {
                self.decoder.accepted();
                let from = Peer { address: "127.0.0.1:9".parse().unwrap(), identity: Identity::default() };
                self.clients.connect(now, &mut self.exchange, self.connection, from, *connect);
            } else {
                self.clients.handle(now, &mut self.exchange, self.connection, packet);
            }
        }
    }

    fn publish(&mut self, now: Now, message: Message) {
        let mut deliveries = Vec::new();
        self.exchange.publish(now, None, message, &mut deliveries).unwrap();
        self.clients.deliver(now, &mut deliveries);
    }
}

impl World {
    fn new(filter: Option<&str>) -> Self {
        let settings = ClientEndSettings {
            id: WorkerClient::new("w", 1).unwrap().id(),
            filter: filter.map(|filter| Filter::new(filter).unwrap()),
            session_expiry: 600,
            keep_alive: 60,
            receive_maximum: 8,
        };
        let now = begin();
        let hosts = vec![Host::new(now), Host::new(now)];
        let (to_host, to_end) = (VecDeque::new(), VecDeque::new());
        Self { now, end: ClientEnd::new(settings), hosts, at: 0, to_host, to_end }
    }

    fn host(&mut self) -> &mut Host {
        &mut self.hosts[self.at]
    }

    fn connect(&mut self, at: usize) {
        self.at = at;
        let host = self.host();
        (host.decoder, host.unread) = (Decoder::new(), BytesMut::new());
        host.connection.0 += 1;
        self.end.connect(self.now.at, false);
    }

    /// Drops the connection and all bytes in transit.
    fn lose(&mut self) {
        let now = self.now;
        (self.to_host, self.to_end) = (VecDeque::new(), VecDeque::new());
        self.end.lost();
        let host = self.host();
        host.clients.lost(now, &mut host.exchange, host.connection);
    }

    /// Delivers one chunk in either direction. Returns `false` if there is none.
    fn step(&mut self) -> bool {
        let now = self.now;
        self.to_host.extend(std::iter::from_fn(|| self.end.poll_transmit(now.at)));
        let host = &mut self.hosts[self.at];
        while let Some(output) = host.clients.poll_output(now, &mut host.exchange) {
            if let Output::Send(connection, bytes) = output {
                host.clients.written(connection);
                self.to_end.push_back(bytes);
            }
        }
        if let Some(bytes) = self.to_host.pop_front() {
            host.receive(now, &bytes);
            let delivered = std::iter::from_fn(|| host.clients.poll_delivery());
            host.received.extend(delivered.map(|got| (*got.message).clone()));
            return true;
        }
        let Some(bytes) = self.to_end.pop_front() else { return false };
        // Split the bytes as a slow link would.
        bytes.chunks(7).for_each(|fragment| self.end.handle(now.at, fragment).unwrap());
        true
    }

    fn run(&mut self) -> Vec<ClientEvent> {
        while self.step() {}
        std::iter::from_fn(|| self.end.poll_event()).collect()
    }

    fn received(&self) -> Vec<String> {
        let all = self.hosts.iter().flat_map(|host| &host.received);
        all.map(|message| String::from_utf8(message.payload.to_vec()).unwrap()).collect()
    }
}

fn message(topic: &str, payload: &str, qos: Qos) -> Message {
    Message { qos, ..Message::new(TopicName::new(topic).unwrap(), payload.to_owned()) }
}

fn texts(events: Vec<ClientEvent>) -> Vec<String> {
    let text = |event| match event {
        ClientEvent::Message(message) => Some(String::from_utf8(message.payload.to_vec()).unwrap()),
        _ => None,
    };
    events.into_iter().filter_map(text).collect()
}

#[test]
fn messages_flow_both_ways_and_are_acknowledged() {
    let mut world = World::new(Some("workers/w/#"));
    world.connect(0);
    let events = world.run();
    assert_eq!(events, [ClientEvent::LetIn { session_present: false }, ClientEvent::Subscribed]);
    for (number, qos) in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce].into_iter().enumerate() {
        world.end.publish(number as u64, message("workers/w/a", &number.to_string(), qos));
    }
    let large = "x".repeat(100_000);
    world.end.publish(3, message("workers/w/a", &large, Qos::AtLeastOnce));
    let events = world.run();
    for number in 0..4 {
        assert!(events.contains(&ClientEvent::Published(number, Ok(()))), "{number}");
    }
    assert_eq!(texts(events), ["0", "1", "2", &large], "the client receives its own messages");
    assert_eq!(world.received().len(), 4);
    assert!(world.end.is_at_rest());
}

#[test]
fn unauthorized_and_oversized_operations_are_rejected() {
    let mut world = World::new(Some("plant/#"));
    world.connect(0);
    assert_eq!(world.run()[1], ClientEvent::NotSubscribed(Reason::NOT_AUTHORIZED));
    world.end.publish(1, message("plant/a", "", Qos::AtLeastOnce));
    assert_eq!(world.run(), [ClientEvent::Published(1, Err(Reason::NOT_AUTHORIZED))]);
    let huge = Bytes::from(vec![0; phalanx_topics::MESSAGE_BYTES_MAX]);
    world.end.publish(2, Message { payload: huge, ..message("workers/w", "", Qos::AtLeastOnce) });
    assert_eq!(world.run(), [ClientEvent::Published(2, Err(Reason::PACKET_TOO_LARGE))]);
}

/// No QoS 1 or QoS 2 message must be lost or duplicated, no matter when the connection drops. The test drops
/// it after each possible number of steps.
#[test]
fn connection_loss_at_any_point_loses_and_duplicates_nothing() {
    for steps in 0..60 {
        let mut world = World::new(Some("workers/w/#"));
        world.connect(0);
        world.run();
        for number in 0..20 {
            let qos = if number % 2 == 0 { Qos::AtLeastOnce } else { Qos::ExactlyOnce };
            world.end.publish(number, message("workers/w/a", &number.to_string(), qos));
        }
        let mut events = Vec::new();
        for _ in 0..steps {
            world.step();
        }
        events.extend(std::iter::from_fn(|| world.end.poll_event()));
        world.lose();
        let now = world.now;
        world.host().publish(now, message("workers/w/a", "meanwhile", Qos::AtLeastOnce));
        world.connect(0);
        events.extend(world.run());
        let mut received = world.received();
        let numbers: Vec<String> = (0..20).map(|number| number.to_string()).collect();
        assert_eq!(received, numbers, "after {steps} steps");
        received = texts(events.clone());
        assert_eq!(received.iter().filter(|text| *text == "meanwhile").count(), 1);
        received.retain(|text| text != "meanwhile");
        assert_eq!(received, numbers, "after {steps} steps");
        for number in 0..20 {
            let published =
                |event: &&ClientEvent| matches!(event, ClientEvent::Published(of, Ok(())) if *of == number);
            assert_eq!(events.iter().filter(published).count(), 1);
        }
    }
}

#[test]
fn client_without_a_session_resubscribes_and_resends_only_qos_1() {
    let mut world = World::new(Some("workers/w/#"));
    world.connect(0);
    world.run();
    world.end.publish(1, message("workers/w/a", "may come twice", Qos::AtLeastOnce));
    world.end.publish(2, message("workers/w/a", "once at most", Qos::ExactlyOnce));
    // The first node receives both messages, but its acknowledgements are lost.
    while world.received().len() < 2 {
        world.step();
    }
    world.lose();
    assert!(!world.end.is_at_rest());
    world.end.publish(3, message("workers/w/a", "later", Qos::ExactlyOnce));
    world.connect(1);
    let events = world.run();
    assert_eq!(events[0], ClientEvent::LetIn { session_present: false });
    assert!(events.contains(&ClientEvent::Unconfirmed(2)) && events.contains(&ClientEvent::Subscribed));
    assert_eq!(texts(events), ["may come twice", "later"]);
    assert_eq!(world.received(), ["may come twice", "once at most", "may come twice", "later"]);
}

#[test]
fn qos_2_is_not_resent_if_the_session_may_be_new() {
    let mut world = World::new(None);
    world.connect(0);
    world.run();
    world.end.publish(1, message("workers/w/a", "once", Qos::ExactlyOnce));
    world.end.publish(2, message("workers/w/a", "twice", Qos::AtLeastOnce));
    while world.received().len() < 2 {
        world.step();
    }
    world.lose();
    world.end.doubt();
    world.connect(0);
    let events = world.run();
    assert!(
        events.contains(&ClientEvent::Unconfirmed(1)) && events.contains(&ClientEvent::Published(2, Ok(())))
    );
    assert_eq!(world.received(), ["once", "twice"], "the session still existed, so nothing is duplicated");
    assert!(world.end.is_at_rest());
}

#[test]
fn client_learns_how_many_messages_overflowed_while_offline() {
    let mut world = World::new(Some("workers/w/#"));
    world.connect(0);
    world.run();
    world.lose();
    let (now, most) = (world.now, ClientSettings::default().queue_messages_max);
    for number in 0..most + 5 {
        world.host().publish(now, message("workers/w/a", &number.to_string(), Qos::AtLeastOnce));
    }
    world.connect(0);
    let events = world.run();
    assert_eq!(events[..2], [ClientEvent::LetIn { session_present: true }, ClientEvent::Missed(5)]);
    let texts = texts(events);
    assert_eq!((texts.len(), texts[0].as_str()), (most, "5"));
}

#[test]
fn giving_up_reports_whether_the_message_was_sent() {
    let mut world = World::new(None);
    world.end.publish(1, message("workers/w/a", "1", Qos::AtLeastOnce));
    world.end.publish(2, message("workers/w/a", "2", Qos::AtLeastOnce));
    assert_eq!(world.end.give_up(1), GivenUp::Unsent);
    world.connect(0);
    while world.received().is_empty() {
        world.step();
    }
    assert_eq!(world.end.give_up(2), GivenUp::Unconfirmed);
    world.run();
    assert_eq!(world.end.give_up(2), GivenUp::Done);
    assert_eq!(world.received(), ["2"]);
}

#[test]
fn idle_client_sends_keep_alive_pings() {
    let mut world = World::new(None);
    world.connect(0);
    world.run();
    for _ in 0..10 {
        world.now.at = world.end.poll_timeout().unwrap();
        world.end.handle_timeout(world.now.at);
        let now = world.now;
        let host = world.host();
        host.clients.handle_timeout(now, &mut host.exchange);
        assert_eq!(world.run(), []);
    }
    world.end.leave(false);
    world.run();
    assert_eq!(world.host().clients.status().clients, 0, "the session is discarded");
}

#[test]
fn malformed_packet_is_an_error() {
    for bytes in [&[0x10, 0][..], &[0x30, 0xFF, 0xFF, 0xFF, 0x7F], &[0x20, 1, 0]] {
        let mut world = World::new(None);
        world.connect(0);
        assert!(world.end.handle(world.now.at, bytes).is_err(), "{bytes:?}");
    }
}
