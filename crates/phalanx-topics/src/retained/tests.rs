//! Tests of retained-message replication, with virtual time and lossless links.

use phalanx_base::Generation;

use super::*;

const START_UNIX_MS: u64 = 1_700_000_000_000;

struct Cluster {
    now: Now,
    nodes: Vec<Retained>,
    /// The number of nodes, from the start of `nodes`, that have left the cluster.
    gone: usize,
    /// How far each node's wall clock is ahead of the previous node's while time advances.
    skew_ms: u64,
}

impl Cluster {
    #[expect(clippy::disallowed_methods, reason = "an origin for manual time")]
    fn new(count: u8) -> Self {
        let now = Now { at: Instant::now(), unix_ms: START_UNIX_MS };
        let nodes = (0..count).map(|n| Retained::new(now, boot(n), u64::from(n))).collect();
        let mut cluster = Self { now, nodes, gone: 0, skew_ms: 0 };
        cluster.update_membership();
        cluster.advance(Duration::from_secs(3));
        cluster
    }

    /// Reports the current membership to each remaining node.
    fn update_membership(&mut self) {
        let known: Vec<Boot> = self.nodes[self.gone..].iter().map(|node| node.me.clone()).collect();
        let live: Vec<NodeId> = known.iter().map(|boot| boot.node.clone()).collect();
        self.nodes[self.gone..].iter_mut().for_each(|node| node.handle_peers(self.now, &known, &live));
    }

    fn now_at(&self, node: usize) -> Now {
        Now { unix_ms: self.now.unix_ms + node as u64 * self.skew_ms, ..self.now }
    }

    fn advance(&mut self, time: Duration) {
        let end = self.now.at + time;
        while self.now.at < end {
            let next = self.nodes[self.gone..].iter().filter_map(Retained::poll_timeout).min();
            let next = next.unwrap_or(end).min(end).max(self.now.at + Duration::from_millis(1));
            self.now.unix_ms = self.now.unix_ms_at(next);
            self.now.at = next;
            for at in self.gone..self.nodes.len() {
                let now = self.now_at(at);
                self.nodes[at].handle_timeout(now);
                let from = self.nodes[at].me.node.clone();
                for to in self.gone..self.nodes.len() {
                    let (node, now) = (self.nodes[to].me.node.clone(), self.now_at(to));
                    while let Some(message) = self.nodes[at].poll_transmit(&node) {
                        self.nodes[to].handle_message(now, &from, &message);
                    }
                }
            }
        }
    }

    fn set(&mut self, node: usize, topic: &str, payload: &'static str) {
        self.nodes[node].set(self.now, &message(topic, payload)).unwrap();
    }

    /// Returns the retained messages that match `filter`, and asserts that all nodes agree on them.
    fn visible(&self, filter: &str) -> Vec<String> {
        let mut all = self.nodes[self.gone..].iter().map(|node| visible(node, self.now, filter));
        let first = all.next().unwrap();
        all.for_each(|other| assert_eq!(other, first));
        first
    }
}

fn boot(n: u8) -> Boot {
    Boot { node: NodeId::new(&format!("node-{n}")).unwrap(), generation: Generation::from_u64(1) }
}

fn message(topic: &str, payload: &'static str) -> Message {
    Message { retain: true, ..Message::new(TopicName::new(topic).unwrap(), payload) }
}

fn visible(node: &Retained, now: Now, filter: &str) -> Vec<String> {
    let filter = Filter::new(filter).unwrap();
    let next = |after: Option<&Arc<Message>>| node.next(now, &filter, after.map(|message| &message.topic));
    let all = std::iter::successors(next(None), |last| next(Some(last)));
    all.map(|message| {
        assert!(message.retain);
        format!("{}={}", message.topic, str::from_utf8(&message.payload).unwrap())
    })
    .collect()
}

#[test]
fn all_nodes_agree_on_the_retained_message_of_a_topic() {
    let mut cluster = Cluster::new(3);
    cluster.set(0, "a/1", "old");
    cluster.set(1, "a/2", "x");
    cluster.set(2, "b", "x");
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.visible("#"), ["a/1=old", "a/2=x", "b=x"]);
    cluster.set(1, "a/1", "new");
    cluster.set(0, "a/2", "");
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.visible("a/#"), ["a/1=new"]);
    assert_eq!(cluster.visible("+"), ["b=x"]);
    let sizes: Vec<(u64, u64)> = cluster.nodes.iter().map(Retained::size).collect();
    assert_eq!((sizes[0].0, sizes[0] == sizes[1], sizes[1] == sizes[2]), (2, true, true));
    assert!(cluster.nodes.iter().all(|node| node.refused() == 0));
}

