//! The throughput and latency of each route that an application's call can take to a worker.

use super::calls::{LATENCY, RATE};
use crate::arguments::Arguments;
use crate::peers::Peer;
use crate::report::Bar::{RatioMax, RatioMin, Reported};
use crate::report::{Bar, Row};

/// The prefix of the row names, Phalanx's configuration, the baseline, and the targets for throughput and
/// latency.
const ROUTES: &[(&str, Peer, Peer, [Bar; 2])] = &[
    ("calls_cluster", Peer::OursCluster, Peer::TonicCluster, [Reported, Reported]),
    ("calls_cluster", Peer::OursCluster, Peer::NatsCluster, [Reported, Reported]),
    ("calls_direct", Peer::OursElsewhere, Peer::Tonic, [RatioMin(3.0), Reported]),
    ("calls_direct", Peer::OursElsewhere, Peer::Ours, [Reported, Reported]),
    ("calls_forwarded", Peer::OursForwarded, Peer::Tonic, [RatioMin(1.8), Reported]),
    ("calls_forwarded", Peer::OursForwarded, Peer::Nats, [Reported, Reported]),
    ("calls_client", Peer::OursClient, Peer::TonicCluster, [Reported, Reported]),
    ("calls_client_direct", Peer::OursClientDirect, Peer::Tonic, [RatioMin(1.8), Reported]),
    ("calls_spawn_forwarded", Peer::OursSpawnForwarded, Peer::Nats, [RatioMin(1.0), RatioMax(1.5)]),
];

/// Measures the selected rows, which are named `ROUTE/BASELINE_rate` and `ROUTE/BASELINE_p50`.
pub(super) fn routes(arguments: &Arguments) -> Vec<Row> {
    let mut rows = Vec::new();
    for &(route, ours, peer, [rate, latency]) in ROUTES {
        for (suffix, workload, bar) in [("rate", RATE, rate), ("p50", LATENCY, latency)] {
            let name = format!("{route}/{peer}_{suffix}");
            if arguments.wants(&name) {
                rows.push(workload.row(&name, (ours, peer), &peer.to_string(), bar, arguments.rounds));
            }
        }
    }
    rows
}
