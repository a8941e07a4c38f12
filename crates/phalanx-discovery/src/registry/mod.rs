//! Discovery of the nodes on one machine without a daemon, through a directory with one file per node.
//!
//! Like Erlang's epmd, this lists the nodes that run on a host. Unlike epmd, nothing has to be started first.
//! A killed process leaves no live entry: each node holds a lock on its file, which the kernel releases when
//! the process exits.

mod entry;
mod folder;
mod own;
mod scan;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Address, Entropy, Generation};
use tokio::task::spawn_blocking;

use crate::watched::{Stamp, Watched};
use crate::{
    Announcement, Attempt, BoxFuture, Candidates, Discover, DiscoverContext, DiscoverError, DynDiscover,
    Refresh, StaticPeers, StrategyAddress, StrategyError,
};

use entry::Entry;
use folder::FolderError;
use own::OwnEntry;
use scan::{Scan, scan};

/// How often [`Discover::changed`] polls the directory. It is short so that a cluster on one machine forms
/// quickly.
const LOOK_PAUSE: Duration = Duration::from_millis(500);

/// How often a published node checks that its entry still exists.
const CHECK_PAUSE: Duration = Duration::from_secs(5);

/// A strategy in which the control nodes of one machine publish themselves in a shared directory.
///
/// Each node has a file in the directory and holds an exclusive lock on it while it is published. The lock is
/// released when the process exits for any reason, and the next lookup removes the stale entry. Nodes share
/// only the directory, so there is no daemon to start.
///
/// By default, lookups read `$XDG_RUNTIME_DIR/phalanx`, `/run/phalanx`, and `phalanx-<user id>` in the
/// temporary directory. A node publishes itself in the first of these that is writable. A missing directory
/// is created for the current user only (mode 0700). To let the nodes of several users find each other,
/// create it in advance, world-writable and with the sticky bit (mode 1777). A directory is rejected if it
/// belongs to another user, is a symbolic link, or lets every user delete any file.
///
/// If the context has a cluster, only its nodes are returned; otherwise all are. Entries are not signed, so
/// anyone who can write to the directory or run a process as this user can forge one. The handshake detects
/// that.
///
/// Address syntax: `phalanx://;discover=registry` or `phalanx:///path/to/directory;discover=registry`,
/// optionally with `refresh=` (default `5s`). The directory is also polled every half second for added or
/// removed nodes.
///
/// ```
/// use phalanx_discovery::{Refresh, Registry};
///
/// let per_user = Registry::new();
/// let per_project = Registry::at("/tmp/my-project/nodes").refresh(Refresh::Once);
/// ```
#[derive(Debug)]
pub struct Registry {
    /// The directories to search. A node is published in the first writable one.
    folders: Vec<Watched>,
    refresh: Refresh,
}

/// The error when no registry directory is usable, with the reason for each.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
struct NoFolder(Vec<FolderError>);

impl Registry {
    /// Creates a registry that uses the default directories.
    #[must_use]
    pub fn new() -> Self {
        Self {
            folders: folder::defaults().into_iter().map(Watched::new).collect(),
            refresh: Refresh::default(),
        }
    }

    /// Creates a registry that uses the given directory.
    #[must_use]
    pub fn at(folder: impl Into<PathBuf>) -> Self {
        Self { folders: vec![Watched::new(folder.into())], refresh: Refresh::default() }
    }

    /// Sets how often the lookup is repeated until the cluster has formed.
    #[must_use]
    pub fn refresh(self, refresh: Refresh) -> Self {
        Self { refresh, ..self }
    }

    /// Returns the live entries of the context's cluster in one directory, and records the attempt in the
    /// journal.
    async fn look(&self, folder: &Watched, context: &DiscoverContext) -> Result<Vec<Entry>, FolderError> {
        let path = folder.path().to_owned();
        let looked = spawn_blocking(move || (Stamp::of(&path), look(&path))).await;
        let ended = |error| FolderError::Io(folder.path().to_owned(), std::io::Error::other(error));
        let (stamp, looked) = looked.map_err(ended)?;
        folder.note(stamp);
        let cluster = context.cluster.as_ref().map(|cluster| cluster.id.as_str());
        let is_ours = |entry: &Entry| cluster.is_none_or(|id| entry.cluster.as_deref() == Some(id));
        context.tried(|| Attempt {
            kind: "registry",
            name: folder.path().display().to_string(),
            outcome: match &looked {
                Ok(scan) => Ok(lines(scan, is_ours)),
                Err(error) => Err(error.to_string()),
            },
        });
        Ok(looked?.living.into_iter().filter(is_ours).collect())
    }

