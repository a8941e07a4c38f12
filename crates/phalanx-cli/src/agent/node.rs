//! Builds and runs the agent's node from its settings.

use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use phalanx::{
    Boot, ClusterEvent, ClusterEvents, Config, Control, Credential, Environment, FileStore, FileStoreError,
    MemberEvent, Role, SecretChangeError, StartError, StoreError, SystemMeter, Worker,
};
use phalanx_batch::internal::Allocation;
use phalanx_jobs::items::LocalRoute;
use phalanx_operator::Operated;
use tokio::time::{sleep, timeout};

use super::allocation::result_delay;
use super::jobs::{Handlers, with_jobs};
use super::mqtt::Listeners;
use super::traces::Traces;
use crate::config::{Preset, Settings};
use crate::credential::NodeCredential;
use crate::exit::Failure;

/// File name of the node's store in the data directory.
const STORE: &str = "node.redb";

/// File mode of the data directory: accessible to its owner only.
const DIRECTORY_MODE: u32 = 0o700;

/// Number of attempts to open a store that another process has locked. With the backoff between them, the
/// attempts take three seconds in total.
const IN_USE_ATTEMPTS: usize = 60;
const IN_USE_BACKOFF: Duration = Duration::from_millis(50);

/// Timeout for reading a stopped node's last events to find out why it stopped.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);

/// A running control node or worker.
pub(super) enum Node {
    Control(Box<Control>),
    Worker(Worker),
}

/// Applies the settings that the control node builder and the worker builder have in common.
macro_rules! configure {
    ($builder:expr, $settings:expr, $handlers:expr, $traces:expr) => {{
        let mut builder = $builder
            .labels($handlers.labels($settings)?)
            .resources($settings.resources.amounts.clone())
            .config(config($settings))
            .environment(environment($settings).await?);
        for (name, ids) in &$settings.resources.devices {
            builder = builder.devices(name, ids);
        }
        if let Some(address) = $settings.services.address {
            builder = builder.service_address(address);
        }
        if let Some(tracer) = $traces.tracer() {
            builder = builder.tracer(tracer);
        }
        if let Some(node) = &$settings.node {
            builder = builder.id(node.as_str());
        }
        builder = builder.listen(&$settings.listen_address().to_string());
        for address in &$settings.discover {
            builder = builder.discover(address.clone().strategy().map_err(Failure::usage)?);
        }
        with_jobs!(builder, $handlers)
    }};
}

impl Node {
    pub(super) async fn start(
        settings: &Settings,
        node_credential: NodeCredential,
        traces: &Traces,
        local_route: Option<Arc<dyn LocalRoute>>,
    ) -> Result<Self, Failure> {
        let cluster = settings.cluster.as_str();
        let handlers = Handlers { local_route, ..Handlers::open(settings).await? };
        let start_worker = |builder: phalanx::WorkerBuilder| {
            builder.peer_transfers(settings.peer_transfers).store_files(settings.store_files).start()
        };
        let started = match (settings.role, node_credential) {
            (Role::Control, NodeCredential::Shared(credential)) => {
                let mut builder =
                    configure!(Control::builder(cluster, credential), settings, handlers, traces)
                        .weight(settings.weight)
                        .zone(&settings.zone)
                        .mqtt_limits(settings.mqtt.limits.clone())
                        .expected_controls(settings.expected_controls)
                        .form_deadline(settings.form_deadline);
                if !settings.advertise.is_empty() {
                    builder = builder.advertise(settings.advertise.clone());
                }
                if let Some(bytes) = settings.state_quota {
                    builder = builder.state_quota(bytes);
                }
                if settings.strict_state {
                    builder = builder.strict_state();
                }
                if settings.refuses_shared_key {
                    builder = builder.refuse_shared_worker_key();
                }
                builder.start().await.map(|control| Self::Control(Box::new(control)))
            }
            (_, NodeCredential::Shared(credential)) => {
                let builder = configure!(Worker::builder(cluster, credential), settings, handlers, traces);
                start_worker(builder).await.map(Self::Worker)
            }
            (_, NodeCredential::Invited(invitation)) => {
                let builder = configure!(Worker::invited(&invitation), settings, handlers, traces);
                start_worker(builder).await.map(Self::Worker)
            }
        };
        let node = started.map_err(|error| match error {
            // These errors are caused by an invalid configuration.
            StartError::Listen { .. }
            | StartError::NodeId(_)
            | StartError::Address(_)
            | StartError::AddressList(_)
            | StartError::Membership(_)
            | StartError::Role { .. } => Failure::usage(error),
            error => Failure::failed(error),
        })?;
        let runner = match &node {
            Self::Control(control) => control.runner(),
            Self::Worker(worker) => worker.runner(),
        };
        let period = settings.period.clone();
        runner.set_allocation(Allocation { result_delay: result_delay(), period }).await;
        Ok(node)
    }

    /// Opens the MQTT listeners on a control node. A worker has none.
    pub(super) async fn open(&self, mqtt: Listeners) -> Result<(), Failure> {
        match self {
            Self::Control(control) => mqtt.open(control).await,
            Self::Worker(_) => Ok(()),
        }
    }

