//! The trait that every discovery strategy implements.

use std::fmt;
use std::future::{pending, ready};
use std::sync::Arc;

use crate::{Announcement, BoxFuture, Candidates, DiscoverContext, Refresh, ResolveError};

/// A strategy for finding control nodes to connect to.
///
/// Discovery only *adds* candidates. A node that is no longer found is not considered dead: the failure
/// detector decides that. A candidate may also turn out not to be a control node, which the handshake
/// detects.
///
/// Only [`find`](Self::find) is required. A strategy that can detect changes also implements
/// [`changed`](Self::changed), and one that lets nodes publish themselves implements
/// [`announce`](Self::announce).
///
/// ```
/// use phalanx_discovery::{Candidate, Candidates, Discover, DiscoverContext, DiscoverError};
///
/// /// Finds control nodes in a file with one address per line.
/// struct PeersFile(std::path::PathBuf);
///
/// impl Discover for PeersFile {
///     async fn find(&self, _: &DiscoverContext) -> Result<Candidates, DiscoverError> {
///         let text = std::fs::read_to_string(&self.0).map_err(DiscoverError::other)?;
///         let sockets = text.lines().filter_map(|line| line.trim().parse().ok());
///         Ok(sockets.map(|socket: std::net::SocketAddr| Candidate { address: socket.into(), socket }).collect())
///     }
/// }
/// ```
pub trait Discover: Send + Sync + 'static {
    /// Performs one lookup and returns all *current* candidates, in order of preference. This is called
    /// repeatedly for as long as the node runs, so it must not cache anything that can go stale. Resolve
    /// names through the context's resolver on every call.
    ///
    /// An empty `Ok` means that there are no candidates; an error means that the lookup failed. After a
    /// partial failure, return `Ok` with the candidates that were found. Must be cancellation safe: the
    /// caller cancels a lookup by dropping the future.
    ///
    /// # Errors
    /// Returns [`DiscoverError`] if a failure left no candidates. The caller keeps its previous
    /// candidates and retries.
    fn find(
        &self,
        context: &DiscoverContext,
    ) -> impl Future<Output = Result<Candidates, DiscoverError>> + Send;

    /// Waits until the result of [`find`](Self::find) may have changed since this call. Never returns if the
    /// strategy cannot detect changes. An implementation must be cancellation safe, and must not return
    /// immediately on every call.
    fn changed(&self, context: &DiscoverContext) -> impl Future<Output = ()> + Send {
        let _ = context;
        pending()
    }

    /// Publishes a control node's announcement, keeps it published until `withdrawn` completes, and then
    /// removes it. Returns immediately if the strategy only supports lookups. If the future is dropped, the
    /// announcement is left to expire.
    ///
    /// # Errors
    /// Returns [`DiscoverError`] if the announcement cannot be published now. The caller retries.
    fn announce(
        &self,
        context: &DiscoverContext,
        who: &Announcement,
        withdrawn: BoxFuture<'_, ()>,
    ) -> impl Future<Output = Result<(), DiscoverError>> + Send {
        let _ = (context, who, withdrawn);
        ready(Ok(()))
    }

    /// Returns how often to repeat the lookup until the cluster has formed. The default is every 5 s.
    fn refresh(&self) -> Refresh {
        Refresh::default()
    }

    /// Returns the strategy's name for status output and logs. The default is the name of the type.
    fn name(&self) -> &'static str {
        let name = std::any::type_name::<Self>();
        name.rsplit("::").next().unwrap_or(name)
    }
}

/// An error from a lookup or an announcement that failed completely.
#[derive(Debug, thiserror::Error)]
pub enum DiscoverError {
    /// No name could be resolved, and there were no other candidates.
    #[error("found no control node: {first}{}", more_failures_suffix(*.failed))]
    Unresolved {
        /// The first name resolution error.
        first: ResolveError,
        /// The number of DNS lookups that failed or had a negative answer. One name can account for several.
        failed: usize,
    },
    /// The strategy's source, such as a file or an API server, failed.
    #[error("found no control node: {0}")]
    Other(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl DiscoverError {
    /// Wraps an error from a strategy's source.
    pub fn other(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Other(error.into())
    }
}

fn more_failures_suffix(failed: usize) -> String {
    match failed {
        0 | 1 => String::new(),
        failed => format!(" (and {} more failed)", failed - 1),
    }
}

/// A type-erased discovery strategy, so that one list can hold strategies of different types. Cheap to clone.
#[derive(Clone)]
pub struct DynDiscover(Arc<dyn Erased>);

impl DynDiscover {
    /// Erases the type of `strategy`.
    #[must_use]
    pub fn new(strategy: impl Discover) -> Self {
        Self(Arc::new(strategy))
    }
}

impl Discover for DynDiscover {
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        self.0.find_boxed(context).await
    }

    async fn changed(&self, context: &DiscoverContext) {
        self.0.changed_boxed(context).await;
    }

    async fn announce(
        &self,
        context: &DiscoverContext,
        who: &Announcement,
        withdrawn: BoxFuture<'_, ()>,
    ) -> Result<(), DiscoverError> {
        self.0.announce_boxed(context, who, withdrawn).await
    }

    fn refresh(&self) -> Refresh {
        self.0.dyn_refresh()
    }

    fn name(&self) -> &'static str {
        self.0.dyn_name()
    }
}

impl fmt::Debug for DynDiscover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DynDiscover").finish_non_exhaustive()
    }
}

/// A dyn-compatible version of [`Discover`].
trait Erased: Send + Sync + 'static {
    fn find_boxed<'a>(
        &'a self,
        context: &'a DiscoverContext,
    ) -> BoxFuture<'a, Result<Candidates, DiscoverError>>;
    fn changed_boxed<'a>(&'a self, context: &'a DiscoverContext) -> BoxFuture<'a, ()>;
    fn announce_boxed<'a>(
        &'a self,
        context: &'a DiscoverContext,
        who: &'a Announcement,
        withdrawn: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<(), DiscoverError>>;
    fn dyn_refresh(&self) -> Refresh;
    fn dyn_name(&self) -> &'static str;
}

impl<D: Discover> Erased for D {
    fn find_boxed<'a>(
        &'a self,
        context: &'a DiscoverContext,
    ) -> BoxFuture<'a, Result<Candidates, DiscoverError>> {
        Box::pin(self.find(context))
    }

    fn changed_boxed<'a>(&'a self, context: &'a DiscoverContext) -> BoxFuture<'a, ()> {
        Box::pin(self.changed(context))
    }

    fn announce_boxed<'a>(
        &'a self,
        context: &'a DiscoverContext,
        who: &'a Announcement,
        withdrawn: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<(), DiscoverError>> {
        Box::pin(self.announce(context, who, withdrawn))
    }

    fn dyn_refresh(&self) -> Refresh {
        self.refresh()
    }

    fn dyn_name(&self) -> &'static str {
        self.name()
    }
}
