//! The workload of the cluster state: clients that use registers and a lock.
//!
//! The guarantees hold within an [era](super::group). Each era has its own keys and its own lock.

mod locks;
mod registers;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx::{Control, StateMode, Transaction};
use tokio::time::{sleep, timeout};

use super::{POLL_INTERVAL, group};
use crate::cluster::Cluster;
use crate::properties::name;
use crate::properties::register::Checker;
use crate::world::Process;

/// The prefix of the workload's keys and locks.
const PREFIX: &str = "phalanx-sim/";

/// The time within which the group must work again, counted from when the control nodes agree on the
/// membership. It includes a recovery.
const WRITABLE_WITHIN: Duration = Duration::from_secs(60);

/// The state that the clients and the final check share.
pub(crate) struct StateWorkload {
    is_linearizable: Checker,
    records: Mutex<Records>,
}

#[derive(Default)]
struct Records {
    registers: registers::Registers,
    lock: locks::Holders,
}

impl StateWorkload {
    pub(crate) fn new(is_linearizable: Checker) -> Arc<Self> {
        Arc::new(Self { is_linearizable, records: Mutex::default() })
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn excuse_lock_holders(&self) {
        self.records().lock.excuse_holders();
    }

    /// Spawns the clients.
    pub(crate) fn spawn(self: &Arc<Self>, cluster: &Cluster) {
        tokio::spawn(registers::run_clients(cluster.clone(), self.clone()));
        tokio::spawn(locks::run_contenders(cluster.clone(), self.clone()));
    }

    /// Runs after the faults have ended. Checks that every control node can write, and then that the history
    /// of each key is linearizable.
    pub(crate) async fn check(self: &Arc<Self>, cluster: &Cluster) {
        let limit = cluster.elapsed() + WRITABLE_WITHIN;
        loop {
            let attempt = timeout(WRITABLE_WITHIN, self.write_and_read(cluster)).await;
            match attempt.unwrap_or_else(|_| Err("a write or a read did not return".to_owned())) {
                Ok(()) => break,
                Err(why) if cluster.elapsed() >= limit => {
                    cluster.history().violated(name::STATE_WRITABLE, why);
                    break;
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
        let violations = self.records().registers.violations(self.is_linearizable);
        for what in violations {
            cluster.history().violated(name::STATE_LINEARIZABLE, what);
        }
    }

    /// Writes at every control node, and reads all keys once more to detect lost writes.
    async fn write_and_read(self: &Arc<Self>, cluster: &Cluster) -> Result<(), String> {
        group::check_intact(&cluster.world)?;
        for control in cluster.running_controls() {
            let write = Transaction::new().put(format!("{PREFIX}written-by/{}", control.id()), "");
            let written = control.state().commit(write).await;
            written.map_err(|error| format!("{} cannot write: {error}", control.id()))?;
        }
        match self.clients(cluster).first() {
            Some(client) => registers::read_all(client).await,
            None => Ok(()),
        }
    }

    /// Returns a client for each control node whose calls the guarantees cover. That includes paused nodes,
    /// which make their calls when they resume with an outdated view.
    fn clients(self: &Arc<Self>, cluster: &Cluster) -> Vec<Client> {
        let Some(era) = cluster.group.era(&cluster.world) else { return Vec::new() };
        let clients = cluster.world.controls().into_iter().map(|(process, control)| Client {
            cluster: cluster.clone(),
            workload: self.clone(),
            process,
            control,
            era,
        });
        clients.filter(Client::is_covered).collect()
    }
}

/// An application on one control node, within one era.
#[derive(Clone)]
struct Client {
    cluster: Cluster,
    workload: Arc<StateWorkload>,
    process: Process,
    control: Control,
    era: u64,
}

impl Client {
    /// Returns whether the guarantees cover a call that starts or returns now. A node outside quorum mode may
    /// form a group of its own, whose writes are merged later by timestamp.
    fn is_covered(&self) -> bool {
        self.control.consensus().local_status().mode == StateMode::Quorum
            && self.cluster.group.era(&self.cluster.world) == Some(self.era)
    }

    fn trace(&self, what: std::fmt::Arguments<'_>) {
        let line = format_args!("cluster state at {}: {what}", self.control.id());
        self.cluster.world.trace.add(self.cluster.elapsed(), line);
    }
}