    /// Replaces the cluster secrets, or the worker credential, of the running node.
    pub(super) fn change_secrets(&self, to: &Credential) -> Result<(), SecretChangeError> {
        match self {
            Self::Control(control) => control.change_secrets(to.clone()),
            Self::Worker(worker) => worker.change_credential(to.clone()),
        }
    }

    pub(super) fn note_unread_secrets(&self, reason: &str) {
        match self {
            Self::Control(control) => control.note_unread_secrets(reason),
            Self::Worker(worker) => worker.note_unread_credential(reason),
        }
    }

    pub(super) fn operated(&self, cluster: &str) -> Operated {
        match self {
            Self::Control(control) => Operated::Control(control.as_ref().clone()),
            Self::Worker(worker) => Operated::Worker { worker: worker.clone(), cluster: cluster.to_owned() },
        }
    }

    pub(super) fn boot(&self) -> &Boot {
        match self {
            Self::Control(control) => control.boot(),
            Self::Worker(worker) => worker.boot(),
        }
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        match self {
            Self::Control(control) => control.local_addr(),
            Self::Worker(worker) => worker.local_addr(),
        }
    }

    pub(super) async fn stopped(&self) {
        match self {
            Self::Control(control) => control.stopped().await,
            Self::Worker(worker) => worker.stopped().await,
        }
    }

    pub(super) async fn shutdown(&self) {
        match self {
            Self::Control(control) => control.shutdown().await,
            Self::Worker(worker) => worker.shutdown().await,
        }
    }

    /// Returns whether the node has stopped because an operator has removed it.
    pub(super) async fn was_removed(&self) -> bool {
        let Self::Control(control) = self else { return false };
        timeout(REASON_TIMEOUT, was_expelled(control.subscribe_since(0))).await == Ok(true)
    }

    /// Returns a message that explains why the node stopped on its own.
    pub(super) async fn reason(&self) -> String {
        let panic = match self {
            Self::Control(control) => control.panic(),
            Self::Worker(worker) => worker.panic(),
        };
        if let Some(message) = panic {
            return format!(
                "the node stopped because one of its tasks panicked: {message}; restart it, and report \
                 this as a bug in phalanx"
            );
        }
        if self.was_removed().await {
            "this node was removed from the cluster: restart it to rejoin".to_owned()
        } else {
            "the node stopped: it was removed from the cluster, or replaced by a newer run of the same \
             node; see the log above"
                .to_owned()
        }
    }
}

/// Returns whether a stopped node's events show that it was removed from the cluster. Reading them
/// terminates, because the event stream of a stopped node ends.
async fn was_expelled(mut events: ClusterEvents) -> bool {
    while let Some(event) = events.next().await {
        if event == ClusterEvent::Member(MemberEvent::Expelled) {
            return true;
        }
    }
    false
}

fn config(settings: &Settings) -> Config {
    let mut config = match settings.preset {
        Preset::Lan => Config::lan(),
        Preset::Wan => Config::wan(),
        Preset::Local => Config::local(),
    };
    config.membership.autoclean_after = settings.autoclean;
    config
}

async fn environment(settings: &Settings) -> Result<Environment, Failure> {
    let environment = Environment::real().map_err(Failure::failed)?;
    let Some(directory) = settings.data_dir.as_deref() else {
        tracing::warn!(
            "data-dir is not set: after a restart, this node will be a new node with no known peers"
        );
        return Ok(environment);
    };
    let made = DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(directory);
    made.map_err(|error| {
        Failure::failed(format!("cannot create the data directory {}: {error}", directory.display()))
    })?;
    let path = directory.join(STORE);
    let opened = retry_while_in_use(|| open_store(&path, settings), is_in_use).await;
    let environment = environment.with_meter(SystemMeter::for_directory(directory));
    Ok(environment.with_store(opened.map_err(Failure::failed)?))
}

/// Opens the node's store.
///
/// A worker moves a damaged store aside and starts anyway, because it can find its control node without the
/// store, and its tasks have their own directories. A control node with a damaged store refuses to start: the
/// store may be the only copy of the cluster's jobs, so an operator must decide whether to discard it or
/// restore a backup.
fn open_store(path: &Path, settings: &Settings) -> Result<FileStore, StoreError> {
    if settings.is_scratch {
        return FileStore::open_scratch(path);
    }
    if settings.role == Role::Control {
        return FileStore::open(path);
    }
    let (store, damaged) = FileStore::open_or_replace(path)?;
    if let Some(damaged) = damaged {
        tracing::warn!(
            store = %path.display(), moved_to = %damaged.display(),
            "the store is damaged; starting the worker with an empty one"
        );
    }
    Ok(store)
}

/// Calls `open`, and retries while the file or directory is locked, because the process that holds the lock
/// may be about to exit.
pub(super) async fn retry_while_in_use<T, E>(
    open: impl Fn() -> Result<T, E>,
    is_in_use: impl Fn(&E) -> bool,
) -> Result<T, E> {
    for _ in 0..IN_USE_ATTEMPTS {
        match open() {
            Err(error) if is_in_use(&error) => sleep(IN_USE_BACKOFF).await,
            opened => return opened,
        }
    }
    open()
}

fn is_in_use(error: &StoreError) -> bool {
    matches!(error.0.downcast_ref(), Some(FileStoreError::InUse { .. }))
}
