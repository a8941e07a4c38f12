//! The cost of calling a worker through a control node that does not own it and must forward the call.

use super::rounds::{Rounds, in_turn, per_round};
use crate::Failure;
use crate::arguments::Arguments;
use crate::order::{Measurement, Order};
use crate::peers::{Cluster, Pair, Peer};
use crate::report::{Bar, Row, Unit};

/// The duration of one round.
const ROUND_MS: u64 = 1_500;
const WARM_UP_MS: u64 = 700;

/// The number of callers: one to measure latency, and 64 to measure throughput.
const CONCURRENCY: [usize; 2] = [1, 64];

const BYTES: usize = 64;

/// What the benchmark compares forwarded calls with.
#[derive(Clone, Copy)]
enum Baseline {
    /// The baseline calls the same worker through the control node that owns it, without forwarding.
    Direct,
    /// NATS. Like a forwarded call, its requests pass through a process between the caller and the responder.
    Nats,
}

impl Baseline {
    /// Returns the baseline's name and the targets for latency and throughput.
    fn name_and_targets(self) -> (&'static str, [Bar; 2]) {
        match self {
            // No targets, because faster direct calls would worsen these ratios without slowing any call.
            Self::Direct => ("direct", [Bar::Reported, Bar::Reported]),
            Self::Nats => ("nats", [Bar::RatioMax(1.5), Bar::RatioMin(1.0)]),
        }
    }

    fn rows(self, rounds: usize) -> Vec<Row> {
        let (peer, bars) = self.name_and_targets();
        let names = ["p50", "rate"].map(|figure| format!("calls_forwarded/{peer}_{figure}"));
        let kinds = names.iter().zip([Unit::Microseconds, Unit::CallsPerSecond]).zip(bars);
        let figures: [fn(&Measurement) -> f64; 2] = [|figures| figures.p50_us, Measurement::rate];
        match self.measure(rounds) {
            Ok(measured) => kinds
                .zip(measured.iter().zip(figures))
                .map(|(((name, unit), bar), (rounds, figure))| {
                    Row::compared(name, peer, unit, bar, &per_round(rounds, figure))
                })
                .collect(),
            Err(error) => kinds
                .map(|((name, unit), bar)| Row::missing(name, peer, unit, bar, &error.to_string()))
                .collect(),
        }
    }

    fn measure(self, rounds: usize) -> Result<[Rounds; 2], Failure> {
        let mut cluster = Cluster::start(2, None)?;
        let (owner, other) = cluster.owner_and_other()?;
        let mut nats = match self {
            Self::Direct => None,
            Self::Nats => Some(Pair::start(Peer::Nats)?),
        };
        let mut theirs = |order: &Order| match &mut nats {
            Some(nats) => nats.measure(order),
            None => owner.execute(order),
        };
        let mut measured = [Rounds::new(), Rounds::new()];
        for (concurrency, found) in CONCURRENCY.into_iter().zip(&mut measured) {
            let order = |duration_ms| Order::Calls { concurrency, bytes: BYTES, duration_ms };
            other.execute(&order(WARM_UP_MS))?;
            theirs(&order(WARM_UP_MS))?;
            *found = in_turn(rounds, || other.execute(&order(ROUND_MS)), || theirs(&order(ROUND_MS)))?;
        }
        Ok(measured)
    }
}

/// Compares forwarded calls with direct calls and with NATS.
pub(super) fn calls_forwarded(arguments: &Arguments) -> Vec<Row> {
    [Baseline::Direct, Baseline::Nats]
        .into_iter()
        .flat_map(|baseline| baseline.rows(arguments.rounds))
        .collect()
}
