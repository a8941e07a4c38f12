//! The built-in workloads that exercise the properties. Each call, event and transfer has a number, and both
//! ends record it in the history.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx::Control;
use phalanx_base::Boot;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::world::Process;

mod asking;
mod data;
mod data_damage;
mod data_moves;
mod drains;
mod jobs;
mod keeping;
mod lifecycle;
mod notes;
mod steady;
mod subscribers;
mod topics;

pub(crate) use asking::keep_asking;
pub(crate) use data::{Writes, check_data, use_data};
pub(crate) use data_damage::damage_disks;
pub(crate) use data_moves::move_data;
pub(crate) use drains::drain_workers;
pub use jobs::{Probe, ProbeEvents, ProbeJobs};
pub(crate) use keeping::{keep_jobs, look_on};
pub(crate) use lifecycle::{Scripted, ScriptedJobs, run_finite_jobs, run_updates};
pub(crate) use notes::{Note, Notes, check_changes, check_memory, is_ready};
pub(crate) use steady::{Steady, SteadyJobs};
pub(crate) use subscribers::{Subscribers, check_topics};
pub(crate) use topics::use_topics;

/// Interval between checks for newly started control nodes.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Calls `begin` once for each boot of each control node, for as long as the simulation runs.
async fn on_each_control(cluster: &Cluster, begin: impl Fn(Process, Control)) {
    let mut seen: BTreeSet<Boot> = BTreeSet::new();
    loop {
        for (process, control) in cluster.world.controls() {
            if seen.insert(process.boot.clone()) {
                begin(process, control);
            }
        }
        sleep(LOOK_INTERVAL).await;
    }
}
