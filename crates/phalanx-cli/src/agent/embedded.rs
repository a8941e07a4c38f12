//! A one-node cluster inside a client command. It has no socket and a secret that only this process knows, and
//! keeps its files in a temporary directory.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use phalanx::{Entropy, NodeStatus, OperatorRole, Permissions, Secret, SystemEntropy};
use phalanx_operator::{Client, Door, Visitor};
use tokio::sync::{Mutex, Notify, OnceCell};
use tokio::time::{sleep, timeout};

use super::node::Node;
use super::personal::{ITEMS, Personal};
use super::traces::Traces;
use crate::credential::NodeCredential;
use crate::dev_sockets::{START_TIMEOUT, is_private};
use crate::exit::Failure;
use crate::local_files::{LocalCache, LocalFiles, is_inherited};

/// The name of the cluster, of its node, and of the node's data directory.
const NAME: &str = "local";

/// The start of the temporary directory's name. Version 0.1.13 ignores [`LOCK`], and would delete a directory
/// whose name starts with `phalanx-local-`.
const PREFIX: &str = "phalanx-run-";

/// The lock file. NFS shares an exclusive lock between machines only on a regular file that is open for writing.
const LOCK: &str = "lock";

/// The start of the name of the worker's cache, which is beside the items' directories and outlives them.
const CACHE: &[u8] = b".phalanx-cache-";

/// How long the node may take to stop and remove its containers.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// How often to check that the last items are gone, and to try to remove the directory.
const CLEANUP_ATTEMPTS: usize = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// An embedded cluster, which starts with the first connection.
#[derive(Default)]
pub(crate) struct Embedded {
    /// The number of cores to offer if the machine has fewer.
    cores_min: usize,
    /// The socket of the Docker daemon, if the batch may run containers.
    docker: Option<PathBuf>,
    /// The files that bypass the node's store.
    pub(crate) files: Option<Arc<LocalFiles>>,
    directory: OnceCell<Scratch>,
    node: Mutex<Option<(Node, Door)>>,
    /// Notified when the first connection is requested.
    pub(crate) starting: Notify,
}

impl std::fmt::Debug for Embedded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Embedded").finish_non_exhaustive()
    }
}

impl Embedded {
    pub(crate) fn new(cores_min: usize, docker: Option<PathBuf>, files: Option<Arc<LocalFiles>>) -> Self {
        Self { cores_min, docker, files, ..Self::default() }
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
        let mut keys = Personal::new(NAME, NAME, directory.path.join(NAME));
        keys.allow_programs(true)?;
        let cache = self.files.as_ref().and_then(LocalCache::of);
        if cache.is_some() {
            keys.isolate_items(is_inherited);
        }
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
        super::files::raise_limit();
        let secret = NodeCredential::Shared(Secret::generate(&SystemEntropy::new()).into());
        let node = Node::start(&settings, secret, &Traces::none(), self.files.clone()).await?;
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
        let door = Door::new(node.operated(NAME));
        Ok((node, door))
    }

    /// Waits until the programs of a batch that has ended are gone.
    pub(crate) async fn items_ended(&self) {
        while self.directory.get().is_some_and(Scratch::has_items) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Kills the running items, and removes all files.
    pub(crate) async fn stop(&self) {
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

fn unusable(parent: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!(
        "cannot create a directory in {}: {error}; set TMPDIR to another",
        parent.display()
    ))
}

/// Removes a tree, even if it has read-only directories, as the copy of `--share` does.
fn remove_tree(root: &Path) -> io::Result<()> {
    fs::remove_dir_all(root).or_else(|_| {
        let mut directories = vec![root.to_owned()];
        while let Some(directory) = directories.pop() {
            fs::set_permissions(&directory, fs::Permissions::from_mode(0o700)).ok();
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            directories
                .extend(entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir())).map(|it| it.path()));
        }
        fs::remove_dir_all(root)
    })
}

/// A private temporary directory, which is locked while it is in use.
struct Scratch {
    path: PathBuf,
    lock: Mutex<Option<File>>,
}

impl Scratch {
    fn create(parent: &Path) -> Result<Self, Failure> {
        let open_lock =
            |directory: &Path| File::options().append(true).create(true).open(directory.join(LOCK));
        // Remove what killed processes have left. The node's directory is created only under the lock.
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let path = entry.path();
            if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes())
                && is_private(&path)
                && path.join(NAME).join(ITEMS).is_dir()
                && open_lock(&path).is_ok_and(|lock| lock.try_lock().is_ok())
            {
                let _ = remove_tree(&path);
            }
        }
        let path = parent.join(format!("{PREFIX}{:016x}", SystemEntropy::new().bits64()));
        let lock = DirBuilder::new().mode(0o700).create(&path).and_then(|()| open_lock(&path));
        let lock =
            lock.and_then(|lock| lock.lock().map(|()| lock)).map_err(|error| unusable(parent, &error))?;
        Ok(Self { path, lock: Mutex::new(Some(lock)) })
    }

    /// Returns whether an item has a directory. The node removes it once the item's processes are dead.
    fn has_items(&self) -> bool {
        let entries =
            |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        let holds_slots =
            |path: &PathBuf| path.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(CACHE));
        entries(self.path.join(NAME).join(ITEMS)).filter(holds_slots).flat_map(entries).next().is_some()
    }

    async fn remove(&self) -> io::Result<()> {
        for _ in 0..CLEANUP_ATTEMPTS {
            if !self.has_items() {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        // NFS cannot remove a directory that contains an open file.
        *self.lock.lock().await = None;
        for _ in 0..CLEANUP_ATTEMPTS {
            match remove_tree(&self.path) {
                Err(error) if error.kind() != ErrorKind::NotFound => sleep(POLL_INTERVAL).await,
                _ => return Ok(()),
            }
        }
        fs::remove_dir_all(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_removed_only_if_its_lock_file_is_free() {
        let parent = tempfile::tempdir().unwrap();
        let mut first = Scratch::create(parent.path()).unwrap();
        fs::create_dir_all(first.path.join(NAME).join(ITEMS)).unwrap();
        Scratch::create(parent.path()).unwrap();
        assert!(File::open(first.path.join(LOCK)).unwrap().try_lock_shared().is_err());
        first.lock.get_mut().take().unwrap().unlock().unwrap();
        Scratch::create(parent.path()).unwrap();
        assert!(!first.path.exists());
    }
}