#[test]
fn expired_message_is_hidden_and_removed_by_one_node() {
    let mut cluster = Cluster::new(3);
    for (node, topic) in [(0, "a"), (1, "b")] {
        let expires_at = Some(cluster.now.at + Duration::from_secs(30));
        let message = Message { expires_at, ..message(topic, "x") };
        cluster.nodes[node].set(cluster.now, &message).unwrap();
    }
    cluster.advance(Duration::from_secs(20));
    assert_eq!(cluster.visible("#"), ["a=x", "b=x"]);
    // Remove the node that is responsible for expiring the first message.
    cluster.gone = 1;
    cluster.update_membership();
    cluster.advance(Duration::from_secs(10));
    assert_eq!(cluster.visible("#"), [""; 0]);
    cluster.advance(Duration::from_secs(120));
    for node in &cluster.nodes[1..] {
        assert_eq!((node.size(), node.expiry_checks.len()), ((0, 0), 0));
    }
    // Expect five writes: two messages, one entry adopted from the departed node, and two tombstones.
    let written: u64 = cluster.nodes[1].metadata.digest().iter().map(|log| log.known).sum();
    assert_eq!(written, 5);
}

#[test]
fn message_expires_on_all_nodes_at_once_although_their_clocks_differ() {
    let mut cluster = Cluster { skew_ms: 100_000, ..Cluster::new(3) };
    cluster.advance(Duration::from_secs(30));
    for (node, topic) in ["a", "b", "c"].into_iter().enumerate() {
        let now = cluster.now_at(node);
        let message = Message { expires_at: Some(now.at + Duration::from_secs(12)), ..message(topic, "x") };
        cluster.nodes[node].set(now, &message).unwrap();
    }
    cluster.advance(Duration::from_secs(11));
    assert_eq!(cluster.visible("#"), ["a=x", "b=x", "c=x"]);
    cluster.advance(Duration::from_secs(3));
    assert!(cluster.nodes.iter().all(|node| node.size() == (0, 0)));
}

#[test]
fn message_over_a_limit_is_rejected() {
    let mut cluster = Cluster::new(1);
    cluster.set(0, "a", "x");
    let (node, now) = (&mut cluster.nodes[0], cluster.now);
    node.caps = Caps { messages: 2, bytes: 1_000 };
    node.set(now, &message("b", "x")).unwrap();
    assert_eq!(node.set(now, &message("c", "x")), Err(RetainedError::Full));
    let long = Message { payload: vec![b'y'; 990].into(), ..message("b", "") };
    assert_eq!(node.set(now, &long), Err(RetainedError::Full));
    assert_eq!(visible(node, now, "#"), ["a=x", "b=x"]);
    node.set(now, &message("b", "")).unwrap();
    node.set(now, &message("c", "z")).unwrap();
    assert_eq!(visible(node, now, "#"), ["a=x", "c=z"]);
}

fn large(byte: u8) -> Message {
    Message { payload: vec![byte; MESSAGE_BYTES_MAX - 1].into(), ..message("a", "") }
}

#[test]
fn large_message_outlives_its_writer_and_leaves_no_parts() {
    let mut cluster = Cluster::new(3);
    let is_visible = |cluster: &Cluster, byte| {
        cluster.visible("#") == [format!("a={}", str::from_utf8(&large(byte).payload).unwrap())]
    };
    // Two nodes write at once.
    cluster.nodes[1].set(cluster.now, &large(b'x')).unwrap();
    cluster.now.unix_ms += 1;
    cluster.nodes[0].set(cluster.now, &large(b'y')).unwrap();
    cluster.advance(Duration::from_secs(1));
    assert!(is_visible(&cluster, b'y'));
    cluster.gone = 1;
    cluster.update_membership();
    cluster.advance(Duration::from_secs(700));
    assert!(is_visible(&cluster, b'y'));
    assert_eq!(cluster.nodes[2].sweeper.parts.len(), 16);
    let mut later = Cluster::new(2);
    later.now.unix_ms = cluster.now.unix_ms;
    later.nodes[0].restore(later.now, &cluster.nodes[2].snapshot(cluster.now)).unwrap();
    later.advance(Duration::from_secs(30));
    assert!(is_visible(&later, b'y'));
    later.set(1, "a", "small");
    later.advance(Duration::from_secs(15));
    assert_eq!(later.visible("#"), ["a=small"]);
    assert!(later.nodes.iter().all(|node| node.sweeper.parts.is_empty()));
}

#[test]
fn partly_replicated_write_leaves_the_previous_message_intact() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[0].set(cluster.now, &large(b'x')).unwrap();
    cluster.advance(Duration::from_secs(1));
    for byte in *b"yz" {
        cluster.nodes[0].set(cluster.now, &large(byte)).unwrap();
    }
    cluster.nodes[0].flush();
    let update = cluster.nodes[0].poll_transmit(&boot(1).node).unwrap();
    cluster.nodes[1].handle_message(cluster.now, &boot(0).node, &update);
    assert!(cluster.nodes[1].replicated_version(&boot(0)) < cluster.nodes[0].version());
    let mut restarted = Retained::new(cluster.now, boot(1), 1);
    restarted.restore(cluster.now, &cluster.nodes[1].snapshot(cluster.now)).unwrap();
    assert!(restarted.next(cluster.now, &Filter::new("a").unwrap(), None).as_deref() == Some(&large(b'x')));
}

