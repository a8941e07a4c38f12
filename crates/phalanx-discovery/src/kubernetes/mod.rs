//! Discovery through the Kubernetes API: the Pods behind a Service, or the Pods that match a label selector.
//!
//! This is a thin custom client rather than the `kube` crate. The token is rotated and must be read at each
//! request, and two kinds of request do not justify compiling a full Kubernetes client.

mod address;
mod api;
mod endpoint;
mod error;
mod kubeconfig;
mod list;
mod objects;
mod setup;
mod watch;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, Once, PoisonError};
use std::time::Duration;

use crate::http::{Outage, WatchCache};
use crate::invalid_lines::InvalidLineLog;
use crate::{Candidate, Candidates, Discover, DiscoverContext, DiscoverError, Refresh};
use endpoint::{EndpointFilter, PortSelector};
use list::Listing;
use objects::Resource;
use phalanx_base::sorted::SortedSet;

pub(crate) use address::from_address;
pub use endpoint::{IpFamily, NotReady};
pub use error::KubernetesError;

/// The directory in which Kubernetes mounts a Pod's service account credentials.
const SERVICE_ACCOUNT_DIRECTORY: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The maximum length of a label selector, in bytes.
const SELECTOR_BYTES_MAX: usize = 1_024;

/// The default request timeout. It can be short, because an overloaded API server rejects requests rather
/// than holding them for long.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);

/// A strategy that finds control nodes through the Kubernetes API, over TLS only. It lists either the Pods
/// behind a Service, using its EndpointSlices (`discovery.k8s.io/v1`, Kubernetes 1.21 or later), or the Pods
/// that match a label selector.
///
/// Address syntax: `phalanx://SERVICE.NAMESPACE:PORT;discover=kubernetes`, with optional namespace and port,
/// or `phalanx://;discover=kubernetes;selector=app=phalanx`. Other parameters: `namespace`, `port`,
/// `port-name`, `not-ready=include|exclude`, `family=any|ipv4|ipv6`, `api=https://host:port`, `token-file`,
/// `ca-file`, `refresh`.
///
/// Outside a Kubernetes cluster, the strategy reads the kubeconfig files named in `KUBECONFIG`, or else
/// `~/.kube/config`. It uses their server, CA, and token or client certificate. Authentication plugins
/// (`exec`), proxies (`proxy-url`) and servers without a trusted certificate are rejected with an
/// explanation.
///
/// Inside a Pod, the only requirement is permission to `list` and `watch` `endpointslices` (or `pods`) in the
/// namespace. The token and CA files are read repeatedly, because Kubernetes rotates them. In both modes,
/// Pods that are not ready are included after the ready ones (see [`NotReady`]), so the Service does not need
/// `publishNotReadyAddresses`. Terminating Pods come last.
///
/// [`changed`](Discover::changed) uses a watch, and returns 250 ms after the candidates differ from those
/// last seen. It retries with backoff after any server failure. While the watch is active, lookups are served
/// from its cache without a request to the server.
///
/// ```
/// use phalanx_discovery::{Kubernetes, NotReady};
///
/// # fn main() -> Result<(), phalanx_discovery::KubernetesError> {
/// let strategy = Kubernetes::service("media")?.namespace("prod")?.port_name("link").not_ready(NotReady::Exclude);
/// let text = "phalanx://media.prod;discover=kubernetes;port-name=link;not-ready=exclude";
/// # let _ = (strategy, text);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Kubernetes {
    resource: Resource,
    /// The label selector for the EndpointSlices or Pods.
    selector: String,
    /// The namespace to search. `None` means the Pod's own, or the kubeconfig's.
    namespace: Option<String>,
    /// The API server's URL. `None` means the one in the Pod's environment or the kubeconfig.
    server: Option<String>,
    /// The bearer token file. `None` means the service account's token or the kubeconfig's credentials.
    token_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    /// The invalid CA certificates that have already been logged.
    invalid_certificates: Arc<InvalidLineLog>,
    filter: EndpointFilter,
    request_time_max: Duration,
    refresh: Refresh,
    /// The result of the last lookup. It is kept so that a change between that lookup and the start of the
    /// next watch is not missed.
    last_seen: Mutex<Option<SortedSet<Candidate>>>,
    cache: WatchCache<Listing>,
    outage: Outage,
    /// Ensures that the warning about too many objects is logged only once.
    too_many: Once,
}

impl Kubernetes {
    /// Creates a strategy for the Pods behind a Service, which may be headless.
    ///
    /// # Errors
    /// Returns [`KubernetesError::Name`] if `name` is not a valid Service name.
    pub fn service(name: &str) -> Result<Self, KubernetesError> {
        check_label("Service", name)?;
        Ok(Self::new(Resource::EndpointSlices, format!("kubernetes.io/service-name={name}")))
    }

