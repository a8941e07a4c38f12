//! Compares writing small records with writing etcd keys. Each record is on two workers' disks before its
//! writer continues.

use super::rounds::{in_turn, per_round};
use crate::Failure;
use crate::arguments::Arguments;
use crate::order::{Measurement, Order};
use crate::peers::{Etcd, Stores};
use crate::report::{Bar, Row, Unit};

const WRITERS: usize = 64;
const RECORD_BYTES: usize = 100;
const ROUND_MS: u64 = 3_000;

/// Measures the throughput of 64 writers that each write one record at a time.
pub(super) fn records_64(arguments: &Arguments) -> Vec<Row> {
    let (name, peer, unit, bar) = ("records_64", "etcd", Unit::RecordsPerSecond, Bar::RatioMin(1.0));
    vec![match measure(arguments.rounds) {
        Ok(rounds) => Row::compared(name, peer, unit, bar, &rounds),
        Err(error) => Row::missing(name, peer, unit, bar, &error.to_string()),
    }]
}

fn measure(rounds: usize) -> Result<Vec<(f64, f64)>, Failure> {
    let scratch = tempfile::tempdir()?;
    let (mut ours, mut theirs) =
        (Stores::start(&scratch.path().join("workers"))?, Etcd::start(&scratch.path().join("members"))?);
    let records = |duration_ms| Order::Records { concurrency: WRITERS, bytes: RECORD_BYTES, duration_ms };
    let keys = |duration_ms| Order::Calls { concurrency: WRITERS, bytes: RECORD_BYTES, duration_ms };
    ours.measure(&records(ROUND_MS))?;
    theirs.measure(&keys(ROUND_MS))?;
    let rounds = in_turn(rounds, || ours.measure(&records(ROUND_MS)), || theirs.measure(&keys(ROUND_MS)))?;
    Ok(per_round(&rounds, Measurement::rate))
}