    /// Publishes `entry` in the first writable directory.
    async fn publish(&self, entry: &Entry, entropy: &Arc<dyn Entropy>) -> Result<OwnEntry, DiscoverError> {
        let folders: Vec<_> = self.folders.iter().map(|folder| folder.path().to_owned()).collect();
        let (entry, entropy) = (entry.clone(), entropy.clone());
        let published = spawn_blocking(move || {
            let mut refused = Vec::new();
            for folder in folders {
                match publish(&folder, &entry, entropy.as_ref()) {
                    Ok(own) => return Ok(own),
                    Err(error) => refused.push(error),
                }
            }
            Err(NoFolder(refused))
        });
        published.await.map_err(DiscoverError::other)?.map_err(DiscoverError::other)
    }
}

impl Default for Registry {
    fn default() -> Self {
        Self::new()
    }
}

fn publish(folder: &Path, entry: &Entry, entropy: &dyn Entropy) -> Result<OwnEntry, FolderError> {
    folder::make(folder)?;
    OwnEntry::publish(folder, entry, entropy).map_err(|error| FolderError::Io(folder.to_owned(), error))
}

/// Checks and scans a registry directory. A missing directory is treated as empty, because no node has
/// published anything yet.
fn look(folder: &Path) -> Result<Scan, FolderError> {
    match folder::check(folder)? {
        false => Ok(Scan::default()),
        true => scan(folder).map_err(|error| FolderError::Io(folder.to_owned(), error)),
    }
}

/// Formats the live and skipped entries of a scan as lines for the journal.
fn lines(scan: &Scan, is_ours: impl Fn(&Entry) -> bool) -> Vec<String> {
    let living = scan.living.iter().map(|entry| {
        let stranger = if is_ours(entry) { "" } else { " (another cluster)" };
        format!("{} at {}, process {}{stranger}", entry.boot, entry.addresses, entry.process)
    });
    living.chain(scan.passed_over.iter().cloned()).collect()
}

/// Returns the addresses of all entries, sorted by node name. If two boots of one node are running, only the
/// later one counts.
fn addresses(entries: Vec<Entry>) -> Vec<Address> {
    let mut nodes: BTreeMap<_, (Generation, Vec<Address>)> = BTreeMap::new();
    for entry in entries {
        let generation = entry.boot.generation;
        let node = nodes.entry((entry.boot.node, entry.cluster)).or_insert((generation, Vec::new()));
        if node.0 < generation {
            *node = (generation, Vec::new());
        }
        if node.0 == generation {
            node.1.extend(entry.addresses);
        }
    }
    nodes.into_values().flat_map(|(_, addresses)| addresses).collect()
}

impl Discover for Registry {
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        let (mut entries, mut refused) = (Vec::new(), Vec::new());
        for folder in &self.folders {
            match self.look(folder, context).await {
                Ok(found) => entries.extend(found),
                Err(error) => refused.push(error),
            }
        }
        if refused.len() == self.folders.len() {
            return Err(DiscoverError::other(NoFolder(refused)));
        }
        // Addresses may contain host names, which `StaticPeers` resolves.
        let mut found = addresses(entries);
        found.truncate(StaticPeers::PEERS_MAX);
        StaticPeers::new(found).find(context).await
    }

    async fn changed(&self, _: &DiscoverContext) {
        let folders = self.folders.iter().map(|folder| Box::pin(folder.changed(LOOK_PAUSE)));
        futures_util::future::select_all(folders).await;
    }

    async fn announce(
        &self,
        context: &DiscoverContext,
        who: &Announcement,
        mut withdrawn: BoxFuture<'_, ()>,
    ) -> Result<(), DiscoverError> {
        let entry = Entry::new(context.cluster.as_ref().map(|cluster| cluster.id.clone()), who);
        let mut own = self.publish(&entry, &context.entropy).await?;
        loop {
            tokio::select! {
                biased;
                () = &mut withdrawn => break,
                () = tokio::time::sleep(CHECK_PAUSE) => {}
            }
            let (kept, is_there) = spawn_blocking(move || {
                let is_there = own.is_there();
                (own, is_there)
            })
            .await
            .map_err(DiscoverError::other)?;
            own = if is_there { kept } else { self.publish(&entry, &context.entropy).await? };
        }
        spawn_blocking(move || own.remove()).await.map_err(DiscoverError::other)
    }

    fn refresh(&self) -> Refresh {
        self.refresh
    }
}

/// Builds a registry strategy from a strategy address.
pub(crate) fn from_address(address: &mut StrategyAddress) -> Result<DynDiscover, StrategyError> {
    let registry = match (address.hosts(), address.path()) {
        ([], None | Some("/")) => Registry::new(),
        ([], Some(path)) => Registry::at(path),
        _ => {
            let example = "phalanx://;discover=registry or phalanx:///path;discover=registry";
            return Err(address
                .wrong(format!("the registry is local to this machine and takes no host: use {example}")));
        }
    };
    Ok(DynDiscover::new(registry.refresh(address.take_refresh()?)))
}