#[test]
fn retained_messages_survive_a_full_cluster_restart() {
    let mut cluster = Cluster::new(1);
    cluster.set(0, "a", "x");
    let expires_at = Some(cluster.now.at + Duration::from_secs(60));
    cluster.nodes[0].set(cluster.now, &Message { expires_at, ..message("b", "y") }).unwrap();
    let snapshot = cluster.nodes[0].snapshot(cluster.now);
    let mut later = Cluster::new(2);
    later.nodes[0].restore(later.now, &snapshot).unwrap();
    assert_eq!(visible(&later.nodes[0], later.now, "#"), ["a=x", "b=y"]);
    later.advance(Duration::from_secs(20));
    assert_eq!(later.visible("#"), ["a=x", "b=y"]);
    later.advance(Duration::from_secs(50));
    assert_eq!(later.visible("#"), ["a=x"]);
    assert!(later.nodes[0].restore(later.now, b"nonsense").is_err());
    assert_eq!(later.visible("#"), ["a=x"]);
}

/// The test restores a snapshot that causes so many changes that the metadata store cannot report them one by
/// one. Every retained message must still be indexed.
#[test]
fn large_snapshot_is_indexed_completely() {
    let mut cluster = Cluster::new(1);
    let (node, now) = (&mut cluster.nodes[0], cluster.now);
    for n in 0..5_000 {
        node.set(now, &message(&format!("plant/{n}"), "x")).unwrap();
    }
    let snapshot = node.snapshot(now);
    let mut other = Retained::new(now, boot(7), 1);
    other.set(now, &message("plant/7", "new")).unwrap();
    other.restore(now, &snapshot).unwrap();
    assert_eq!(visible(&other, now, "plant/+").len(), 5_000);
    assert_eq!(other.size().0, 5_000);
}

#[test]
fn newer_format_and_mismatched_key_are_stored_but_not_served() {
    let mut cluster = Cluster::new(1);
    let (node, now) = (&mut cluster.nodes[0], cluster.now);
    let key = |topic: &str| node.key(&TopicName::new(topic).unwrap());
    let (a, b) = (key("a"), key("b"));
    node.metadata.set(now.at, now.unix_ms, &a, Bytes::from_static(&[2, 7])).unwrap();
    let mismatched = value::encode(now, &message("c", "x"));
    node.metadata.set(now.at, now.unix_ms, &b, mismatched).unwrap();
    node.handle_timeout(now);
    assert_eq!((visible(node, now, "#"), node.size()), (vec![], (0, 0)));
    assert!(node.metadata.value(&a).is_some());
}

#[test]
fn malformed_update_is_counted() {
    let mut cluster = Cluster::new(2);
    let from = cluster.nodes[1].me.node.clone();
    cluster.nodes[0].handle_message(cluster.now, &from, b"nonsense");
    assert_eq!(cluster.nodes[0].refused(), 1);
}

#[test]
fn restarted_node_waits_for_the_newer_messages_that_a_peer_has_restored() {
    let mut cluster = Cluster::new(3);
    let topics = ["a", "b", "c", "d", "e", "f"];
    let snapshots = ["old", "new"].map(|payload| {
        topics.iter().for_each(|topic| cluster.set(0, topic, payload));
        cluster.nodes[0].snapshot(cluster.now)
    });
    let restarted = |n: u8| Boot { generation: Generation::from_u64(2), ..boot(n) };
    let known = [restarted(0), restarted(1), boot(2)];
    cluster.nodes = (0..2).map(|n| Retained::new(cluster.now, restarted(n), u64::from(n))).collect();
    for (node, snapshot) in cluster.nodes.iter_mut().zip(&snapshots) {
        node.restore(cluster.now, snapshot).unwrap();
    }
    // The third node stays down, and counts as alive for eleven seconds.
    for second in 0..16 {
        let live = known[..if second < 11 { 3 } else { 2 }].iter().map(|boot| boot.node.clone());
        let live: Vec<NodeId> = live.collect();
        cluster.nodes.iter_mut().for_each(|node| node.handle_peers(cluster.now, &known, &live));
        cluster.advance(Duration::from_secs(1));
        if cluster.nodes[0].is_synced() || second == 15 {
            assert_eq!(cluster.visible("#"), topics.map(|topic| format!("{topic}=new")), "after {second} s");
        }
    }
    assert!(cluster.nodes[0].is_synced());
}

#[test]
fn forwarded_value_is_not_corrected_while_its_write_is_refused() {
    let mut cluster = Cluster::new(2);
    cluster.set(0, "valve", "old");
    cluster.advance(Duration::from_secs(1));

    let sender = cluster.nodes[1].me.node.clone();
    let mut now = cluster.now;
    let node = &mut cluster.nodes[0];
    node.note_outage(now);
    node.handle_forwarded(now, &sender, &message("valve", "new"));
    node.handle_message(now, &sender, b"an update that this node cannot accept");

    now.at += Duration::from_secs(2);
    assert_eq!(node.poll_backfill(now), None);

    // Without a further refusal, the forwarded value must have been the older one.
    now.at += Duration::from_secs(5);
    assert_eq!(node.poll_backfill(now).unwrap().message.payload, "old");
}
