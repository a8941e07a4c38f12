//! The throughput of a 1 GiB transfer from memory to memory, verified by a hash at both ends.

use super::rounds::{compare, per_round};
use crate::arguments::Arguments;
use crate::order::{Measurement, Order};
use crate::peers::Peer;
use crate::report::{Bar, Row, Unit};

/// The size of the transfer in each round.
const BYTES: u64 = 1 << 30;
const WARM_UP_BYTES: u64 = 128 << 20;

/// Compares bulk throughput with TLS and with QUIC.
pub(super) fn bulk_1gib(arguments: &Arguments) -> Vec<Row> {
    // Against QUIC, disable Phalanx's TCP transports, as in a network that only allows UDP.
    let bars =
        [(Peer::Ours, Peer::Tls, Bar::RatioMin(0.7)), (Peer::OursOverUdp, Peer::Quinn, Bar::RatioMin(0.9))];
    let named = bars.map(|(ours, peer, bar)| ((ours, peer), bar, format!("bulk_1gib/{peer}")));
    named
        .into_iter()
        .filter(|(_, _, name)| arguments.wants(name))
        .map(|(pair, bar, name)| {
            let (baseline, unit) = (pair.1.to_string(), Unit::MebibytesPerSecond);
            let (warm_up, order) = (Order::Bulk { bytes: WARM_UP_BYTES }, Order::Bulk { bytes: BYTES });
            match compare(pair, arguments.rounds, &warm_up, &order) {
                Ok(rounds) => Row::compared(
                    &name,
                    &baseline,
                    unit,
                    bar,
                    &per_round(&rounds, Measurement::mebibytes_per_second),
                ),
                Err(error) => Row::missing(&name, &baseline, unit, bar, &error.to_string()),
            }
        })
        .collect()
}
