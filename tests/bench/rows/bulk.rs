//! The throughput of a 1 GiB transfer from memory to memory, verified by a hash at both ends.

use super::rounds::{compare, per_round};
use crate::arguments::Arguments;
use crate::order::{Measurement, Order};
use crate::peers::Peer;
use crate::report::{Bar, Row, Unit};

/// The size of the transfer in each round.
const BYTES: u64 = 1 << 30;
const WARM_UP_BYTES: u64 = 128 << 20;

/// Compares bulk throughput with TLS.
pub(super) fn bulk_1gib(arguments: &Arguments) -> Vec<Row> {
    let (name, unit, bar) = ("bulk_1gib/tls", Unit::MebibytesPerSecond, Bar::RatioMin(0.7));
    let (warm_up, order) = (Order::Bulk { bytes: WARM_UP_BYTES }, Order::Bulk { bytes: BYTES });
    vec![match compare((Peer::Ours, Peer::Tls), arguments.rounds, &warm_up, &order) {
        Ok(rounds) => {
            Row::compared(name, "tls", unit, bar, &per_round(&rounds, Measurement::mebibytes_per_second))
        }
        Err(error) => Row::missing(name, "tls", unit, bar, &error.to_string()),
    }]
}
