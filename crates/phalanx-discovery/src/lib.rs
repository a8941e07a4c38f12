#![cfg_attr(feature = "hickory", doc = include_str!("../README.md"))]
#![cfg_attr(not(feature = "hickory"), doc = "Discovery of Phalanx control nodes; see the README.")]

mod candidates;
mod context;
mod discover;
#[cfg(feature = "dns")]
mod dns;
#[cfg(feature = "etcd")]
mod etcd;
mod factory;
#[cfg(all(feature = "file", unix))]
mod file;
#[cfg(feature = "dns")]
mod host_resolver;
#[cfg(any(feature = "kubernetes", feature = "etcd"))]
mod http;
#[cfg(any(feature = "hickory", feature = "kubernetes", feature = "etcd", all(feature = "file", unix)))]
mod invalid_lines;
#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(all(feature = "multicast", target_os = "linux"))]
mod multicast;
mod refresh;
#[cfg(all(feature = "registry", unix))]
mod registry;
mod resolver;
mod static_peers;
mod strategy;
#[cfg(feature = "hickory")]
mod system_resolver;
#[cfg(all(any(feature = "file", feature = "registry"), unix))]
mod watched_path;

pub use candidates::{Candidate, Candidates};
pub use context::{Announcement, Attempt, ClusterScope, DiscoverContext, Journal};
pub use discover::{Discover, DiscoverError, DynDiscover};
#[cfg(feature = "dns")]
pub use dns::{DnsPeers, KubernetesDnsPeers};
#[cfg(feature = "etcd")]
pub use etcd::{Etcd, EtcdError};
#[cfg(all(feature = "file", unix))]
pub use file::PeersFile;
#[cfg(feature = "dns")]
pub use host_resolver::HostResolver;
#[cfg(feature = "kubernetes")]
pub use kubernetes::{IpFamily, Kubernetes, KubernetesError, NotReady};
#[cfg(all(feature = "multicast", target_os = "linux"))]
pub use multicast::{Multicast, MulticastMode, MulticastModeError};
pub use refresh::{Refresh, RefreshError};
#[cfg(all(feature = "registry", unix))]
pub use registry::Registry;
pub use resolver::{
    BoxFuture, IpAnswers, NaptrRecord, RecordName, RecordNameError, ResolveError, Resolver, SrvRecord,
};
pub use static_peers::{PeersError, StaticPeers};
pub use strategy::{StrategyAddress, StrategyError, StrategyKind};
#[cfg(feature = "hickory")]
pub use system_resolver::SystemResolver;
