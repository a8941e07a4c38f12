//! The node of an agent: what the settings say, in the library's words.

use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use phalanx::{
    Boot, ClusterEvent, ClusterEvents, Config, Control, Credential, Environment, FileStore, FileStoreError,
    MemberEvent, Role, SecretChangeError, StartError, StoreError, SystemMeter, Worker,
};
use phalanx_operator::Operated;
use tokio::time::{sleep, timeout};

use super::jobs::{Handlers, with_jobs};
use super::mqtt::Listeners;
use super::traces::Traces;
use crate::config::{Preset, Settings};
use crate::credential::Proof;
use crate::exit::Failure;

/// The file in the data folder.
const STORE: &str = "node.redb";

/// Only the owner may look into the data folder.
const FOLDER_MODE: u32 = 0o700;

/// How often a store is tried that another process has, and the pause after each: three seconds in all.
const IN_USE_TRIES: usize = 60;
const IN_USE_PAUSE: Duration = Duration::from_millis(50);

/// How long the last events of a node are waited for.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);

/// A running node, of either role.
pub(super) enum Node {
    Control(Box<Control>),
    Worker(Worker),
}

/// What both builders have in common.
macro_rules! configure {
    ($builder:expr, $settings:expr, $handlers:expr, $traces:expr) => {{
        let mut builder = $builder
            .labels($settings.labels.clone())
            .config(config($settings))
            .environment(environment($settings).await?);
        if let Some(tracer) = $traces.tracer() {
            builder = builder.tracer(tracer);
        }
        if let Some(node) = &$settings.node {
            builder = builder.id(node.as_str());
        }
        if let Some(listen) = $settings.listen {
            builder = builder.listen(&listen.to_string());
        }
        for address in &$settings.discover {
            builder = builder.discover(address.clone().strategy().map_err(Failure::usage)?);
        }
        with_jobs!(builder, $handlers)
    }};
}

impl Node {
    pub(super) async fn start(settings: &Settings, proof: Proof, traces: &Traces) -> Result<Self, Failure> {
        let cluster = settings.cluster.as_str();
        let handlers = Handlers::open(settings).await?;
        let started = match (settings.role, proof) {
            (Role::Control, Proof::Shared(credential)) => {
                let mut builder =
                    configure!(Control::builder(cluster, credential), settings, handlers, traces)
                        .weight(settings.weight)
                        .zone(&settings.zone)
                        .expected_controls(settings.expected_controls)
                        .form_deadline(settings.form_deadline);
                if !settings.advertise.is_empty() {
                    builder = builder.advertise(settings.advertise.clone());
                }
                if settings.refuses_shared_key {
                    builder = builder.refuse_shared_worker_key();
                }
                builder.start().await.map(|control| Self::Control(Box::new(control)))
            }
            (_, Proof::Shared(credential)) => {
                let builder = configure!(Worker::builder(cluster, credential), settings, handlers, traces);
                builder.start().await.map(Self::Worker)
            }
            (_, Proof::Invited(invitation)) => {
                let builder = configure!(Worker::invited(&invitation), settings, handlers, traces);
                builder.start().await.map(Self::Worker)
            }
        };
        started.map_err(|error| match error {
            // What the configuration says cannot be.
            StartError::Listen { .. }
            | StartError::NodeId(_)
            | StartError::Address(_)
            | StartError::AddressList(_)
            | StartError::Membership(_)
            | StartError::Role { .. } => Failure::usage(error),
            error => Failure::failed(error),
        })
    }

    /// Lets MQTT clients in. The configuration of a worker has no listeners.
    pub(super) async fn open(&self, mqtt: Listeners) -> Result<(), Failure> {
        match self {
            Self::Control(control) => mqtt.open(control).await,
            Self::Worker(_) => Ok(()),
        }
    }

    /// Takes other secrets of its cluster while it runs.
    pub(super) fn change_secrets(&self, to: &Credential) -> Result<(), SecretChangeError> {
        match self {
            Self::Control(control) => control.change_secrets(to.clone()),
            Self::Worker(worker) => worker.change_credential(to.clone()),
        }
    }

    pub(super) fn note_unread_secrets(&self, why: &str) {
        match self {
            Self::Control(control) => control.note_unread_secrets(why),
            Self::Worker(worker) => worker.note_unread_credential(why),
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

    /// Why a node has stopped by itself.
    pub(super) async fn reason(&self) -> String {
        let (panic, events) = match self {
            Self::Control(control) => (control.panic(), control.subscribe_since(0)),
            Self::Worker(worker) => (worker.panic(), worker.subscribe_since(0)),
        };
        if let Some(words) = panic {
            return format!(
                "a part of this node has panicked, and the node has ended: {words}; start it again, and report this fault of phalanx"
            );
        }
        if timeout(REASON_TIMEOUT, was_expelled(events)).await == Ok(true) {
            "this node was removed from the cluster: start it anew to come back".to_owned()
        } else {
            "this node has ended: the cluster removed it, or knows a later start of it; the log above says which"
                .to_owned()
        }
    }
}

/// Looks through the events of a node that has stopped, which end.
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
    let Some(folder) = settings.data_folder.as_deref() else {
        tracing::warn!(
            "no data folder is set (data-dir): after a restart this node is a new one without known peers"
        );
        return Ok(environment);
    };
    let made = DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(folder);
    made.map_err(|error| Failure::failed(format!("{}: {error}", folder.display())))?;
    let path = folder.join(STORE);
    let opened = first_free(|| open_store(&path, settings.role), is_in_use).await;
    let environment = environment.with_meter(SystemMeter::for_directory(folder));
    Ok(environment.with_store(opened.map_err(Failure::failed)?))
}

/// Opens the store of a node. A damaged one of a worker is moved aside: the worker finds its control node without it, and its tasks have
/// folders of their own. A control node does not start then. It may be the only one that has stored the cluster's jobs, so that a person
/// decides whether they are gone, or a copy is put back.
fn open_store(path: &Path, role: Role) -> Result<FileStore, StoreError> {
    if role == Role::Control {
        return FileStore::open(path);
    }
    let (store, damaged) = FileStore::open_or_replace(path)?;
    if let Some(damaged) = damaged {
        tracing::warn!(
            store = %path.display(), moved_to = %damaged.display(),
            "the store is damaged: the worker starts with an empty one"
        );
    }
    Ok(store)
}

/// Tries until a file or folder is free: the process that had it may be about to end.
pub(super) async fn first_free<T, E>(
    open: impl Fn() -> Result<T, E>,
    is_in_use: impl Fn(&E) -> bool,
) -> Result<T, E> {
    for _ in 0..IN_USE_TRIES {
        match open() {
            Err(error) if is_in_use(&error) => sleep(IN_USE_PAUSE).await,
            opened => return opened,
        }
    }
    open()
}

fn is_in_use(error: &StoreError) -> bool {
    matches!(error.0.downcast_ref(), Some(FileStoreError::InUse { .. }))
}
