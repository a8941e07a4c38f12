//! Stops and restarts a whole cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx::{Control, NodeId};
use phalanx_base::Role;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::faults::Fault;
use crate::prober::{Change, check_recovered_state, is_ready};

/// Time within which a change that a control node accepted is persisted on at least one control node, given a
/// writable disk.
const STORED_WITHIN: Duration = Duration::from_secs(10);

/// Time that a restarted control node may take to become ready.
const READY_WITHIN: Duration = Duration::from_secs(120);

/// Interval between checks of whether a restarted control node is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The way all nodes stop in [`Cluster::blackout`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Blackout {
    /// All nodes shut down gracefully at the same moment.
    Leave,
    /// All processes are killed at the same moment, as in a power failure.
    Crash,
}

impl Cluster {
    /// Stops all nodes at once and restarts them after `length`. Returns when every control node is ready.
    ///
    /// In a [supervised](crate::Sim::supervised) cluster, also checks that each control node still has the
    /// changes that were confirmed before the stop.
    pub async fn blackout(&self, how: Blackout, length: Duration) {
        let margin = if how == Blackout::Leave { Duration::ZERO } else { STORED_WITHIN };
        let confirmed = self.changes.confirmed_by(self.elapsed().saturating_sub(margin));
        let before: Vec<_> = self.world.controls().into_iter().map(|(process, _)| process.boot).collect();
        let stops = self.world.machines.keys().map(|node| {
            let node = node.clone();
            let fault = match how {
                Blackout::Leave => Fault::Leave { node },
                Blackout::Crash => Fault::Crash { node, silent: false, wipe: false },
            };
            self.during(fault, length)
        });
        join_all(stops).await;
        let controls = self.world.machines.iter().filter(|(_, machine)| machine.role == Role::Control);
        let starts = controls.map(|(name, _)| async {
            let ready = async {
                loop {
                    let control = self.control_named(name).filter(|control| !before.contains(control.boot()));
                    if let Some(control) = control.filter(is_ready) {
                        return control;
                    }
                    sleep(POLL_INTERVAL).await;
                }
            };
            if let Ok(control) = timeout(READY_WITHIN, ready).await {
                self.check_restarted(&control, &confirmed).await;
            }
        });
        join_all(starts).await;
    }

    async fn check_restarted(&self, control: &Control, confirmed: &BTreeMap<NodeId, Change>) {
        if self.is_supervised() {
            check_recovered_state(self, control, confirmed).await;
        }
    }
}
