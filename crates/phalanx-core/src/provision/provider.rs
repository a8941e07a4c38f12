//! The interface to whatever creates and deletes machines.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use phalanx_base::{NodeId, Resources};
use tokio::time::timeout;

/// The time limit of a call to a provider.
const CALL_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Starts and stops the machines of one [kind of workers](super::WorkerKind).
///
/// Another control node may make the next call, so a provider must find a machine by the name of its worker alone. A call
/// that takes five minutes is cancelled.
pub trait Provider: Send + 'static {
    /// Requests a machine whose worker has this name, without waiting for the machine to start. The worker has ten minutes
    /// to connect.
    ///
    /// # Errors
    /// After an error, [`stop`](Self::stop) is called, and the next start follows within 10 seconds to 10 minutes.
    fn start(&mut self, worker: &NodeId) -> impl Future<Output = Result<(), ProvisionError>> + Send;

    /// Deletes the machine of a worker. Must succeed if there is no such machine.
    ///
    /// # Errors
    /// After an error, the call is repeated, and the machine still counts toward the maximum.
    fn stop(&mut self, worker: &NodeId) -> impl Future<Output = Result<(), ProvisionError>> + Send;

    /// Returns whether [`status`](Self::status) is implemented.
    fn reports_status(&self) -> bool {
        false
    }

    /// Returns the status of the machines of `workers`, none of which is connected. A machine that is missing from the
    /// result counts as ended, unless it was started in the last 30 seconds.
    ///
    /// # Errors
    /// After an error, the provisioner keeps its previous view of the machines, and asks again later.
    fn status(
        &mut self,
        workers: &BTreeSet<NodeId>,
    ) -> impl Future<Output = Result<BTreeMap<NodeId, MachineStatus>, ProvisionError>> + Send {
        let _ = workers;
        async { Err(ProvisionError::new("the provider does not implement `status`")) }
    }

    /// Returns what the provider knows about its future workers. After an error, the call is repeated.
    #[doc(hidden)]
    fn offer(&mut self) -> impl Future<Output = Result<Offer, ProvisionError>> + Send {
        async { Ok(Offer::default()) }
    }
}

/// A provider's report on a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MachineStatus {
    /// The machine is waiting in the provider's queue. The string is the reason, and may be empty. A pending machine has no
    /// timeout, but is stopped once no work is waiting.
    Pending(String),
    /// The machine runs, and its worker has ten minutes to connect.
    Running,
    /// The machine has ended, and the string is the reason. If its worker never connected, this counts as a failed start.
    Ended(String),
    /// The provider has reclaimed the machine. This does not count as a failed start, so it does not delay the next start.
    Preempted,
}

/// The properties of a provider's future workers.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct Offer {
    /// The resources of each worker.
    pub size: Resources,
    /// How long each worker can run items, if that time is limited.
    pub time_limit: Option<Duration>,
}

/// How a start has failed, which determines whether a machine may exist.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// No machine was requested.
    NotRun,
    /// No machine was requested, because the provider is at a limit for now, such as a quota.
    AtLimit,
    /// The provider has returned an error. The machine is assumed to exist until `stop` succeeds.
    Failed,
    /// The provider's start program has exited with an error. There is usually no machine then, so `stop` is likely to fail
    /// too.
    Exited,
    /// The request may still take effect.
    Unknown,
}

/// An error of a [`Provider`], or an invalid [`WorkerKind`](super::WorkerKind).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ProvisionError {
    pub(super) kind: FailureKind,
    /// The description that is published in cluster events. Those reach every worker, so it omits the details in `message`.
    pub(super) summary: String,
    message: String,
}

impl ProvisionError {
    /// Creates an error. Operators can read the message, so it must contain no secret.
    pub fn new(message: impl fmt::Display) -> Self {
        Self::with_summary(FailureKind::Failed, "the provider has failed".to_owned(), message.to_string())
    }

    /// Creates the error for a start that is refused for now because of a quota. This does not count as a failure, and the
    /// start is retried every ten seconds.
    #[doc(hidden)]
    pub fn at_limit(message: impl fmt::Display) -> Self {
        Self { kind: FailureKind::AtLimit, ..Self::new(message) }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn with_summary(kind: FailureKind, summary: String, message: String) -> Self {
        Self { kind, summary, message }
    }
}

pub(super) type Call<'a, T> = BoxFuture<'a, Result<T, ProvisionError>>;

/// A [`Provider`] as a trait object, with a time limit on each call.
pub(super) trait ErasedProvider: Send {
    fn start<'a>(&'a mut self, worker: &'a NodeId) -> Call<'a, ()>;
    fn stop<'a>(&'a mut self, worker: &'a NodeId) -> Call<'a, ()>;
    fn status<'a>(&'a mut self, workers: &'a BTreeSet<NodeId>) -> Call<'a, BTreeMap<NodeId, MachineStatus>>;
    fn offer(&mut self) -> Call<'_, Offer>;
}

fn limited<'a, T: 'a>(call: Call<'a, T>) -> Call<'a, T> {
    let late = || {
        let error =
            ProvisionError::new(format_args!("the provider has not responded within {CALL_TIMEOUT:?}"));
        ProvisionError { kind: FailureKind::Unknown, ..error }
    };
    async move { timeout(CALL_TIMEOUT, call).await.unwrap_or_else(|_| Err(late())) }.boxed()
}

impl<P: Provider> ErasedProvider for P {
    fn start<'a>(&'a mut self, worker: &'a NodeId) -> Call<'a, ()> {
        limited(Provider::start(self, worker).boxed())
    }

    fn stop<'a>(&'a mut self, worker: &'a NodeId) -> Call<'a, ()> {
        limited(Provider::stop(self, worker).boxed())
    }

    fn status<'a>(&'a mut self, workers: &'a BTreeSet<NodeId>) -> Call<'a, BTreeMap<NodeId, MachineStatus>> {
        limited(Provider::status(self, workers).boxed())
    }

    fn offer(&mut self) -> Call<'_, Offer> {
        limited(Provider::offer(self).boxed())
    }
}
