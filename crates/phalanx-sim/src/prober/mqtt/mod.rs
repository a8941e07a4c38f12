//! The MQTT workload: clients exchange real packets with the brokers of the control nodes during faults.
//!
//! The clients run outside the simulated machines, so they outlive every node and reach both sides of a partition.

mod client;
mod connection;
mod ledger;
mod packet;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx::Mqtt;
use tokio::time::{sleep, timeout};

use self::client::{Client, Profile, Role};
use self::connection::{ADDRESS, Backlog, Connection, Listener};
use self::ledger::{Finding, Ledger};
use self::packet::{Reply, Request};
use super::{POLL_INTERVAL, on_each_control};
use crate::cluster::Cluster;
use crate::properties::name;
use crate::world::World;

const CLIENTS: [Profile; 13] = [
    Profile { id: "subscriber-1", role: Role::Subscriber, is_persistent: true, roams: false },
    Profile { id: "subscriber-2", role: Role::Subscriber, is_persistent: true, roams: true },
    Profile { id: "subscriber-3", role: Role::Subscriber, is_persistent: true, roams: true },
    Profile { id: "watcher-1", role: Role::Watcher, is_persistent: false, roams: false },
    Profile { id: "watcher-2", role: Role::Watcher, is_persistent: false, roams: false },
    Profile { id: "watcher-3", role: Role::Watcher, is_persistent: false, roams: false },
    Profile { id: "watcher-4", role: Role::Watcher, is_persistent: false, roams: false },
    Profile { id: "publisher-1", role: Role::Publisher, is_persistent: true, roams: true },
    Profile { id: "publisher-2", role: Role::Publisher, is_persistent: false, roams: true },
    Profile { id: "device-1", role: Role::Device, is_persistent: false, roams: false },
    Profile { id: "device-2", role: Role::Device, is_persistent: true, roams: false },
    Profile { id: "device-3", role: Role::Device, is_persistent: false, roams: true },
    Profile { id: "device-4", role: Role::Device, is_persistent: true, roams: true },
];

/// How long a new subscriber waits for a further retained message.
const RETAINED_WAIT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct MqttWorkload {
    /// The listener of each control node's latest process.
    listeners: Mutex<BTreeMap<String, Backlog>>,
    ledger: Mutex<Ledger>,
}

impl MqttWorkload {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn listeners(&self) -> MutexGuard<'_, BTreeMap<String, Backlog>> {
        self.listeners.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn nodes(&self) -> Vec<String> {
        self.listeners().keys().cloned().collect()
    }

    fn connect(&self, cluster: &Cluster, node: &str, client: &str, is_v5: bool) -> Option<Connection> {
        Connection::open(&cluster.world, self.listeners().get(node)?, format!("{client} at {node}"), is_v5)
    }

    /// Returns the number of acknowledged messages that subscribers must receive.
    pub(crate) fn owed(&self) -> usize {
        self.ledger().owed()
    }

    /// Runs the clients, and a listener in every control node, for as long as the simulation runs.
    pub(crate) async fn run(self: Arc<Self>, cluster: Cluster) {
        for profile in CLIENTS {
            tokio::spawn(Client::new(&cluster, &self, profile).run());
        }
        on_each_control(&cluster, |process, control| {
            let (backlog, listener) = Listener::new();
            self.listeners().insert(process.boot.node.as_str().to_owned(), backlog);
            let listening = async move {
                // Listening fails only if the node is stopping.
                let _ = control.topics().listen_mqtt_on(Arc::new(listener), Mqtt::tcp(ADDRESS).open()).await;
            };
            World::run_in(&process, Box::pin(listening));
        })
        .await;
    }

    /// Checks that the liveness properties hold by `limit`. The faults must have ended.
    pub(crate) async fn check_by(&self, cluster: &Cluster, limit: Duration) {
        while let Err((property, what)) = self.check(cluster).await {
            if cluster.elapsed() >= limit {
                return cluster.history().violated(property, what);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check(&self, cluster: &Cluster) -> Result<(), Finding> {
        if let Some(Profile { id, .. }) =
            CLIENTS.iter().find(|client| !self.ledger().idle.contains(client.id))
        {
            return Err((
                name::MQTT_SERVES,
                format!("{id} is not connected, or waits for an acknowledgement"),
            ));
        }
        self.ledger().check_arrived()?;
        self.ledger().check_watchers()?;
        for node in self.nodes() {
            let found = self.read_retained(cluster, &node).await;
            let found =
                found.ok_or_else(|| (name::MQTT_SERVES, format!("{node} does not serve a new client")))?;
            self.ledger().check_retained(&node, &found)?;
        }
        Ok(())
    }

    /// Returns the payloads, by topic, that a new subscriber receives from `node`.
    async fn read_retained(&self, cluster: &Cluster, node: &str) -> Option<BTreeMap<String, String>> {
        let client = format!("reader-{}", cluster.number());
        let mut connection = self.connect(cluster, node, &client, true)?;
        connection.send(Request::Connect { client: &client, is_persistent: false, will: None }).await;
        timeout(RETAINED_WAIT, connection.receive()).await.ok()??;
        connection.send(Request::Subscribe { filter: "last/#", qos: 0 }).await;
        let mut found = BTreeMap::new();
        while let Ok(reply) = timeout(RETAINED_WAIT, connection.receive()).await {
            if let Reply::Publish(message) = reply? {
                found.insert(message.topic, message.payload);
            }
        }
        Some(found)
    }
}
