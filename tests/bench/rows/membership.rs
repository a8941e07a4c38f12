//! Compares 64 Phalanx members with 64 Serf agents: joining, idling and detecting a failure.

use std::thread::sleep;
use std::time::Duration;

use crate::Failure;
use crate::arguments::Arguments;
use crate::install::program;
use crate::order::Order;
use crate::peers::{MEMBERS, Side, is_isolated};
use crate::report::{Bar, Row, Unit};

/// The maximum number of rounds. Rounds are slow, because each waits for failure detection on both sides.
const ROUNDS_MAX: usize = 3;

/// How long to wait for startup activity to end.
const SETTLE: Duration = Duration::from_secs(5);

/// How long to measure idle traffic.
const IDLE_MS: u64 = 10_000;

const PEER: &str = "serf";

/// The measurements of one side in one round.
struct RoundResult {
    view_ms: f64,
    kill_ms: f64,
    bytes_per_second: f64,
    memory_kb: f64,
}

/// The definition of one row of the membership benchmark.
struct RowSpec {
    name: &'static str,
    unit: Unit,
    bar: Bar,
    figure: fn(&RoundResult) -> f64,
}

const ROWS: [RowSpec; 4] = [
    RowSpec {
        name: "membership_64_view/serf",
        unit: Unit::Milliseconds,
        bar: Bar::RatioMax(1.0),
        figure: |found| found.view_ms,
    },
    RowSpec {
        name: "membership_64_kill/serf",
        unit: Unit::Milliseconds,
        bar: Bar::RatioMax(1.0),
        figure: |found| found.kill_ms,
    },
    RowSpec {
        name: "membership_64_bytes/serf",
        unit: Unit::BytesPerSecondAndMember,
        bar: Bar::RatioMax(3.0),
        figure: |found| found.bytes_per_second,
    },
    RowSpec {
        name: "membership_64_memory/serf",
        unit: Unit::KilobytesPerMember,
        bar: Bar::RatioMax(0.3),
        figure: |found| found.memory_kb,
    },
];

/// Measures join time, idle traffic, memory use and failure detection time.
pub(super) fn membership_64(arguments: &Arguments) -> Vec<Row> {
    match measure(arguments.rounds.min(ROUNDS_MAX)) {
        Ok(rounds) => ROWS.iter().map(|kind| kind.row(&rounds)).collect(),
        Err(error) => {
            let why = error.to_string();
            ROWS.iter().map(|kind| Row::missing(kind.name, PEER, kind.unit, kind.bar, &why)).collect()
        }
    }
}

impl RowSpec {
    fn row(&self, rounds: &[(RoundResult, RoundResult)]) -> Row {
        let Self { name, unit, bar, figure } = *self;
        let is_traffic = unit == Unit::BytesPerSecondAndMember;
        if is_traffic && !is_isolated() {
            // On the host's loopback interface, unrelated traffic could exceed the members' own.
            return Row::missing(name, PEER, unit, bar, "cannot create a network namespace for each side");
        }
        let each: Vec<(f64, f64)> =
            rounds.iter().map(|(ours, theirs)| (figure(ours), figure(theirs))).collect();
        let row = Row::compared(name, PEER, unit, bar, &each);
        if is_traffic { row.with_note("all loopback traffic in each side's network namespace") } else { row }
    }
}

fn measure(rounds: usize) -> Result<Vec<(RoundResult, RoundResult)>, Failure> {
    program("serf").ok_or("serf is not installed")?;
    (0..rounds).map(|_| Ok((round(Side::Ours)?, round(Side::Serf)?))).collect()
}

fn round(side: Side) -> Result<RoundResult, Failure> {
    let mut group = side.start()?;
    let view = group.execute(&Order::Join)?;
    sleep(SETTLE);
    let rest = group.execute(&Order::Idle { duration_ms: IDLE_MS })?;
    let memory = group.execute(&Order::Memory)?;
    let kill = group.execute(&Order::LoseOne)?;
    let members = MEMBERS as f64;
    Ok(RoundResult {
        view_ms: view.seconds * 1e3,
        kill_ms: kill.seconds * 1e3,
        bytes_per_second: rest.bytes / rest.seconds / members,
        memory_kb: memory.bytes / members / 1e3,
    })
}
