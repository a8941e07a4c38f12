//! The CPU cost to both ends when workers reconnect, compared with the same number of plain QUIC handshakes.

use super::rounds::{in_turn, per_round};
use crate::Failure;
use crate::arguments::Arguments;
use crate::order::{Measurement, Order};
use crate::peers::{Fleet, Pair, Peer};
use crate::report::{Bar, Row, Unit};

/// The number of workers that reconnect in each round.
const WORKERS: usize = 500;

pub(super) fn reattach(arguments: &Arguments) -> Vec<Row> {
    let (name, peer, unit) = ("reattach_cpu/quinn", "quinn", Unit::CpuMicrosecondsPerLink);
    let bar = Bar::RatioMax(1.25);
    vec![match measure(arguments.rounds) {
        Ok(rounds) => Row::compared(name, peer, unit, bar, &per_round(&rounds, Measurement::cpu_us_per_call)),
        Err(error) => Row::missing(name, peer, unit, bar, &error.to_string()),
    }]
}

fn measure(rounds: usize) -> Result<super::rounds::Rounds, Failure> {
    let (mut fleet, mut pair) = (Fleet::start(1)?, Pair::start(Peer::Quinn)?);
    let order = Order::Attach { count: WORKERS, from: 0 };
    fleet.reattach(WORKERS)?;
    pair.measure(&order)?;
    in_turn(rounds, || fleet.reattach(WORKERS), || pair.measure(&order))
}
