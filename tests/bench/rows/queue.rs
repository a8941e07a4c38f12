//! Measures a durable queue from the push of a job to its result, with 64 pushers.

use super::rounds::{Rounds, in_turn, per_round};
use crate::Failure;
use crate::arguments::Arguments;
use crate::order::{Measurement, Order};
use crate::peers::{Backlog, Postgres, Queue};
use crate::report::{Bar, Row, Unit};

const ORDER: Order = Order::Calls { concurrency: 64, bytes: 100, duration_ms: 3_000 };

/// Compares the queue with PostgreSQL, and a queue that has a backlog with one that has none.
pub(super) fn queue(arguments: &Arguments) -> Vec<Row> {
    let compared = |name, peer, bar, measure: &dyn Fn(usize) -> Result<Rounds, Failure>| {
        let unit = Unit::ItemsPerSecond;
        arguments.wants(name).then(|| match measure(arguments.rounds) {
            Ok(rounds) => {
                Row::compared(name, peer, unit, Bar::RatioMin(bar), &per_round(&rounds, Measurement::rate))
            }
            Err(error) => Row::missing(name, peer, unit, Bar::RatioMin(bar), &error.to_string()),
        })
    };

    let rows = [
        compared("queue_64", "PostgreSQL", 1.2, &against_postgres),
        compared("queue_delayed", "no backlog", 0.8, &|rounds| with_backlog(rounds, Backlog::Delayed)),
        compared("queue_retrying", "no backlog", 0.8, &|rounds| with_backlog(rounds, Backlog::Retrying)),
    ];
    rows.into_iter().flatten().collect()
}

fn against_postgres(rounds: usize) -> Result<Rounds, Failure> {
    let directories = [tempfile::tempdir()?, tempfile::tempdir()?];
    let mut ours = Queue::start(directories[0].path(), Backlog::None)?;
    let mut theirs = Postgres::start(directories[1].path())?;

    ours.measure(&ORDER)?;
    theirs.measure(&ORDER)?;
    in_turn(rounds, || ours.measure(&ORDER), || theirs.measure(&ORDER))
}

fn with_backlog(rounds: usize, backlog: Backlog) -> Result<Rounds, Failure> {
    let directories = [tempfile::tempdir()?, tempfile::tempdir()?];
    let mut full = Queue::start(directories[0].path(), backlog)?;
    let mut empty = Queue::start(directories[1].path(), Backlog::None)?;

    full.measure(&ORDER)?;
    empty.measure(&ORDER)?;
    in_turn(rounds, || full.measure(&ORDER), || empty.measure(&ORDER))
}
