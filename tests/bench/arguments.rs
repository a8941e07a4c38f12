//! Command-line arguments of the benchmark.

use std::fs;
use std::path::{Path, PathBuf};

use crate::report::{Report, markdown, plot};
use crate::{Failure, selection};

/// The help text.
pub(crate) const USAGE: &str = include_str!("usage.txt");

/// The default number of rounds. The median of three tolerates one disturbed round, and a row whose result
/// is close gets more.
const ROUNDS: usize = 3;

/// The mode that the command line selects.
#[derive(Debug)]
pub(crate) enum Task {
    /// Print the help text.
    Help,
    /// Run as a client or server, with the role's name and arguments.
    Role(Vec<String>),
    /// Run the benchmarks.
    Measure(Arguments),
}

/// The options of a benchmark run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Arguments {
    /// Name prefixes of the rows to measure. If empty, all rows are measured.
    pub(crate) rows: Vec<String>,
    /// The number of rounds per row.
    pub(crate) rounds: usize,
    /// The number of workers of a large cluster, which is a multiple of 100.
    pub(crate) workers: usize,
    /// Whether to exit with an error if a row misses its target.
    pub(crate) check: bool,
    /// The `phalanx` executable, unless it is built beside the benchmark.
    pub(crate) program: Option<PathBuf>,
    /// The executable of version 0.1.13.
    pub(crate) released: Option<PathBuf>,
    json: Option<PathBuf>,
    docs: Option<PathBuf>,
}

impl Arguments {
    /// Returns a copy of the options with a different selection and number of rounds.
    pub(crate) fn with(&self, rows: &[String], rounds: usize) -> Self {
        Self { rows: rows.to_vec(), rounds, ..self.clone() }
    }

    /// Parses the command line.
    pub(crate) fn parse(args: impl IntoIterator<Item = String>) -> Result<Task, Failure> {
        let args: Vec<String> = args.into_iter().collect();
        if let Some((first, rest)) = args.split_first()
            && first == "--role"
        {
            return Ok(Task::Role(rest.to_vec()));
        }
        let mut arguments = Self { rounds: ROUNDS, workers: 10_000, ..Self::default() };
        let (mut args, mut all) = (args.into_iter(), false);
        while let Some(arg) = args.next() {
            let mut value = || args.next().ok_or_else(|| format!("{arg} needs a value"));
            match arg.as_str() {
                "--all" => all = true,
                "--row" => arguments.rows.push(value()?),
                "--rounds" => arguments.rounds = value()?.parse::<usize>()?.max(1),
                "--workers" => arguments.workers = value()?.parse::<usize>()?.max(1).next_multiple_of(100),
                "--json" => arguments.json = Some(value()?.into()),
                "--docs" => arguments.docs = Some(value()?.into()),
                "--program" => arguments.program = Some(executable(&value()?)?),
                "--released" => arguments.released = Some(executable(&value()?)?),
                "--check" => arguments.check = true,
                "--help" | "-h" => return Ok(Task::Help),
                unknown => return Err(format!("unknown argument {unknown:?}\n{USAGE}").into()),
            }
        }
        arguments.rows = selection::prefixes(arguments.rows, all);
        Ok(Task::Measure(arguments))
    }

    /// Returns whether the row called `name` is selected.
    pub(crate) fn wants(&self, name: &str) -> bool {
        self.rows.is_empty() || self.rows.iter().any(|row| name.starts_with(row.as_str()))
    }

    /// Writes the results so far to the `--json` and `--docs` destinations, if given.
    pub(crate) fn write(&self, report: &Report) -> Result<(), Failure> {
        if let Some(path) = &self.json {
            write(path, &serde_json::to_string_pretty(report)?)?;
        }
        if let Some(directory) = &self.docs {
            fs::create_dir_all(directory)?;
            write(&directory.join("results.md"), &markdown(&report.rows))?;
            write(&directory.join("results.svg"), &plot(&report.rows))?;
        }
        Ok(())
    }
}

fn executable(path: &str) -> Result<PathBuf, Failure> {
    fs::canonicalize(path).map_err(|error| format!("{path}: {error}").into())
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()).into())
}
