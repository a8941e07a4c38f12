//! Discovery of the nodes on one machine without a daemon, through a directory with one file per node.
//!
//! Like Erlang's epmd, this lists the nodes that run on a host. Unlike epmd, nothing has to be started first.
//! A killed process leaves no live entry: each node holds a lock on its file, which the kernel releases when
//! the process exits.

mod directory;
mod entry;
mod own_entry;
mod scan;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Address, Entropy, Generation};
use tokio::task::spawn_blocking;

use crate::watched_path::{FileVersion, WatchedPath};
use crate::{
    Announcement, Attempt, BoxFuture, Candidates, Discover, DiscoverContext, DiscoverError, DynDiscover,
    Refresh, StaticPeers, StrategyAddress, StrategyError,
};

use directory::DirectoryError;
use entry::Entry;
use own_entry::OwnEntry;
use scan::{Scan, scan};

/// How often [`Discover::changed`] polls the directory. It is short so that a cluster on one machine forms
/// quickly.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How often a published node checks that its entry still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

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
    directories: Vec<WatchedPath>,
    refresh: Refresh,
}

/// The error when no registry directory is usable, with the reason for each.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
struct NoUsableDirectory(Vec<DirectoryError>);

impl Registry {
    /// Creates a registry that uses the default directories.
    #[must_use]
    pub fn new() -> Self {
        Self {
            directories: directory::defaults().into_iter().map(WatchedPath::new).collect(),
            refresh: Refresh::default(),
        }
    }

    /// Creates a registry that uses the given directory.
    #[must_use]
    pub fn at(directory: impl Into<PathBuf>) -> Self {
        Self { directories: vec![WatchedPath::new(directory.into())], refresh: Refresh::default() }
    }

    /// Sets how often the lookup is repeated until the cluster has formed.
    #[must_use]
    pub fn refresh(self, refresh: Refresh) -> Self {
        Self { refresh, ..self }
    }

    /// Returns the live entries of the context's cluster in one directory, and records the attempt in the
    /// journal.
    async fn lookup(
        &self,
        directory: &WatchedPath,
        context: &DiscoverContext,
    ) -> Result<Vec<Entry>, DirectoryError> {
        let path = directory.path().to_owned();
        let scanned = spawn_blocking(move || (FileVersion::of(&path), scan_if_exists(&path))).await;
        let join_error =
            |error| DirectoryError::Io(directory.path().to_owned(), std::io::Error::other(error));
        let (version, scanned) = scanned.map_err(join_error)?;
        directory.update(version);
        let cluster = context.cluster.as_ref().map(|cluster| cluster.id.as_str());
        let is_ours = |entry: &Entry| cluster.is_none_or(|id| entry.cluster.as_deref() == Some(id));
        context.tried(|| Attempt {
            kind: "registry",
            name: directory.path().display().to_string(),
            outcome: match &scanned {
                Ok(scan) => Ok(lines(scan, is_ours)),
                Err(error) => Err(error.to_string()),
            },
        });
        Ok(scanned?.live.into_iter().filter(is_ours).collect())
    }

    /// Publishes `entry` in the first writable directory.
    async fn publish(&self, entry: &Entry, entropy: &Arc<dyn Entropy>) -> Result<OwnEntry, DiscoverError> {
        let directories: Vec<_> =
            self.directories.iter().map(|directory| directory.path().to_owned()).collect();
        let (entry, entropy) = (entry.clone(), entropy.clone());
        let published = spawn_blocking(move || {
            let mut errors = Vec::new();
            for directory in directories {
                match publish(&directory, &entry, entropy.as_ref()) {
                    Ok(own) => return Ok(own),
                    Err(error) => errors.push(error),
                }
            }
            Err(NoUsableDirectory(errors))
        });
        published.await.map_err(DiscoverError::other)?.map_err(DiscoverError::other)
    }
}

impl Default for Registry {
    fn default() -> Self {
        Self::new()
    }
}

fn publish(directory: &Path, entry: &Entry, entropy: &dyn Entropy) -> Result<OwnEntry, DirectoryError> {
    directory::create(directory)?;
    OwnEntry::publish(directory, entry, entropy)
        .map_err(|error| DirectoryError::Io(directory.to_owned(), error))
}

/// Checks and scans a registry directory. A missing directory is treated as empty, because no node has
/// published anything yet.
fn scan_if_exists(directory: &Path) -> Result<Scan, DirectoryError> {
    match directory::check(directory)? {
        false => Ok(Scan::default()),
        true => scan(directory).map_err(|error| DirectoryError::Io(directory.to_owned(), error)),
    }
}

/// Formats the live and skipped entries of a scan as lines for the journal.
fn lines(scan: &Scan, is_ours: impl Fn(&Entry) -> bool) -> Vec<String> {
    let live = scan.live.iter().map(|entry| {
        let suffix = if is_ours(entry) { "" } else { " (another cluster)" };
        format!("{} at {}, process {}{suffix}", entry.boot, entry.addresses, entry.process)
    });
    live.chain(scan.skipped.iter().cloned()).collect()
}

/// Returns the addresses of all entries, sorted by node name. If two processes run under the same node name,
/// only the later generation counts.
fn addresses(entries: Vec<Entry>) -> Vec<Address> {
    let mut nodes: SortedMap<_, (Generation, Vec<Address>)> = SortedMap::new();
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
        let (mut entries, mut errors) = (Vec::new(), Vec::new());
        for directory in &self.directories {
            match self.lookup(directory, context).await {
                Ok(found) => entries.extend(found),
                Err(error) => errors.push(error),
            }
        }
        if errors.len() == self.directories.len() {
            return Err(DiscoverError::other(NoUsableDirectory(errors)));
        }
        // Addresses may contain host names, which `StaticPeers` resolves.
        let mut found = addresses(entries);
        found.truncate(StaticPeers::PEERS_MAX);
        StaticPeers::new(found).find(context).await
    }

    async fn changed(&self, _: &DiscoverContext) {
        let directories = self.directories.iter().map(|directory| Box::pin(directory.changed(POLL_INTERVAL)));
        futures_util::future::select_all(directories).await;
    }

    async fn announce(
        &self,
        context: &DiscoverContext,
        announcement: &Announcement,
        mut withdrawn: BoxFuture<'_, ()>,
    ) -> Result<(), DiscoverError> {
        let entry = Entry::new(context.cluster.as_ref().map(|cluster| cluster.id.clone()), announcement);
        let mut own = self.publish(&entry, &context.entropy).await?;
        loop {
            tokio::select! {
                biased;
                () = &mut withdrawn => break,
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
            let (kept, exists) = spawn_blocking(move || {
                let exists = own.exists();
                (own, exists)
            })
            .await
            .map_err(DiscoverError::other)?;
            own = if exists { kept } else { self.publish(&entry, &context.entropy).await? };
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
                .invalid(format!("the registry is local to this machine and takes no host: use {example}")));
        }
    };
    Ok(DynDiscover::new(registry.refresh(address.take_refresh()?)))
}
