//! A cluster with one process per node: workers, and three control nodes that are each behind a relay that
//! can cut links.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use phalanx::{Generation, NodeId, NodeStatus, Secret, SystemEntropy, WorkerHandle};
use phalanx_operator::{Client, EventKind, Nodes, Told};
use tests::{Relay, first, soon, until};

use crate::stories::node::Node;

pub(crate) const CONTROLS: [&str; 3] = ["control-1", "control-2", "control-3"];

/// The fault that is injected midway through a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// No fault is injected.
    None,
    /// The worker's owner is killed.
    OwnerKilled,
    /// All traffic between the worker and its owner is dropped.
    LinkCut,
}

pub(crate) struct Fixture {
    directory: tempfile::TempDir,
    secret: String,
    relays: BTreeMap<&'static str, Relay>,
    controls: BTreeMap<&'static str, Node>,
    workers: BTreeMap<String, Node>,
}

impl Fixture {
    pub(crate) async fn start(workers: &[&str]) -> Self {
        let secret = Secret::generate(&SystemEntropy::new()).expose();
        let directory = tempfile::tempdir().unwrap();
        let mut relays = BTreeMap::new();
        for name in CONTROLS {
            relays.insert(name, Relay::start().await);
        }
        let mut fixture =
            Self { directory, secret, relays, controls: BTreeMap::new(), workers: BTreeMap::new() };
        for name in CONTROLS {
            fixture.start_control(name);
        }
        for name in workers {
            fixture.start_worker(name);
        }
        fixture.settled().await;
        fixture
    }

    fn peers(&self) -> String {
        let addresses: Vec<String> = self.relays.values().map(|relay| relay.address.to_string()).collect();
        addresses.join(",")
    }

    fn start_control(&mut self, name: &'static str) {
        let (relay, peers) = (&self.relays[name], self.peers());
        let (advertised, setting) = (relay.address.to_string(), (self.secret.as_str(), peers.as_str()));
        let node = Node::start("control", name, &advertised, setting, self.directory.path());
        relay.set_target(node.address);
        self.controls.insert(name, node);
    }

    pub(crate) fn start_worker(&mut self, name: &str) {
        let directory = self.served(name);
        std::fs::create_dir_all(&directory).unwrap();
        let node = Node::start("worker", name, "-", (&self.secret, &self.peers()), &directory);
        self.workers.insert(name.to_owned(), node);
    }

    /// Returns the directory that the worker exports for file transfers.
    pub(crate) fn served(&self, worker: &str) -> PathBuf {
        self.directory.path().join(worker)
    }

    /// Returns the directory for the test's own files.
    pub(crate) fn local(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn socket(&self, control: &str) -> PathBuf {
        self.directory.path().join(format!("{control}.sock"))
    }

    /// Shuts a node down gracefully, and waits until its process has exited.
    pub(crate) async fn shut_down(&mut self, name: &str) {
        let node = self.controls.remove(name).or_else(|| self.workers.remove(name)).unwrap();
        tokio::task::spawn_blocking(|| node.shut_down()).await.unwrap();
    }

    pub(crate) async fn client(&self, control: &str) -> Client {
        let path = self.socket(control);
        first("the control node accepts a connection", async || Client::connect_socket(&path).await.ok())
            .await
    }

    /// Returns a client for any running control node.
    pub(crate) async fn any_client(&self) -> Client {
        self.client(self.controls.keys().next().unwrap()).await
    }

    async fn nodes(&self, control: &str) -> Option<Nodes> {
        self.client(control).await.nodes().await.ok()
    }

    /// Returns the worker's owner and the worker's generation, as listed by a running control node.
    pub(crate) async fn owner(&self, worker: &str) -> (String, Generation) {
        first("the worker has an owner", async || {
            let nodes = self.any_client().await.nodes().await.ok()?.nodes;
            let node = nodes.into_iter().find(|node| node.node.as_str() == worker)?;
            Some((node.owner.to_string(), node.generation))
        })
        .await
    }

    /// Returns a handle to the worker. Its calls enter through a control node other than the worker's owner,
    /// so that a fault injected at the owner does not affect the caller.
    pub(crate) async fn worker(&self, name: &str) -> WorkerHandle {
        let (owner, _) = self.owner(name).await;
        let bystander = self.controls.keys().find(|control| **control != owner).unwrap();
        let calls = self.client(bystander).await.calls().await.unwrap();
        calls.worker(NodeId::new(name).unwrap())
    }

    /// Injects a fault, and waits until the worker has failed over to another control node.
    pub(crate) async fn inject(&mut self, worker: &str, fault: Fault) {
        let (owner, _) = self.owner(worker).await;
        match fault {
            Fault::None => return,
            Fault::OwnerKilled => drop(self.controls.remove(owner.as_str()).unwrap()),
            Fault::LinkCut => self.relays[owner.as_str()].cut(self.workers[worker].address),
        }
        until("another control node hosts the worker", async || self.owner(worker).await.0 != owner).await;
        if fault == Fault::LinkCut {
            soon(
                "the previous owner reports the worker as disconnected",
                self.wait_for_disconnect(&owner, worker),
            )
            .await;
        }
    }

    /// Waits until `control` has emitted the event that `worker` is disconnected.
    async fn wait_for_disconnect(&self, control: &str, worker: &str) {
        let mut events = self.client(control).await.events(Some(0)).await.unwrap();
        while let Some(item) = events.next().await.unwrap() {
            let Told::Event(event) = item else { continue };
            if let EventKind::Worker { node, status: NodeStatus::NotConnected, .. } = event.kind
                && node.as_str() == worker
            {
                return;
            }
        }
    }

    /// Returns whether any running control node has emitted an event that matches `predicate`.
    pub(crate) async fn has_event(&self, predicate: impl Fn(&EventKind) -> bool) -> bool {
        for name in self.controls.keys() {
            let mut events = self.client(name).await.events(Some(0)).await.unwrap();
            // The stream replays past events, followed by a marker that ends this loop.
            while let Some(Told::Event(event)) = events.next().await.unwrap() {
                if predicate(&event.kind) {
                    return true;
                }
            }
        }
        false
    }

    /// Restores all links, restarts killed control nodes, and waits for the cluster to settle.
    pub(crate) async fn repair(&mut self) {
        for relay in self.relays.values() {
            relay.heal();
        }
        for name in CONTROLS {
            if !self.controls.contains_key(name) {
                self.start_control(name);
            }
        }
        self.settled().await;
    }

    /// Waits until every control node responds and lists every node as connected.
    pub(crate) async fn settled(&self) {
        until("all nodes are connected", async || {
            for name in CONTROLS {
                let Some(nodes) = self.nodes(name).await else { return false };
                let ready = nodes.nodes.iter().filter(|node| node.status != NodeStatus::NotConnected);
                if !nodes.silent.is_empty() || ready.count() != CONTROLS.len() + self.workers.len() {
                    return false;
                }
            }
            true
        })
        .await;
    }
}
