//! `cargo xtask instructions`: counts the instructions of the hot paths, and compares them with the recorded
//! counts.
//!
//! Valgrind's counts do not depend on the machine's load, so changes of a few percent are visible. Each
//! measured operation (*subject*) runs N times and then 2N times. Subtracting the two counts excludes the
//! program's setup.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use crate::Workspace;
use crate::cargo::cargo;

/// The benchmarks to count, each as its package, name and number of repetitions.
const BENCHES: [(&str, &str, u64); 2] =
    [("phalanx-jobs", "cores", 2_000), ("phalanx-placement", "placement", 10)];

/// The file that records the counts, so that its history shows how they changed.
const TABLE: &str = "docs/reference/benchmarks/instructions.md";

/// Counts all subjects and prints the table. With `--write`, also updates the recorded table.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let writes = match arguments {
        [] => false,
        [option] if option == "--write" => true,
        _ => return Err("usage: cargo xtask instructions [--write]".to_owned()),
    };
    let root = Workspace::load()?.root;
    let before = read(&fs::read_to_string(root.join(TABLE)).unwrap_or_default());
    let mut table = "| hot path | instructions | before | change |\n|---|--:|--:|--:|\n".to_owned();
    let mut record = "| hot path | instructions |\n|---|--:|\n".to_owned();

    for (package, bench, times) in BENCHES {
        let subjects = output(Bench { root: &root, package, bench, runner: None }.command(&["--subjects"]))?;
        for subject in subjects.lines() {
            let counting = Bench { root: &root, package, bench, runner: Some(runner()?) };
            let count = |times: u64| counted(counting.command(&["--repeat", subject, &times.to_string()]));
            let each = (count(2 * times)?.saturating_sub(count(times)?)) / times;
            let name = format!("{package}/{subject}");
            let (old, change) = match before.get(&name) {
                Some(old) => {
                    (old.to_string(), format!("{:+.1} %", (each as f64 / *old as f64 - 1.0) * 100.0))
                }
                None => ("–".to_owned(), "new".to_owned()),
            };
            // Writing to a string never fails.
            let _ = writeln!(table, "| `{name}` | {each} | {old} | {change} |");
            let _ = writeln!(record, "| `{name}` | {each} |");
        }
    }
    print!("{table}");
    if writes {
        fs::write(root.join(TABLE), record).map_err(|error| format!("cannot write {TABLE}: {error}"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// A benchmark target that is run through cargo.
struct Bench<'a> {
    root: &'a Path,
    package: &'a str,
    bench: &'a str,
    /// Cargo's target runner, as the name of its environment variable and the command.
    runner: Option<(String, String)>,
}

impl Bench<'_> {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = cargo(self.root);
        command
            .args(["bench", "--quiet", "--package", self.package, "--bench", self.bench, "--"])
            .args(arguments);
        command.envs(self.runner.clone());
        command
    }
}

/// Returns the environment variable and value that make cargo run host programs under valgrind.
fn runner() -> Result<(String, String), String> {
    let version = output({
        let mut rustc = Command::new("rustc");
        rustc.arg("-vV");
        rustc
    })?;
    let host = version
        .lines()
        .find_map(|line| line.strip_prefix("host: "))
        .ok_or("cannot find the host triple in the output of `rustc -vV`")?;
    let name = format!("CARGO_TARGET_{}_RUNNER", host.to_uppercase().replace('-', "_"));
    Ok((name, "valgrind --tool=callgrind --callgrind-out-file=/dev/null".to_owned()))
}

fn output(mut command: Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs `command`, and returns the instruction count that valgrind reports.
fn counted(mut command: Command) -> Result<u64, String> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let count = stderr
        .lines()
        .find_map(|line| line.split_once("Collected : "))
        .map(|(_, count)| count.trim().parse());
    count
        .and_then(Result::ok)
        .ok_or_else(|| format!("valgrind reported no instruction count; is it installed? {}", stderr.trim()))
}

/// Parses a recorded table into the instruction count of each subject.
fn read(table: &str) -> BTreeMap<String, u64> {
    let row = |line: &str| {
        let mut cells = line.split('|').skip(1).map(str::trim);
        let name = cells.next()?.strip_prefix('`')?.strip_suffix('`')?;
        Some((name.to_owned(), cells.next()?.parse().ok()?))
    };
    table.lines().filter_map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_table_is_parsed() {
        let table = "| hot path | instructions |\n|---|--:|\n| `a/b` | 12 |\n";
        assert_eq!(read(table), BTreeMap::from([("a/b".to_owned(), 12)]));
    }
}
