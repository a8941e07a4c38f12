//! Nodes that share only a model of the cluster state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Boot, Generation};
use phalanx_mqtt::internal::{StateWrite, StorageMode, StoredEntry, WriteResult};
use phalanx_mqtt::*;
use phalanx_topics::Qos;

use crate::kit::{Node, begin, boot, numbered, persistent, wanted};
use crate::packets::ServerPacket;

type State = BTreeMap<String, (u64, Bytes)>;

pub(crate) struct Replica {
    pub(crate) node: Node,
    pub(crate) boot: Boot,
    seen: State,
    pub(crate) write: Option<StateWrite>,
    result: Option<WriteResult>,
}

pub(crate) struct World {
    pub(crate) state: State,
    revision: u64,
    pub(crate) mode: StorageMode,
    settings: ClientSettings,
    pub(crate) replicas: Vec<Replica>,
    boots: u64,
}

impl World {
    pub(crate) fn new(count: usize) -> Self {
        Self::with(count, ClientSettings::default())
    }

    pub(crate) fn with(count: usize, settings: ClientSettings) -> Self {
        let mode = StorageMode {
            is_current: true,
            is_behind: false,
            lease: None,
            creates_sessions: true,
            lacks_required_quorum: false,
            capacity: 1 << 20,
        };
        let mut world =
            Self { state: State::new(), revision: 0, mode, settings, replicas: Vec::new(), boots: 0 };
        (0..count).for_each(|at| world.restart(at));
        world
    }

    /// Kills a node, which loses its transaction in flight, and starts it again.
    pub(crate) fn restart(&mut self, at: usize) {
        self.boots += 1;
        let (name, now) = (format!("c{at}"), self.replicas.first().map_or_else(begin, |it| it.node.now));
        let boot = Boot { generation: Generation::from_u64(self.boots), ..boot(&name) };
        let mut node = Node::named(&name, now, self.settings.clone());
        node.clients.enable_storage(now, boot.clone(), [7; 16]);
        node.clients.handle_peers(now, &mut node.exchange, &boot, std::slice::from_ref(&boot), true);
        let replica = Replica { node, boot, seen: State::new(), write: None, result: None };
        self.replicas.splice(at..(at + 1).min(self.replicas.len()), [replica]);
        self.follow(at);
    }

    /// Makes the nodes see each other as alive. Their direct requests still fail.
    pub(crate) fn introduce(&mut self) {
        let live: Vec<Boot> = self.replicas.iter().map(|replica| replica.boot.clone()).collect();
        for Replica { node, boot, .. } in &mut self.replicas {
            node.clients.handle_peers(node.now, &mut node.exchange, boot, &live, true);
        }
    }

    /// Makes a node see itself alone, with or without a majority.
    pub(crate) fn set_majority(&mut self, at: usize, has_majority: bool) {
        let Replica { node, boot, .. } = &mut self.replicas[at];
        node.clients.handle_peers(
            node.now,
            &mut node.exchange,
            boot,
            std::slice::from_ref(boot),
            has_majority,
        );
        node.pump();
    }

    /// Fails a node's transaction in flight, as if there were no quorum.
    pub(crate) fn fail(&mut self, at: usize) {
        self.replicas[at].write.take().unwrap();
        self.replicas[at].result = Some(WriteResult::Failed);
    }

    pub(crate) fn node(&mut self, at: usize) -> &mut Node {
        &mut self.replicas[at].node
    }

    /// Lets a node learn the current state and the outcome of its transaction, and begin the next one.
    pub(crate) fn follow(&mut self, at: usize) {
        let Replica { node, seen, write, result, .. } = &mut self.replicas[at];
        let keys: BTreeSet<&String> = seen.keys().chain(self.state.keys()).collect();
        let changed = keys.into_iter().filter(|key| seen.get(*key) != self.state.get(*key));
        let entries =
            changed.map(|key| StoredEntry { key: key.clone(), stored: self.state.get(key).cloned() });
        let (now, entries) = (node.now, entries.collect());
        *seen = self.state.clone();
        if let Some(revision) =
            node.clients.handle_stored(now, &mut node.exchange, self.mode, entries, result.take())
        {
            node.clients.handle_replicated(now, &mut node.exchange, revision);
        }
        node.pump();
        while node.clients.wants_write(now) {
            *write = node.clients.poll_write(now, &mut node.exchange);
            node.pump();
        }
    }

    /// Commits a node's transaction in flight. Returns whether there was one.
    pub(crate) fn commit(&mut self, at: usize) -> bool {
        let Some(StateWrite { conditions, changes }) = self.replicas[at].write.take() else { return false };
        let holds = conditions.iter().all(|(key, revision)| self.state.get(key).map(|it| it.0) == *revision);
        self.revision += 1;
        for (key, value) in changes.into_iter().filter(|_| holds) {
            match value {
                Some(value) => self.state.insert(key, (self.revision, value)),
                None => self.state.remove(&key),
            };
        }
        let result = if holds { WriteResult::Committed(self.revision) } else { WriteResult::Conflict };
        self.replicas[at].result = Some(result);
        true
    }

    pub(crate) fn settle(&mut self) {
        let all = 0..self.replicas.len();
        loop {
            all.clone().for_each(|at| self.follow(at));
            if all.clone().filter(|at| self.commit(*at)).count() == 0 {
                return;
            }
        }
    }

    pub(crate) fn tick(&mut self, millis: u64) {
        for Replica { node, .. } in &mut self.replicas {
            node.now.at += Duration::from_millis(millis);
            node.now.unix_ms += millis;
            node.clients.handle_timeout(node.now, &mut node.exchange);
        }
    }

    pub(crate) fn advance_secs(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            self.tick(250);
            self.settle();
        }
    }

    /// Connects a client. Returns its connection, and the Session Present flag.
    pub(crate) fn join(&mut self, at: usize, connect: Connect) -> (ConnectionId, bool) {
        let node = self.node(at);
        let connection = node.connect(connect);
        while let Some(request) = node.clients.poll_question() {
            node.clients.handle_answer(
                node.now,
                &mut node.exchange,
                request.number,
                &phalanx_topics::Answer::NotSupported,
            );
        }
        self.settle();
        (connection, self.node(at).take_connack(connection))
    }

    pub(crate) fn exchange(&mut self, at: usize, from: ConnectionId, packet: Packet) -> Vec<ServerPacket> {
        self.node(at).send(from, packet);
        self.settle();
        self.node(at).seen(from)
    }

    pub(crate) fn subscriber(&mut self, at: usize, connect: Connect, filter: &str, qos: Qos) -> ConnectionId {
        let (connection, _) = self.join(at, connect);
        let subscribe = Subscribe { id: 9, subscription_id: None, filters: vec![wanted(filter, qos)] };
        let replies = self.exchange(at, connection, Packet::Subscribe(subscribe));
        assert_eq!(replies, [ServerPacket::SubAck(9, vec![qos as u8])]);
        connection
    }

    pub(crate) fn offline_subscriber(&mut self, id: &str, filter: &str) {
        let connection = self.subscriber(0, persistent(id), filter, Qos::AtLeastOnce);
        self.node(0).lose(connection);
        self.settle();
    }

    pub(crate) fn log_bytes(&self) -> usize {
        self.state.iter().filter(|(key, _)| key.starts_with("mqtt/log/")).map(|(_, it)| it.1.len()).sum()
    }
}

pub(crate) fn once(topic: &str, payload: impl std::fmt::Display, id: u16) -> Packet {
    Packet::Publish(numbered(topic, payload.to_string(), Qos::AtLeastOnce, id))
}
