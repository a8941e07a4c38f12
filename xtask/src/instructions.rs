//! `cargo xtask instructions`: how many instructions the hot paths take, beside what they took before.
//!
//! valgrind counts them, the same whatever else the machine does, so that a change of some hundredths is seen. Each subject runs so many times
//! and twice as often; the difference is its own, without what the program does before.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use crate::Workspace;
use crate::cargo::cargo;

/// The benches with such subjects, by package, and how often theirs are repeated.
const BENCHES: [(&str, &str, u64); 2] =
    [("phalanx-jobs", "cores", 2_000), ("phalanx-placement", "placement", 10)];

/// Where the table is kept, so that its history shows the change.
const TABLE: &str = "docs/reference/benchmarks/instructions.md";

/// Counts all subjects, prints the table, and writes it where `--write` is said.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let writes = match arguments {
        [] => false,
        [word] if word == "--write" => true,
        _ => return Err("cargo xtask instructions takes --write or nothing".to_owned()),
    };
    let root = Workspace::load()?.root;
    let before = read(&fs::read_to_string(root.join(TABLE)).unwrap_or_default());
    let mut table = "| hot path | instructions | before | change |\n|---|--:|--:|--:|\n".to_owned();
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
        }
    }
    print!("{table}");
    if writes {
        fs::write(root.join(TABLE), table).map_err(|error| format!("{TABLE}: {error}"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// One bench, run by cargo.
struct Bench<'a> {
    root: &'a Path,
    package: &'a str,
    bench: &'a str,
    /// What cargo runs programs with: the name of the variable, and the command.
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

/// Lets cargo run programs of this machine under valgrind.
fn runner() -> Result<(String, String), String> {
    let version = output({
        let mut rustc = Command::new("rustc");
        rustc.arg("-vV");
        rustc
    })?;
    let host =
        version.lines().find_map(|line| line.strip_prefix("host: ")).ok_or("rustc does not name its host")?;
    let name = format!("CARGO_TARGET_{}_RUNNER", host.to_uppercase().replace('-', "_"));
    Ok((name, "valgrind --tool=callgrind --callgrind-out-file=/dev/null".to_owned()))
}

fn output(mut command: Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{command:?} does not start: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// What valgrind has counted in a run.
fn counted(mut command: Command) -> Result<u64, String> {
    let output = command.output().map_err(|error| format!("{command:?} does not start: {error}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    let count =
        said.lines().find_map(|line| line.split_once("Collected : ")).map(|(_, count)| count.trim().parse());
    count
        .and_then(Result::ok)
        .ok_or_else(|| format!("valgrind has counted nothing; is it installed? {}", said.trim()))
}

/// The instructions of each subject in a table that was written before.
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
    fn a_table_is_read_again() {
        let table =
            "| hot path | instructions | before | change |\n|---|--:|--:|--:|\n| `a/b` | 12 | – | new |\n";
        assert_eq!(read(table), BTreeMap::from([("a/b".to_owned(), 12)]));
    }
}
