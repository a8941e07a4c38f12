//! The latency of small calls during a bulk transfer to the same worker. The transfer must not block the
//! calls.

use crate::Failure;
use crate::arguments::Arguments;
use crate::order::{Measurement, Order};
use crate::peers::{Pair, Peer};
use crate::report::{Bar, Row, Unit, median};

/// The duration of a round. It exceeds the heartbeat interval, so a heartbeat is sent during the transfer.
const ROUND_MS: u64 = 6_000;

/// The size of the transfer that runs before each round to measure the transfer rate without concurrent
/// calls.
const SOLO_BYTES: u64 = 256 << 20;

/// The rate limit of the bulk transfer that runs during the calls, as a fraction of the rate that it reaches
/// alone. The actual rate can be lower, because the transfer competes with the calls for CPU. If the actual
/// fraction is below `PACE_MIN`, the result is invalid.
const PACE: f64 = 0.9;
const PACE_MIN: f64 = 0.7;

/// The rate limit of the transfer that runs during the calls.
#[derive(Debug, Clone, Copy)]
enum Speed {
    /// The sender limits the transfer to the fraction [`PACE`] of the rate that it reaches when nothing else
    /// runs.
    Paced,
    /// The sender does not limit the transfer's rate. This is how Erlang nodes send to each other.
    Unbounded,
}

impl Speed {
    /// Returns an order whose transfer is large enough to last the whole round.
    fn order(self, alone: &Measurement) -> Order {
        let solo = alone.bytes / alone.seconds;
        let (fraction, bytes_per_second) = match self {
            // The rate is positive and far below `u64::MAX`.
            Self::Paced => (PACE, (PACE * solo) as u64),
            Self::Unbounded => (1.0, u64::MAX),
        };
        let bytes = (fraction * solo * ROUND_MS as f64 / 1e3) as u64;
        Order::CallsDuringBulk { bytes, bytes_per_second, duration_ms: ROUND_MS }
    }
}

/// Measures the latency of small calls during a bulk transfer. Phalanx is compared with plain QUIC, which
/// uses separate connections for the calls and the transfer, and with Erlang, which uses one connection for
/// both.
pub(super) fn calls_beside_bulk(arguments: &Arguments) -> Vec<Row> {
    let bars = [
        (Peer::Quinn, Speed::Paced, Bar::RatioMax(1.5)),
        (Peer::Erpc, Speed::Unbounded, Bar::RatioMax(0.05)),
    ];
    let named = bars.map(|(peer, speed, bar)| (peer, speed, bar, format!("calls_beside_bulk/{peer}")));
    let wanted = named.into_iter().filter(|(.., name)| arguments.wants(name));
    wanted.map(|(peer, speed, bar, name)| row(&name, peer, speed, bar, arguments.rounds)).collect()
}

fn row(name: &str, peer: Peer, speed: Speed, bar: Bar, rounds: usize) -> Row {
    let (baseline, unit) = (peer.to_string(), Unit::Microseconds);
    match measure(peer, speed, rounds) {
        Ok(rounds) => {
            let (ours, theirs): (Vec<Round>, Vec<Round>) = rounds.into_iter().unzip();
            let p99_us = |round: &Round| round.with_calls.p99_us;
            let both: Vec<(f64, f64)> =
                std::iter::zip(ours.iter().map(p99_us), theirs.iter().map(p99_us)).collect();
            let row = Row::compared(name, &baseline, unit, bar, &both);
            let (ours, theirs) = (rate_notes("ours", &ours), rate_notes(&baseline, &theirs));
            row.invalidate(ours.1).invalidate(theirs.1).with_note(ours.0).with_note(theirs.0)
        }
        Err(error) => Row::missing(name, &baseline, unit, bar, &error.to_string()),
    }
}

/// Returns a note that states the bulk transfer's rate. If the rate was too low for a valid result, also
/// returns the reason for marking the benchmark row invalid.
fn rate_notes(side: &str, rounds: &[Round]) -> (String, Option<String>) {
    let median_of = |figure: fn(&Round) -> f64| median(rounds.iter().map(figure)).unwrap_or(0.0);
    let rate = median_of(|round| round.with_calls.mebibytes_per_second());
    let solo = median_of(|round| round.alone.mebibytes_per_second());
    let note = format!("transfer ({side}): {rate:.0} MiB/s, {solo:.0} MiB/s without calls");
    let invalid = (median_of(Round::relative_rate) < PACE_MIN)
        .then(|| format!("transfer ({side}) was too slow for a valid result"));
    (note, invalid)
}

/// The measurements of one system in one round.
struct Round {
    /// The measurement of the bulk transfer on its own, taken just before the one with concurrent calls.
    alone: Measurement,
    with_calls: Measurement,
}

impl Round {
    /// Returns the transfer's rate during calls as a fraction of its standalone rate.
    fn relative_rate(&self) -> f64 {
        self.with_calls.mebibytes_per_second() / self.alone.mebibytes_per_second()
    }

    fn measure(pair: &mut Pair, speed: Speed) -> Result<Self, Failure> {
        let alone = pair.measure(&Order::Bulk { bytes: SOLO_BYTES })?;
        let with_calls = pair.measure(&speed.order(&alone))?;
        Ok(Self { alone, with_calls })
    }
}

fn measure(peer: Peer, speed: Speed, rounds: usize) -> Result<Vec<(Round, Round)>, Failure> {
    let (mut ours, mut theirs) = (Pair::start(Peer::Ours)?, Pair::start(peer)?);
    // Warm up with one transfer.
    for pair in [&mut ours, &mut theirs] {
        pair.measure(&Order::Bulk { bytes: SOLO_BYTES })?;
    }
    (0..rounds)
        .map(|_| Ok((Round::measure(&mut ours, speed)?, Round::measure(&mut theirs, speed)?)))
        .collect()
}
