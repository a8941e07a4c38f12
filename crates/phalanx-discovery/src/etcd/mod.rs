//! Discovery through etcd v3, in which control nodes publish themselves under a lease.
//!
//! This uses the HTTP gateway on etcd's client port, because a gRPC client would need a protobuf compiler at
//! build time. Only the lease keeps a record alive: a dead node disappears after the TTL, and a node that was
//! merely slow publishes itself again.

mod address;
mod error;
mod gateway;
mod key;
mod messages;
mod publication;
mod record;
mod watch;

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, Once, PoisonError};
use std::time::Duration;

use phalanx_base::sorted::SortedSet;
use phalanx_base::{Address, Host};

use crate::http::{Outage, TlsFiles, WatchCache};
use crate::{
    Announcement, Attempt, BoxFuture, Candidates, Discover, DiscoverContext, DiscoverError, Refresh,
    StaticPeers,
};
use error::RequestError;
use gateway::Gateway;
use key::Range;
use messages::Entries;
use record::Record;

pub(crate) use address::from_address;
pub use error::EtcdError;

/// The default key prefix for node records.
const PREFIX: &str = "/phalanx";

/// The default etcd client port.
const PORT: u16 = 2379;

/// The default lease TTL, which is how long a record outlives its node.
const TTL: Duration = Duration::from_secs(15);

/// The maximum number of etcd endpoints. etcd advises against more than seven members.
const ENDPOINTS_MAX: usize = 16;

/// The default timeout for a request to one endpoint. It is longer than an etcd leader election.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(3);

/// A strategy in which control nodes publish themselves in etcd v3 (3.4 or later) and find each other there.
///
/// Address syntax: `phalanx://HOST:PORT,HOST:PORT/PREFIX;discover=etcd`. The port defaults to 2379 and the
/// prefix to `/phalanx`. Other parameters: `user` with `password-file`, `ca-file` (enables HTTPS),
/// `cert-file` with `key-file`, `ttl=15s` (2 s to 1 h), and `refresh`.
///
/// Each control node writes the key `PREFIX/CLUSTER/NODE` with a JSON value (`cluster`, `node`, `generation`,
/// `addresses`). The key has a lease, which the node renews every third of the TTL and revokes when it
/// leaves. If the context has no cluster, lookups return the nodes of all clusters under the prefix. Keys
/// that do not hold a valid record are ignored.
///
/// As long as the caller keeps calling [`changed`](Discover::changed), a single watch reports changes, and
/// lookups query etcd only after a change. Endpoints are tried in turn, starting with the one that responded
/// last. The password is read from its file, never from the address. It is sent when there is no auth token
/// or etcd rejects the token. Over plain HTTP, others can read both the password and the token.
///
/// ```
/// use phalanx_discovery::{Etcd, StrategyAddress};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let strategy = Etcd::new([("10.0.0.7".parse()?, 2379), ("etcd-2".parse()?, 2379)])?.prefix("/media")?;
/// let text = "phalanx://10.0.0.7,etcd-2/media;discover=etcd".parse::<StrategyAddress>()?.strategy()?;
/// # let _ = (strategy, text);
/// # Ok(())
/// # }
/// ```
pub struct Etcd {
    endpoints: Vec<(Host, u16)>,
    prefix: String,
    tls: TlsFiles,
    /// The etcd user name and the path of its password file.
    user: Option<(String, PathBuf)>,
    ttl: Duration,
    request_time_max: Duration,
    refresh: Refresh,
    /// The index of the endpoint to try first: the one after the last endpoint that failed.
    preferred: AtomicUsize,
    /// The user's auth token, which is reused until etcd rejects it.
    token: Mutex<Option<String>>,
    /// The result of the last lookup, and the cluster that it was for. It is kept so that a change between
    /// that lookup and the start of the next watch is not missed.
    last_seen: Mutex<Option<LastSeen>>,
    cache: WatchCache<Listing>,
    outage: Outage,
    /// Ensures that the warning about too many keys is logged only once.
    too_many: Once,
}

/// The node addresses last seen for one cluster, or for all clusters if `cluster` is `None`.
#[derive(PartialEq, Eq)]
struct LastSeen {
    cluster: Option<String>,
    addresses: SortedSet<Address>,
}

