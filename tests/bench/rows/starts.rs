//! The cost of starting a program on a worker that retains 1,000 logs, compared with one that retains a
//! single log.

use super::rounds::{Rounds, in_turn, per_round};
use crate::Failure;
use crate::arguments::Arguments;
use crate::order::Measurement;
use crate::peers::Runner;
use crate::report::{Bar, Row, Unit};

/// The number of program logs that the worker retains. It equals the worker's default.
const LOGS: usize = 1_000;

/// The number of programs per round. Many are needed, because the kernel reports the CPU time of exited
/// children in units of 10 ms.
const STARTS: usize = 300;

const NAME: &str = "starts";
const PEER: &str = "one log";

pub(super) fn starts(arguments: &Arguments) -> Vec<Row> {
    let (unit, bar) = (Unit::CpuMicrosecondsPerStart, Bar::RatioMax(1.2));
    vec![match measure(arguments.rounds) {
        Ok(rounds) => Row::compared(NAME, PEER, unit, bar, &per_round(&rounds, Measurement::cpu_us_per_call)),
        Err(error) => Row::missing(NAME, PEER, unit, bar, &error.to_string()),
    }]
}

fn measure(rounds: usize) -> Result<Rounds, Failure> {
    let directory = tempfile::tempdir()?;
    let mut many = Runner::start(&directory.path().join("many"), LOGS)?;
    let mut one = Runner::start(&directory.path().join("one"), 1)?;
    one.run(STARTS)?;
    in_turn(rounds, || many.run(STARTS), || one.run(STARTS))
}
