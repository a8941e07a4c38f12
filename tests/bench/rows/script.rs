//! Rows that a Python script measures, because their baselines are Python libraries.

use std::path::Path;
use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::Failure;
use crate::arguments::Arguments;
use crate::install::{built, pip_install};
use crate::report::{Bar, Row, Unit};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/peers");

pub(super) const DASK: &str = "dask[distributed]==2026.11.0";

/// The name, baseline, unit and target of a row.
pub(super) type Target = (&'static str, &'static str, Unit, Bar);

/// One round of one row.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Round {
    row: String,
    ours: f64,
    peer: Option<f64>,
    /// Whether the row has no other rounds, because it does not depend on the machine's speed.
    is_only: bool,
    /// The reason why the rows whose names start with `row` have no figures.
    error: Option<String>,
}

/// Installs `packages`, runs the script `peers/SCRIPT`, and returns `rows` with its figures.
pub(super) fn rows(arguments: &Arguments, script: &str, packages: &[&str], rows: &[Target]) -> Vec<Row> {
    tabulate(arguments, measure(arguments, script, packages), rows)
}

/// Returns `rows` with the figures of `rounds`.
pub(super) fn tabulate(
    arguments: &Arguments,
    rounds: Result<Vec<Round>, Failure>,
    rows: &[Target],
) -> Vec<Row> {
    let (rounds, error) = match rounds {
        Ok(rounds) => (rounds, "the script failed; see its output".to_owned()),
        Err(error) => (Vec::new(), error.to_string()),
    };
    let row = |(name, peer, unit, bar): Target| {
        if let Some(error) =
            rounds.iter().find_map(|it| it.error.as_ref().filter(|_| name.starts_with(&it.row)))
        {
            return Row::missing(name, peer, unit, bar, error);
        }
        let rounds = rounds.iter().filter(|round| round.row == name);
        let expected = if rounds.clone().any(|round| round.is_only) { 1 } else { arguments.rounds };
        let (ours, pairs): (Vec<_>, Vec<_>) =
            rounds.map(|round| (round.ours, (round.ours, round.peer.unwrap_or_default()))).unzip();
        match peer {
            _ if ours.len() < expected => Row::missing(name, peer, unit, bar, &error),
            "" => Row::absolute(name, unit, bar, &ours),
            _ => Row::compared(name, peer, unit, bar, &pairs),
        }
    };
    rows.iter().copied().map(row).collect()
}

fn measure(arguments: &Arguments, script: &str, packages: &[&str]) -> Result<Vec<Round>, Failure> {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"]);
    command.arg(pip_install(packages)?);
    run(command, script, arguments)
}

/// Runs the script `peers/SCRIPT` with the Python interpreter that `command` starts.
pub(super) fn run(mut command: Command, script: &str, arguments: &Arguments) -> Result<Vec<Round>, Failure> {
    let program = arguments.program.clone().map_or_else(|| built("phalanx"), Ok)?;
    command.arg("-B").arg(Path::new(SCRIPTS).join(script));
    command.arg(program).arg(arguments.rounds.to_string());
    let output = command.args(&arguments.rows).stderr(Stdio::inherit()).output()?;
    Ok(serde_json::Deserializer::from_slice(&output.stdout).into_iter().collect::<Result<_, _>>()?)
}