/// The cached result of an etcd range request, and the cluster it was made for.
struct Listing {
    cluster: Option<String>,
    addresses: Vec<Address>,
    /// The etcd revision at which the range was read.
    revision: i64,
    /// Whether the listing is up to date, meaning that the watch has reported no later revision.
    is_current: bool,
    /// The etcd endpoint and key range. The discovery journal, a diagnostic log of queries, shows them
    /// together with `lines`.
    name: String,
    lines: Vec<String>,
}

impl Etcd {
    /// The minimum lease TTL. With a TTL shorter than an etcd leader election, every election would drop all
    /// nodes.
    pub const TTL_MIN: Duration = Duration::from_secs(2);
    /// The maximum lease TTL. A node that has been dead for longer is not a useful candidate.
    pub const TTL_MAX: Duration = Duration::from_secs(3_600);

    /// Creates a strategy for the etcd cluster with these members, any of which may be used. Host names are
    /// resolved at each request.
    ///
    /// # Errors
    /// Returns [`EtcdError::Endpoints`] if there are no endpoints or more than 16.
    pub fn new(endpoints: impl IntoIterator<Item = (Host, u16)>) -> Result<Self, EtcdError> {
        let endpoints: Vec<_> = endpoints.into_iter().take(ENDPOINTS_MAX + 1).collect();
        if !(1..=ENDPOINTS_MAX).contains(&endpoints.len()) {
            return Err(EtcdError::Endpoints);
        }
        Ok(Self {
            endpoints,
            prefix: PREFIX.to_owned(),
            tls: TlsFiles::default(),
            user: None,
            ttl: TTL,
            request_time_max: REQUEST_TIME_MAX,
            refresh: Refresh::default(),
            preferred: AtomicUsize::new(0),
            token: Mutex::new(None),
            last_seen: Mutex::new(None),
            cache: WatchCache::default(),
            outage: Outage::default(),
            too_many: Once::new(),
        })
    }

    /// Sets the key prefix, which must be the same on all nodes. Defaults to `/phalanx`.
    ///
    /// # Errors
    /// Returns [`EtcdError::Prefix`] unless the prefix starts with a slash and every segment is a
    /// valid, non-empty name.
    pub fn prefix(self, prefix: &str) -> Result<Self, EtcdError> {
        key::check_prefix(prefix)?;
        Ok(Self { prefix: prefix.to_owned(), ..self })
    }

