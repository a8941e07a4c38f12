//! A one-node cluster inside a client command. It has no socket and a secret that only this process knows, and
//! keeps its files in a temporary directory.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use phalanx::{NodeStatus, OperatorRole, Permissions, Secret, SystemEntropy};
use phalanx_commands::local_files::{LocalCache, LocalFiles};
use phalanx_jobs::items::LocalRoute;
use phalanx_operator::{Client, Door, Server, Visitor};
use tokio::sync::{Mutex, Notify, OnceCell};
use tokio::time::{sleep, timeout};

use super::attempt_counter::AttemptCounter;
use super::node::Node;
use super::personal::Personal;
use super::scratch::{POLL_INTERVAL, Scratch, unusable};
use super::traces::Traces;
use crate::credential::NodeCredential;
use crate::dev_sockets::START_TIMEOUT;
use crate::exit::Failure;

/// The name of the cluster and of its node.
const NAME: &str = "local";

/// How long the node may take to stop and remove its containers.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// An embedded cluster, which starts with the first connection.
#[derive(Default)]
pub(crate) struct Embedded {
    /// The number of cores to offer if the machine has fewer.
    cores_min: usize,
    /// The socket of the Docker daemon, if the batch may run containers.
    docker: Option<PathBuf>,
    /// The files that bypass the node's store.
    pub(crate) files: Option<Arc<LocalFiles>>,
    /// Counts the running items if there are no `files`, which count them otherwise.
    attempts: Option<Arc<AttemptCounter>>,
    cache: Option<LocalCache>,
    /// The address at which other workers join. The node then runs no items itself.
    listen: Option<Ipv4Addr>,
    directory: OnceCell<Scratch>,
    node: Mutex<Option<(Node, Door)>>,
    /// Accepts the join tokens of other workers.
    server: Mutex<Option<Server>>,
    /// Notified when the first connection is requested.
    pub(crate) starting: Notify,
}

impl std::fmt::Debug for Embedded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Embedded").finish_non_exhaustive()
    }
}

impl Embedded {
    pub(crate) fn new(
        cores_min: usize,
        docker: Option<PathBuf>,
        cache: Option<LocalCache>,
        files: Option<Arc<LocalFiles>>,
    ) -> Self {
        Self { cores_min, docker, cache, files, ..Self::default() }
    }

    /// Makes a cluster without `files` track [whether items are running](Self::has_running_items).
    pub(crate) fn counting_attempts(self) -> Self {
        Self { attempts: Some(Arc::default()), ..self }
    }

    /// Returns a cluster that leaves all items to the workers that join it.
    pub(crate) fn for_workers(listen: Ipv4Addr, cache: Option<LocalCache>) -> Self {
        Self { listen: Some(listen), cache, ..Self::default() }
    }

    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        let mut node = self.node.lock().await;
        let (_, door) = match &mut *node {
            Some(running) => running,
            absent => absent.insert(Box::pin(self.start()).await?),
        };
        Ok(door.client(Visitor::new(NAME, Permissions::new(OperatorRole::Admin))).await?)
    }

    async fn start(&self) -> Result<(Node, Door), Failure> {
        self.starting.notify_one();
        // Let the caller install its signal handlers before there is anything to clean up.
        tokio::task::yield_now().await;
        let parent = std::path::absolute(std::env::temp_dir()).unwrap_or_else(|_| "/tmp".into());
        let directory = self.directory.get_or_try_init(|| async { Scratch::create(&parent) }).await?;
        let mut keys = Personal::new(NAME, NAME, directory.data());
        if self.listen.is_none() {
            keys.allow_programs(true)?;
        }
        let cache = self.cache.clone();

        if let Some(files) = &self.files {
            files.start(directory.path.join("outputs")).map_err(|error| unusable(&parent, &error))?;
        }
        if let Some(socket) = &self.docker {
            keys.allow_containers(socket);
        }
        if phalanx::Environment::detect_cores().get() < self.cores_min {
            keys.set("resources", format!("cores={}", self.cores_min));
        }
        let (mut settings, _) = keys.read()?;
        settings.is_scratch = true;
        if let Some(ip) = self.listen {
            settings.listen = Some((ip, 0).into());
        }
        super::files::raise_limit();
        let secret = NodeCredential::Shared(Secret::generate(&SystemEntropy::new()).into());
        let node = Node::start(&settings, secret, &Traces::none(), self.route()).await?;
        if let Node::Control(control) = &node {
            cache.into_iter().for_each(|cache| control.set_result_store(Arc::new(cache)));
            // Until the node's own worker has joined, a batch that it would refuse is accepted and waits.
            let joined = async {
                while !control.nodes().await.nodes.iter().any(|worker| worker.status == NodeStatus::Ready) {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let late =
                |_| Failure::failed(format!("the local cluster did not start within {START_TIMEOUT:?}"));
            timeout(START_TIMEOUT, joined).await.map_err(late)?;
        }
        *self.server.lock().await = self.listen.map(|_| Server::start(node.operated(NAME), None));
        let door = Door::new(node.operated(NAME));
        Ok((node, door))
    }

    fn route(&self) -> Option<Arc<dyn LocalRoute>> {
        match &self.files {
            Some(files) => Some(files.clone()),
            None => Some(self.attempts.clone()?),
        }
    }

    /// Returns whether an item is running, or `None` if this cluster does not track that.
    pub(crate) fn has_running_items(&self) -> Option<bool> {
        match &self.files {
            Some(files) => Some(files.claims.has_running_items()),
            None => Some(self.attempts.as_ref()?.has_running_items()),
        }
    }

    /// Waits until the programs of a batch that has ended are gone.
    pub(crate) async fn items_ended(&self) {
        while self.directory.get().is_some_and(Scratch::has_items) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes a running cluster without `files` keep cached results in the user's cache directory.
    pub(crate) async fn open_cache(&self) -> Result<(), Failure> {
        if let Some((Node::Control(control), _)) = &*self.node.lock().await {
            let directory = phalanx_commands::local_files::CacheDirectory::open(crate::output::warn)?;
            if let Some(cache) = LocalCache::beside_store(directory) {
                control.set_result_store(Arc::new(cache));
            }
        }
        Ok(())
    }

    /// Stores a secret in the vault of the running cluster.
    pub(crate) async fn put_secret(&self, name: &str, value: &[u8]) -> Result<(), Failure> {
        if let Some((Node::Control(control), _)) = &*self.node.lock().await {
            control.vault().put(name, value).await.map_err(Failure::failed)?;
        }
        Ok(())
    }

    /// Kills the running items, and removes all files.
    pub(crate) async fn stop(&self) {
        let server = self.server.lock().await.take();
        if let Some(server) = server {
            server.close().await;
        }
        // Dropping the node kills programs at once. Only containers need a graceful shutdown, which takes seconds.
        let running = self.node.lock().await.take();
        if let Some((node, _)) = running.filter(|_| self.docker.is_some()) {
            let _ = timeout(STOP_TIMEOUT, node.shutdown()).await;
        }
        if let Some(directory) = self.directory.get()
            && let Err(error) = directory.remove().await
        {
            errln!("phalanx: warning: cannot remove {}: {error}", directory.path.display());
        }
    }
}
