//! The built-in workloads that exercise the properties. Each call, event and transfer has a number, and both
//! ends record it in the history.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx::Control;
use phalanx_base::Boot;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::world::Process;

mod attempts;
mod batches;
mod callers;
mod changes;
mod counter;
mod data;
mod data_damage;
mod data_moves;
mod drains;
mod group;
mod jobs;
mod lifecycle;
mod mqtt;
mod state;
mod steady;
mod subscribers;
mod supervised_jobs;
mod topics;

pub(crate) use attempts::{Starts, check_attempts};
pub(crate) use batches::{BatchWorkload, Executions};
pub(crate) use callers::run_callers;
pub(crate) use changes::{Changes, check_changes, check_recovered_state, is_ready};
pub(crate) use counter::run_increments;
pub(crate) use data::{Writes, check_data, run_writers};
pub(crate) use data_damage::damage_disks;
pub(crate) use data_moves::move_data;
pub(crate) use drains::drain_workers;
pub(crate) use group::{Group, operate_group, wait_for_quorum};
pub use jobs::{Probe, ProbeEvents, ProbeJobs};
pub(crate) use lifecycle::{Scripted, ScriptedJobs, run_finite_jobs, run_updates};
pub(crate) use mqtt::MqttWorkload;
pub(crate) use state::StateWorkload;
pub(crate) use steady::{Steady, SteadyJobs};
pub(crate) use subscribers::{Subscribers, check_topics};
pub(crate) use supervised_jobs::{run_jobs, watch_controls};
pub(crate) use topics::run_topic_clients;

/// Interval between checks for newly started control nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Calls `begin` once each time a control node starts, for as long as the simulation runs.
async fn on_each_control(cluster: &Cluster, begin: impl Fn(Process, Control)) {
    let mut seen: BTreeSet<Boot> = BTreeSet::new();
    loop {
        for (process, control) in cluster.world.controls() {
            if seen.insert(process.boot.clone()) {
                begin(process, control);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