    /// Enables HTTPS, and verifies etcd's members against the CA certificates in this PEM file. The file is
    /// read at each lookup.
    #[must_use]
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.tls.ca = Some(path.into().into());
        self
    }

    /// Sets the client certificate and private key to present to etcd. Both are PEM files that are read at
    /// each lookup. Has no effect without HTTPS.
    #[must_use]
    pub fn identity(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.tls.identity = Some((certificate.into().into(), key.into().into()));
        self
    }

    /// Authenticates to etcd as this user, with the password in `password_file`. The user needs read
    /// permission on the prefix; a control node also needs write permission.
    #[must_use]
    pub fn user(self, name: impl Into<String>, password_file: impl Into<PathBuf>) -> Self {
        Self { user: Some((name.into(), password_file.into())), ..self }
    }

    /// Sets the lease TTL, which is how long a dead node's record remains. Defaults to 15 s. The value is
    /// rounded up to whole seconds and clamped between [`Etcd::TTL_MIN`] and [`Etcd::TTL_MAX`].
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
        Self { ttl: Duration::from_secs(seconds).clamp(Self::TTL_MIN, Self::TTL_MAX), ..self }
    }

    /// Sets the timeout for a request to one etcd member. Defaults to 3 s.
    #[must_use]
    pub fn request_time_max(self, request_time_max: Duration) -> Self {
        Self { request_time_max, ..self }
    }

    /// Sets how often the etcd lookup is repeated.
    #[must_use]
    pub fn refresh(self, refresh: Refresh) -> Self {
        Self { refresh, ..self }
    }

    /// Reads all node records from etcd and returns their addresses.
    async fn addresses(&self, context: &DiscoverContext) -> Result<Vec<Address>, RequestError> {
        self.cache.list(self.list(context), |listing| listing.addresses.clone()).await
    }

    async fn list(&self, context: &DiscoverContext) -> Result<Listing, RequestError> {
        let cluster = context.cluster.as_ref().map(|cluster| cluster.id.as_str());
        let range = Range::for_cluster(&self.prefix, cluster);
        let (endpoint, entries) = Gateway::open(self, context)?.range(&range).await?;
        let parsed = parse_entries(&self.prefix, cluster, &entries);
        let name = format!("{endpoint}{}", range.key);
        let lines: Vec<String> = parsed.iter().map(|(key, record)| journal_line(key, record)).collect();
        context.tried(|| Attempt { kind: "etcd", name: name.clone(), outcome: Ok(lines.clone()) });
        let records: Vec<Record> = parsed.into_iter().filter_map(|(_, record)| record.ok()).collect();
        let (cluster, addresses) = (cluster.map(str::to_owned), record::addresses(&records));
        Ok(Listing { cluster, addresses, revision: entries.revision, is_current: true, name, lines })
    }

    /// Stores `addresses` and returns whether they differ from the previous set. The first result and a
    /// different order do not count as changes.
    fn has_changed(&self, context: &DiscoverContext, addresses: &[Address]) -> bool {
        let cluster = context.cluster.as_ref().map(|cluster| cluster.id.clone());
        let now = LastSeen { cluster, addresses: addresses.iter().cloned().collect() };
        let mut last_seen = self.last_seen.lock().unwrap_or_else(PoisonError::into_inner);
        let has_changed =
            last_seen.as_ref().is_some_and(|last_seen| last_seen.cluster == now.cluster && *last_seen != now);
        *last_seen = Some(now);
        has_changed
    }

    fn scheme(&self) -> &'static str {
        if self.tls.ca.is_some() { "https" } else { "http" }
    }

    /// Iterates over the endpoints and their indexes, starting with the one that responded last.
    fn endpoints(&self) -> impl Iterator<Item = (usize, &(Host, u16))> {
        let first = self.preferred.load(Ordering::Relaxed) % self.endpoints.len();
        let (before, after) = self.endpoints.split_at(first);
        (first..).zip(after).chain((0..).zip(before))
    }
}

/// Parses each etcd entry into its key and either a node record or the reason why it is invalid.
fn parse_entries(
    prefix: &str,
    cluster: Option<&str>,
    entries: &Entries,
) -> Vec<(String, Result<Record, &'static str>)> {
    let parse = |(key, value): &(Vec<u8>, Vec<u8>)| {
        (String::from_utf8_lossy(key).into_owned(), Record::read(prefix, cluster, key, value))
    };
    entries.pairs.iter().map(parse).collect()
}

fn journal_line(key: &str, record: &Result<Record, &'static str>) -> String {
    match record {
        Ok(record) => {
            let addresses: Vec<String> = record.addresses.iter().map(ToString::to_string).collect();
            format!("{key} {}", addresses.join(","))
        }
        Err(reason) => format!("{} ignored: {reason}", crate::http::quoted(key)),
    }
}

impl Discover for Etcd {
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        let addresses = match watch::cached_addresses(self, context) {
            Some(addresses) => addresses,
            None => self.addresses(context).await.map_err(DiscoverError::other)?,
        };
        self.has_changed(context, &addresses);
        StaticPeers::new(addresses).find(context).await
    }

    async fn changed(&self, context: &DiscoverContext) {
        watch::changed(self, context).await;
    }

    async fn announce(
        &self,
        context: &DiscoverContext,
        who: &Announcement,
        withdrawn: BoxFuture<'_, ()>,
    ) -> Result<(), DiscoverError> {
        publication::announce(self, context, who, withdrawn).await.map_err(DiscoverError::other)
    }

    fn refresh(&self) -> Refresh {
        self.refresh
    }
}

impl fmt::Debug for Etcd {
    /// Omits the auth token, which is a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Etcd")
            .field("endpoints", &self.endpoints)
            .field("prefix", &self.prefix)
            .field("tls", &self.tls)
            .field("user", &self.user)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}
