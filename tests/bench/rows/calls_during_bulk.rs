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

/// The result is invalid if the calls slow the transfer to less than this fraction of the rate that it reaches alone.
const PACE_MIN: f64 = 0.7;

/// Compares Phalanx with Erlang, which uses one connection for the calls and the transfer.
pub(super) fn calls_beside_bulk(arguments: &Arguments) -> Vec<Row> {
    vec![row("calls_beside_bulk/erpc", Peer::Erpc, Bar::RatioMax(0.05), arguments.rounds)]
}

fn row(name: &str, peer: Peer, bar: Bar, rounds: usize) -> Row {
    let (baseline, unit) = (peer.to_string(), Unit::Microseconds);
    match measure(peer, rounds) {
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

    fn measure(pair: &mut Pair) -> Result<Self, Failure> {
        let alone = pair.measure(&Order::Bulk { bytes: SOLO_BYTES })?;
        // The transfer must last the whole round.
        let bytes = (alone.bytes / alone.seconds * ROUND_MS as f64 / 1e3) as u64;
        let with_calls = pair.measure(&Order::CallsDuringBulk { bytes, duration_ms: ROUND_MS })?;
        Ok(Self { alone, with_calls })
    }
}

fn measure(peer: Peer, rounds: usize) -> Result<Vec<(Round, Round)>, Failure> {
    let (mut ours, mut theirs) = (Pair::start(Peer::Ours)?, Pair::start(peer)?);
    // Warm up with one transfer.
    for pair in [&mut ours, &mut theirs] {
        pair.measure(&Order::Bulk { bytes: SOLO_BYTES })?;
    }
    (0..rounds).map(|_| Ok((Round::measure(&mut ours)?, Round::measure(&mut theirs)?))).collect()
}
