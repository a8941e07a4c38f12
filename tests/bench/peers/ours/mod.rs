//! Phalanx, driven through its public API. Control nodes and workers are separate processes that connect over
//! QUIC on loopback.

mod broker;
mod class;
mod cluster;
mod control;
mod disk;
mod files;
mod fleet;
mod items;
mod jobs;
mod pages;
mod programs;
pub(super) mod queue;
mod records;
pub(super) mod sessions;
pub(super) mod spread;
mod stores;
mod voters;
mod worker;
mod workers;

use std::net::SocketAddr;

use phalanx::{Config, Control, ControlBuilder, Secret, StaticPeers};

pub(super) use broker::broker;
pub(crate) use cluster::Cluster;
pub(super) use control::{Callers, control};
pub(crate) use fleet::Fleet;
pub(super) use items::scheduler;
pub(crate) use jobs::{Supervisors, rare_heartbeats, supervisor};
pub(crate) use programs::{Runner, runner};
pub(crate) use sessions::Sessions;
pub(crate) use stores::Stores;
pub(crate) use voters::{Voters, voter};
pub(super) use worker::{store, worker};
pub(super) use workers::workers;

use crate::Failure;

/// The factor by which intervals and timeouts are stretched so that one machine can run 50,000 workers.
const SLOWDOWN: u32 = 5;

/// Returns a configuration whose heartbeat intervals and timeouts are [`SLOWDOWN`] times the default.
pub(super) fn slow_heartbeats() -> Config {
    let mut config = Config::default();
    config.jobs.beat_interval *= SLOWDOWN;
    config.jobs.silence_max *= SLOWDOWN;
    config.endpoint.worker_keep_alive_interval *= SLOWDOWN;
    config.endpoint.idle_timeout *= SLOWDOWN;
    config
}

/// The name of the benchmark cluster.
const CLUSTER: &str = "bench";
const WORKER: &str = "worker";

/// The name of the worker's root directory for file transfers.
const ROOT: &str = "data";

/// Returns a control node's builder and its number of peers. `arguments` are the secret, the node name, the
/// comma-separated peer addresses and the expected number of control nodes.
fn control_builder(arguments: &[&str]) -> Result<(ControlBuilder, usize), Failure> {
    let [secret, name, addresses, expected] = arguments else {
        return Err("a control node needs a secret, a name, peer addresses and the cluster size".into());
    };
    let secret: Secret = secret.parse()?;
    let listed = addresses.split(',').filter(|address| !address.is_empty());
    let addresses = listed.map(str::parse).collect::<Result<Vec<SocketAddr>, _>>()?;
    let others = addresses.len();
    let control = Control::builder(CLUSTER, &secret)
        .id(name)
        .listen("127.0.0.1:0")
        .discover(StaticPeers::new(addresses))
        .expected_controls(expected.parse()?);
    Ok((control, others))
}
