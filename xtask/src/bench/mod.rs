//! `cargo xtask bench`: builds the benchmark with full optimization, and replaces this process with it.

use std::process::{Command, ExitCode};

use crate::Workspace;
use crate::cargo::{self, cargo, exec, without_package_variables};

/// The benchmark's help text, which is printed without the long build.
const USAGE: &str = include_str!("../../../tests/bench/usage.txt");

/// The groups of rows that run the `phalanx` program. The default rows include some of them.
const CLI_GROUPS: [&str; 5] = ["batch", "files", "python", "exec", "cp"];

/// Builds and runs the benchmark with `arguments`. On Unix this replaces the process, and returns only on
/// error.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    if has(arguments, "--help") || has(arguments, "-h") {
        print!("{USAGE}");
        return Ok(ExitCode::SUCCESS);
    }
    let Workspace { root, target, .. } = Workspace::load()?;
    if measures_only_given_program(arguments) {
        // These flags share the libraries of the tests.
        cargo::run(cargo(&root).args("build --workspace --profile test --bin bench".split(' ')))?;
        return exec(
            without_package_variables(&mut Command::new(target.join("debug/bench"))).args(arguments),
        );
    }
    eprintln!("bench: building with full optimization; the first build can take 45 minutes");
    let mut build = cargo(&root);
    build.args(["build", "--profile", "bench", "--quiet", "--bin", "bench"]);
    // Selecting all three packages gives their dependencies one set of features, so that each is built once.
    build.args(["--package", "bench", "--package", "phalanx-cli", "--package", "cluster-demo"]);
    for program in programs(arguments) {
        build.args(["--bin", program]);
    }
    cargo::run(&mut build)?;
    exec(without_package_variables(&mut Command::new(target.join("release/bench"))).args(arguments))
}

fn has(arguments: &[String], flag: &str) -> bool {
    arguments.iter().any(|argument| argument == flag)
}

fn rows(arguments: &[String]) -> Vec<&String> {
    arguments.windows(2).filter(|pair| pair[0] == "--row").map(|pair| &pair[1]).collect()
}

/// Returns whether all rows measure the executable of `--program`, so that the benchmark needs no optimization.
fn measures_only_given_program(arguments: &[String]) -> bool {
    let is_cli = |row: &String| CLI_GROUPS.iter().any(|group| row.starts_with(group));
    has(arguments, "--program")
        && has(arguments, "--row")
        && !has(arguments, "--all")
        && rows(arguments).into_iter().all(is_cli)
}

/// Returns the programs that the selected rows run. Each one takes minutes to link.
fn programs(arguments: &[String]) -> Vec<&'static str> {
    let (rows, all) = (rows(arguments), has(arguments, "--all"));
    let wants =
        |group: &str| all || rows.iter().any(|row| row.starts_with(group) || group.starts_with(row.as_str()));
    let cli = (rows.is_empty() || CLI_GROUPS.into_iter().any(wants)).then_some("phalanx");
    let cli = cli.filter(|_| !has(arguments, "--program"));
    cli.into_iter().chain(wants("no_udp").then_some("cluster-demo")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_built_only_for_their_rows() {
        let programs = |line: &str| programs(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(programs("--rounds 3"), ["phalanx"]);
        assert_eq!(programs("--all"), ["phalanx", "cluster-demo"]);
        assert_eq!(programs("--row bulk --row no_udp/tls"), ["cluster-demo"]);
        assert_eq!(programs("--row no --row batch_first"), ["phalanx", "cluster-demo"]);
        assert!(programs("--rounds 3 --row calls_64").is_empty());
        assert!(programs("--program p").is_empty());
    }

    #[test]
    fn rows_that_run_inside_the_benchmark_are_always_optimized() {
        let lines =
            ["--program p --row files_far", "--row files", "--program p", "--program p --row cp --row bulk"];
        let words = lines.map(|line| line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(words.map(|it| measures_only_given_program(&it)), [true, false, false, false]);
    }
}
