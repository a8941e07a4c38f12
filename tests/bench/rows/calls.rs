//! The throughput, latency and CPU cost of direct calls from tasks that `Control::spawn` starts. This is the
//! fastest path. [`routes`](super::routes) measures the others.

use super::rounds::{compare, per_round, with_cpu};
use crate::arguments::Arguments;
use crate::order::{Measurement, Order};
use crate::peers::Peer;
use crate::report::{Bar, Row, Unit};

/// The duration of one round.
const ROUND_MS: u64 = 1_500;
const WARM_UP_MS: u64 = 700;

/// The number of concurrent callers in the throughput rows.
const CONCURRENCY: usize = 64;

/// The size of a small request.
const SMALL_BYTES: usize = 64;

/// The systems that Phalanx is compared with, plus a variant of Phalanx whose callers run on the
/// application's own runtime.
const PEERS: [Peer; 6] = [Peer::Tcp, Peer::Tls, Peer::Tonic, Peer::Nats, Peer::Erpc, Peer::OursElsewhere];

/// A call workload and the value that its rows report.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    concurrency: usize,
    bytes: usize,
    unit: Unit,
    figure: fn(&Measurement) -> f64,
}

/// Throughput with 64 callers and 64-byte requests.
pub(super) const RATE: Workload = Workload {
    concurrency: CONCURRENCY,
    bytes: SMALL_BYTES,
    unit: Unit::CallsPerSecond,
    figure: Measurement::rate,
};

/// Median latency with one caller.
pub(super) const LATENCY: Workload =
    Workload { concurrency: 1, unit: Unit::Microseconds, figure: |figures| figures.p50_us, ..RATE };

impl Workload {
    /// Measures the workload on both `systems`: Phalanx, and the baseline that the row calls `baseline`.
    pub(super) fn row(
        self,
        name: &str,
        systems: (Peer, Peer),
        baseline: &str,
        bar: Bar,
        rounds: usize,
    ) -> Row {
        let Self { concurrency, bytes, unit, figure } = self;
        let order = |duration_ms| Order::Calls { concurrency, bytes, duration_ms };
        match compare(systems, rounds, &order(WARM_UP_MS), &order(ROUND_MS)) {
            Ok(rounds) => {
                let row = Row::compared(name, baseline, unit, bar, &per_round(&rounds, figure));
                with_cpu(row, &rounds)
            }
            Err(error) => Row::missing(name, baseline, unit, bar, &error.to_string()),
        }
    }

    /// Measures the selected rows that are named `group/PEER`.
    fn rows(self, arguments: &Arguments, group: &str, peers: &[Peer], bar: fn(Peer) -> Bar) -> Vec<Row> {
        let peers = peers.iter().map(|peer| (*peer, format!("{group}/{peer}")));
        let wanted = peers.filter(|(_, name)| arguments.wants(name));
        wanted
            .map(|(peer, name)| {
                self.row(&name, (Peer::Ours, peer), &peer.to_string(), bar(peer), arguments.rounds)
            })
            .collect()
    }
}

pub(super) fn calls_64(arguments: &Arguments) -> Vec<Row> {
    RATE.rows(arguments, "calls_64", &PEERS, |peer| match peer {
        Peer::Tonic => Bar::RatioMin(5.0),
        Peer::Erpc => Bar::RatioMin(2.5),
        Peer::Nats => Bar::RatioMin(1.5),
        Peer::Tcp => Bar::RatioMin(1.0),
        _ => Bar::Reported,
    })
}

pub(super) fn calls_1(arguments: &Arguments) -> Vec<Row> {
    LATENCY.rows(arguments, "calls_1", &PEERS, |peer| match peer {
        Peer::Erpc => Bar::RatioMax(1.0),
        _ => Bar::Reported,
    })
}

/// Measures throughput with 64 callers and 4 KiB requests.
pub(super) fn calls_4k(arguments: &Arguments) -> Vec<Row> {
    Workload { bytes: 4 << 10, ..RATE }.rows(arguments, "calls_4k", &PEERS, |_| Bar::Reported)
}

/// Compares a handler that waits for another task with one that responds immediately, using 64 callers.
pub(super) fn handlers(arguments: &Arguments) -> Vec<Row> {
    let systems = (Peer::OursDelegating, Peer::Ours);
    vec![RATE.row("handlers", systems, "at once", Bar::RatioMin(0.7), arguments.rounds)]
}
