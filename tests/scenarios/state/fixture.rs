//! Control nodes that keep their stores and addresses across restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use phalanx::{Control, ControlBuilder, Environment, FileStore, StartError, StateMode, Store, Transaction};
use tests::{Cluster, OWN_ADDRESS, first, soon, until};

pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    addresses: BTreeMap<String, SocketAddr>,
    directory: tempfile::TempDir,
}

impl Fixture {
    /// Starts control nodes with a `FileStore` each, and waits until they see each other.
    pub(crate) async fn start(names: &[&str]) -> Self {
        let mut fixture = Self {
            cluster: Cluster::start(&[], &[]).await,
            addresses: BTreeMap::new(),
            directory: tempfile::tempdir().unwrap(),
        };
        fixture.add(names).await;
        fixture
    }

    /// Starts or restarts control nodes with a `FileStore` each, and waits until all nodes see each other.
    pub(crate) async fn add(&mut self, names: &[&str]) {
        for name in names {
            let control = self.launch(name, self.file_store(name).await, |builder| builder).await;
            self.cluster.adopt_control(control);
        }
        self.all_are_alive().await;
    }

    /// Starts a control node that discovers the cluster's nodes, without adding it to the fixture.
    pub(crate) async fn launch(
        &mut self,
        name: &str,
        store: Arc<dyn Store>,
        configure: impl Fn(ControlBuilder) -> ControlBuilder,
    ) -> Control {
        let listen = self.addresses.get(name).map_or(OWN_ADDRESS.to_owned(), SocketAddr::to_string);
        let control = first("the port is free", async || {
            let environment = Environment { store: store.clone(), ..Environment::real().unwrap() };
            let builder = self.cluster.control_builder(name).listen(&listen).environment(environment);
            match configure(builder).start().await {
                Ok(control) => Some(control),
                Err(StartError::Bind(_)) => None,
                Err(error) => panic!("{error}"),
            }
        })
        .await;
        self.addresses.insert(name.to_owned(), control.local_addr());
        control
    }

    /// Opens a node's store, once its previous run has released the file.
    pub(crate) async fn file_store(&self, name: &str) -> Arc<dyn Store> {
        Arc::new(first("the store is unlocked", async || FileStore::open(self.path(name)).ok()).await)
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    pub(crate) fn control(&self, name: &str) -> &Control {
        self.cluster.control(name)
    }

    pub(crate) fn crash(&mut self, name: &str) {
        drop(self.cluster.take_control(name));
    }

    pub(crate) async fn stop(&mut self, name: &str) {
        soon("the node stops", self.cluster.take_control(name).shutdown()).await;
    }

    pub(crate) async fn all_are_alive(&self) {
        until("the control nodes see each other", async || {
            self.cluster.controls().all(|control| {
                let view = control.cluster().borrow().clone();
                let is_alive = |other: &Control| {
                    view.member(other.id())
                        .is_some_and(|member| member.boot == *other.boot() && member.liveness.is_alive())
                };
                self.cluster.controls().all(is_alive)
            })
        })
        .await;
    }

    /// Waits until all running nodes are in sync with one leader, and `voters` of them vote. Returns the leader.
    pub(crate) async fn replicated(&self, mode: StateMode, voters: usize) -> String {
        until("the state is replicated to every node", async || {
            let mut leaders = Vec::new();
            for control in self.cluster.controls() {
                let status = control.state().status().await;
                let in_sync =
                    || status.members.iter().filter(|member| member.is_reachable && member.lag == Some(0));
                let is_settled = status.mode == mode
                    && in_sync().map(|member| &member.node).eq(self.cluster.controls().map(Control::id))
                    && in_sync().filter(|member| member.is_voter).count() == voters;
                match &status.leader {
                    Some(leader) if is_settled => leaders.push(leader.to_string()),
                    _ => return Err(format!("{}: {status:?}", control.id())),
                }
            }
            leaders.dedup();
            if leaders.len() == 1 { Ok(leaders.remove(0)) } else { Err(format!("leaders: {leaders:?}")) }
        })
        .await
    }

    /// Asserts that each node's first successful read of `key` returns `value`.
    pub(crate) async fn assert_everywhere(&self, key: &str, value: &str) {
        for control in self.cluster.controls() {
            let found = get(control, key).await;
            assert_eq!(found.as_deref(), Some(value.as_bytes()), "{key} on {}", control.id());
        }
    }
}

/// Writes a key, and retries while there is no leader.
pub(crate) async fn put(control: &Control, key: &str, value: impl Into<Bytes>) {
    let transaction = Transaction::new().put(key, value);
    until("the write is committed", async || {
        control.state().commit(transaction.clone()).await.map_err(|error| error.to_string())
    })
    .await;
}

/// Reads a key, and retries while there is no leader.
pub(crate) async fn get(control: &Control, key: &str) -> Option<Bytes> {
    let read = async || control.state().get(key).await.map_err(|error| error.to_string());
    until("the read succeeds", read).await.map(|entry| entry.value)
}
