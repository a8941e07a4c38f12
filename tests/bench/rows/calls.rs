//! The throughput, latency and CPU cost of requests.

use super::rounds::{compare, per_round};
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
const PEERS: [Peer; 8] = [
    Peer::Tcp,
    Peer::Tls,
    Peer::Quinn,
    Peer::QuinnStreams,
    Peer::Tonic,
    Peer::Nats,
    Peer::Erpc,
    Peer::OursElsewhere,
];

/// A call workload and the value that its rows report.
struct Workload {
    name: &'static str,
    concurrency: usize,
    bytes: usize,
    unit: Unit,
    figure: fn(&Measurement) -> f64,
    bar: fn(Peer) -> Bar,
}

impl Workload {
    fn measure(&self, arguments: &Arguments, peers: &[Peer]) -> Vec<Row> {
        let peers = peers.iter().map(|peer| (*peer, format!("{}/{peer}", self.name)));
        let wanted = peers.filter(|(_, name)| arguments.wants(name));
        wanted.map(|(peer, name)| self.row(&name, peer, arguments.rounds)).collect()
    }

    fn row(&self, name: &str, peer: Peer, rounds: usize) -> Row {
        let Self { concurrency, bytes, unit, figure, bar, .. } = *self;
        let order = |duration_ms| Order::Calls { concurrency, bytes, duration_ms };
        let (bar, baseline) = (bar(peer), peer.to_string());
        match compare((Peer::Ours, peer), rounds, &order(WARM_UP_MS), &order(ROUND_MS)) {
            Ok(rounds) => Row::compared(name, &baseline, unit, bar, &per_round(&rounds, figure)),
            Err(error) => Row::missing(name, &baseline, unit, bar, &error.to_string()),
        }
    }
}

/// Measures throughput with 64 callers and 64-byte requests.
pub(super) fn calls_64(arguments: &Arguments) -> Vec<Row> {
    let bar = |peer| match peer {
        Peer::Tonic => Bar::RatioMin(5.0),
        Peer::Erpc => Bar::RatioMin(2.5),
        Peer::Nats => Bar::RatioMin(1.5),
        Peer::Tcp => Bar::RatioMin(1.0),
        Peer::Quinn => Bar::RatioMin(0.6),
        _ => Bar::Reported,
    };
    let (unit, figure) = (Unit::CallsPerSecond, Measurement::rate);
    let kind = Workload { name: "calls_64", concurrency: CONCURRENCY, bytes: SMALL_BYTES, unit, figure, bar };
    kind.measure(arguments, &PEERS)
}

/// Measures median latency with one caller.
pub(super) fn calls_1(arguments: &Arguments) -> Vec<Row> {
    let bar = |peer| match peer {
        Peer::Quinn => Bar::RatioMax(1.15),
        Peer::Erpc => Bar::RatioMax(1.0),
        _ => Bar::Reported,
    };
    let (unit, figure) = (Unit::Microseconds, |figures: &Measurement| figures.p50_us);
    Workload { name: "calls_1", concurrency: 1, bytes: SMALL_BYTES, unit, figure, bar }
        .measure(arguments, &PEERS)
}

/// Measures throughput with 64 callers and 4 KiB requests.
pub(super) fn calls_4k(arguments: &Arguments) -> Vec<Row> {
    let (unit, figure) = (Unit::CallsPerSecond, Measurement::rate);
    let bar = |_| Bar::Reported;
    let kind = Workload { name: "calls_4k", concurrency: CONCURRENCY, bytes: 4 << 10, unit, figure, bar };
    kind.measure(arguments, &PEERS)
}

/// Compares a handler that waits for another task with one that responds immediately, using 64 callers.
pub(super) fn handlers(arguments: &Arguments) -> Vec<Row> {
    let order = |duration_ms| Order::Calls { concurrency: CONCURRENCY, bytes: SMALL_BYTES, duration_ms };
    let (name, peer, unit, bar) = ("handlers", "at once", Unit::CallsPerSecond, Bar::RatioMin(0.7));
    let rounds =
        compare((Peer::OursDelegating, Peer::Ours), arguments.rounds, &order(WARM_UP_MS), &order(ROUND_MS));
    vec![match rounds {
        Ok(rounds) => Row::compared(name, peer, unit, bar, &per_round(&rounds, Measurement::rate)),
        Err(error) => Row::missing(name, peer, unit, bar, &error.to_string()),
    }]
}

/// Measures the CPU time per call, for client and server together.
pub(super) fn calls_cpu(arguments: &Arguments) -> Vec<Row> {
    let bar = |_| Bar::RatioMax(2.0);
    let (unit, figure) = (Unit::CpuMicrosecondsPerCall, Measurement::cpu_us_per_call);
    let kind =
        Workload { name: "calls_cpu", concurrency: CONCURRENCY, bytes: SMALL_BYTES, unit, figure, bar };
    kind.measure(arguments, &[Peer::Quinn])
}