    /// Creates a strategy for the Pods that match a label selector, such as `app=phalanx,tier!=test`. Pods
    /// that have finished are excluded.
    ///
    /// # Errors
    /// Returns [`KubernetesError::Selector`] if the selector is empty or longer than 1,024 bytes.
    pub fn pods(selector: &str) -> Result<Self, KubernetesError> {
        let bytes = selector.len();
        if selector.trim().is_empty() || bytes > SELECTOR_BYTES_MAX {
            return Err(KubernetesError::Selector { bytes });
        }
        Ok(Self::new(Resource::Pods, selector.to_owned()))
    }

    fn new(resource: Resource, selector: String) -> Self {
        Self {
            resource,
            selector,
            namespace: None,
            server: None,
            token_file: None,
            ca_file: None,
            invalid_certificates: Arc::default(),
            filter: EndpointFilter::default(),
            request_time_max: REQUEST_TIME_MAX,
            refresh: Refresh::default(),
            last_seen: Mutex::new(None),
            cache: WatchCache::default(),
            outage: Outage::default(),
            too_many: Once::new(),
        }
    }

    /// Sets the namespace to search. Defaults to the namespace of the Pod that this process runs in.
    ///
    /// # Errors
    /// Returns [`KubernetesError::Name`] if `namespace` is not a valid namespace name.
    pub fn namespace(self, namespace: &str) -> Result<Self, KubernetesError> {
        check_label("namespace", namespace)?;
        Ok(Self { namespace: Some(namespace.to_owned()), ..self })
    }

    /// Sets the API server's URL, `https://host:port`. Defaults to the environment variables
    /// `KUBERNETES_SERVICE_HOST` and `KUBERNETES_SERVICE_PORT`.
    ///
    /// # Errors
    /// Returns [`KubernetesError::Server`] if `url` is not a valid `https` URL.
    pub fn server(self, url: &str) -> Result<Self, KubernetesError> {
        Ok(Self { server: Some(setup::server(url)?), ..self })
    }

    /// Sets the bearer token file, which is read at each request. Defaults to the service account's token.
    #[must_use]
    pub fn token_file(self, path: impl Into<PathBuf>) -> Self {
        Self { token_file: Some(path.into()), ..self }
    }

    /// Sets the PEM file with the CA certificates for verifying the API server, which is read at each lookup.
    /// Defaults to the service account's CA.
    #[must_use]
    pub fn ca_file(self, path: impl Into<PathBuf>) -> Self {
        Self { ca_file: Some(path.into()), ..self }
    }

    /// Sets the port to dial on each Pod. The default is the port named `phalanx`, or else the only declared
    /// port, or else 7000.
    #[must_use]
    pub fn port(mut self, port: u16) -> Self {
        self.filter.port = PortSelector::Number(port);
        self
    }

    /// Selects the port to dial by name. Pods that have no port with this name are excluded.
    #[must_use]
    pub fn port_name(mut self, name: impl Into<String>) -> Self {
        self.filter.port = PortSelector::Name(name.into());
        self
    }

    /// Sets whether Pods that are not ready are candidates. They are included by default.
    #[must_use]
    pub fn not_ready(mut self, not_ready: NotReady) -> Self {
        self.filter.not_ready = not_ready;
        self
    }

    /// Restricts candidates to one IP address family. Both are used by default.
    #[must_use]
    pub fn family(mut self, family: IpFamily) -> Self {
        self.filter.family = family;
        self
    }

    /// Sets the timeout for a request to the API server. Defaults to 10 s.
    #[must_use]
    pub fn request_time_max(self, request_time_max: Duration) -> Self {
        Self { request_time_max, ..self }
    }

    /// Sets how often the Kubernetes lookup is repeated.
    #[must_use]
    pub fn refresh(self, refresh: Refresh) -> Self {
        Self { refresh, ..self }
    }

    /// Stores the current candidates and returns whether they differ from the previous set. The first result
    /// and a different order do not count as changes.
    fn has_changed(&self, now: &Candidates) -> bool {
        let now: SortedSet<_> = now.iter().cloned().collect();
        let mut last_seen = self.last_seen.lock().unwrap_or_else(PoisonError::into_inner);
        let has_changed = last_seen.as_ref().is_some_and(|last_seen| *last_seen != now);
        if has_changed || last_seen.is_none() {
            *last_seen = Some(now);
        }
        has_changed
    }
}

impl Discover for Kubernetes {
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        let found = match watch::cached_candidates(self, context) {
            Some(found) => found,
            None => list::candidates(self, context).await.map_err(DiscoverError::other)?,
        };
        self.has_changed(&found);
        Ok(found)
    }

    async fn changed(&self, context: &DiscoverContext) {
        watch::changed(self, context).await;
    }

    fn refresh(&self) -> Refresh {
        self.refresh
    }
}

/// Checks that `text` is an RFC 1123 label, because it becomes part of a URL path or a selector.
fn check_label(what: &'static str, text: &str) -> Result<(), KubernetesError> {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let edges = text.starts_with('-') || text.ends_with('-');
    if text.is_empty() || text.len() > 63 || edges || !text.bytes().all(allowed) {
        let text = text.chars().take(80).collect();
        return Err(KubernetesError::Name { what, text });
    }
    Ok(())
}
