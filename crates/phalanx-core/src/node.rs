//! The settings, identity and environment of a node.
//!
//! # Start a node
//!
//! [`ControlBuilder`] starts a [`Control`], and [`WorkerBuilder`] starts a [`Worker`]. Nodes authenticate with the
//! cluster's [`Secret`]. A worker can instead use a [`WorkerCredential`] derived from the secret.
//!
//! - Settings: [`Config`], [`Credential`], [`Environment`], [`Address`], [`AddressList`].
//! - Identity: [`NodeId`], [`Boot`], [`Generation`], [`Role`], [`ClusterId`]. Protocol versions: [`WireRange`].
//! - Secret rotation without a restart: [`Control::change_secrets`], [`Secrets`], [`WorkerCredentials`].
//! - Errors: [`StartError`], [`ReadyError`], [`BindError`], [`ConnectError`], [`DialError`], [`SecretsError`],
//!   [`SecretChangeError`], [`SecretTextError`], [`PasswordError`], [`ClusterNameError`].
//!
//! # Replace a node's dependencies
//!
//! A node reaches the network, the disk and the clock through the traits in its [`Environment`]. The [`seams`] module
//! exports every type that you need to implement them.
//!
//! | purpose | trait | provided implementations |
//! |---|---|---|
//! | sockets | [`Network`] | [`TokioNetwork`] |
//! | name resolution | [`Resolver`] | see `phalanx-discovery` |
//! | persistent state | [`Store`] | [`FileStore`], [`MemoryStore`] |
//! | spawning async tasks | [`Spawn`] | [`TokioSpawn`] |
//! | randomness | [`Entropy`] | [`SystemEntropy`] |
//! | time of day | [`WallClock`] | [`SystemWallClock`] |
//! | resource usage | [`Meter`] | [`SystemMeter`] |
//! | observing a worker's decisions, each an [`Observation`] | [`Observer`] | [`NoObserver`] |
//!
//! [`TlsProvider`] selects the TLS cryptography. A store reports failures as a [`StoreError`], which wraps a
//! [`FileStoreError`] when a [`FileStore`] fails.
//!
//! [`Config`]: crate::Config
//! [`Control`]: crate::Control
//! [`Control::change_secrets`]: crate::Control::change_secrets
//! [`ControlBuilder`]: crate::ControlBuilder
//! [`Environment`]: crate::Environment
//! [`FileStore`]: crate::FileStore
//! [`NodeId`]: crate::NodeId
//! [`Secret`]: crate::Secret
//! [`Worker`]: crate::Worker
//! [`WorkerBuilder`]: crate::WorkerBuilder
//! [`seams`]: crate::seams

#[doc(inline)]
pub use phalanx_base::{Address, AddressList, Boot, Entropy, Generation, Role};
#[doc(inline)]
pub use phalanx_discovery::Resolver;
#[doc(inline)]
pub use phalanx_jobs::{NoObserver, Observation, Observer, Spawn};
#[doc(inline)]
pub use phalanx_node_core::{
    ConnectError, FileStoreError, MemoryStore, Meter, ReadyError, SecretChangeError, StartError, Store,
    StoreError, SystemMeter, SystemWallClock, TokioSpawn, WallClock,
};
#[doc(inline)]
pub use phalanx_transport::{
    BindError, ClusterId, ClusterNameError, Credential, DialError, Network, PasswordError, SecretTextError,
    Secrets, SecretsError, SystemEntropy, TlsProvider, TokioNetwork, WireRange, WorkerCredential,
    WorkerCredentials,
};
