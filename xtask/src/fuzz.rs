//! `cargo xtask fuzz`: builds the fuzz targets, and runs each for a fixed time.

use std::collections::VecDeque;
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread;

use crate::Workspace;
use crate::cargo::cargo;

/// The default running time of each target, in seconds.
const SECONDS: u32 = 10;

/// The libFuzzer limits. An input that needs more time or memory counts as a failure.
const LIMITS: [&str; 2] = ["-timeout=10", "-rss_limit_mb=1024"];

/// The prefix of the line in libFuzzer's final statistics that gives the number of inputs.
const INPUTS: &str = "stat::number_of_executed_units:";

/// The number of trailing output lines to show for a failed target.
const LINES_SHOWN: usize = 40;

/// The command-line options of `cargo xtask fuzz`.
#[derive(Debug, PartialEq, Eq)]
struct Options {
    seconds: u32,
    /// The targets to run. Empty means all.
    targets: Vec<String>,
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self, String> {
        let mut options = Self { seconds: SECONDS, targets: Vec::new() };
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            match argument.as_str() {
                "--seconds" => {
                    let seconds =
                        rest.next().and_then(|number| number.parse().ok()).filter(|seconds| *seconds > 0);
                    options.seconds = seconds.ok_or("--seconds needs a positive integer")?;
                }
                option if option.starts_with('-') => {
                    return Err(format!(
                        "unknown option {option:?}; usage: cargo xtask fuzz [--seconds N] [TARGET]…"
                    ));
                }
                target => options.targets.push(target.to_owned()),
            }
        }
        Ok(options)
    }

    /// Returns the requested targets. Fails if one of them is not in `all`.
    fn select(&self, all: Vec<String>) -> Result<Vec<String>, String> {
        match self.targets.iter().find(|target| !all.contains(target)) {
            Some(unknown) => Err(format!("unknown target {unknown:?}; the targets are {}", all.join(", "))),
            None if self.targets.is_empty() => Ok(all),
            None => Ok(self.targets.clone()),
        }
    }
}

/// Runs the targets in parallel, one per core. Fails if any of them finds a failing input.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let options = Options::parse(arguments)?;
    let directory = Workspace::load()?.root.join("fuzz");
    let targets = options.select(targets(&directory)?)?;
    eprintln!("fuzz: building (targets: {}); the first build takes a few minutes", targets.len());
    let mut build = cargo(&directory);
    build.args(["build", "--profile=fuzz", "--quiet", "--locked"]);
    build.args(targets.iter().flat_map(|target| ["--bin", target]));
    let built = build.status().map_err(|error| format!("cannot run cargo: {error}"))?;
    if !built.success() {
        return Err("cannot build the fuzz targets".to_owned());
    }
    let waiting = Mutex::new(VecDeque::from(targets));
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
    let failed = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(target) = next() {
                    if let Err(output) = run_target(&directory, &target, options.seconds) {
                        eprintln!("{target}: FAILED:\n{output}");
                        failed.lock().unwrap_or_else(PoisonError::into_inner).push(target);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap_or_else(PoisonError::into_inner);
    if failed.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    Err(format!("fuzzing failed for {}; see fuzz/README.md for how to reproduce it", failed.join(", ")))
}

/// Returns the sorted names of the targets, taken from their file names.
fn targets(directory: &Path) -> Result<Vec<String>, String> {
    let directory = directory.join("fuzz_targets");
    let files = std::fs::read_dir(&directory)
        .map_err(|error| format!("cannot read {}: {error}", directory.display()))?;
    let names = files.flatten().filter_map(|file| file.path().file_stem()?.to_str().map(str::to_owned));
    let mut names: Vec<String> = names.collect();
    names.sort();
    Ok(names)
}

/// Fuzzes `target` for `seconds`. On failure, returns the last lines of its output.
fn run_target(directory: &Path, target: &str, seconds: u32) -> Result<(), String> {
    let corpus = format!("corpus/{target}");
    for path in [&*corpus, "artifacts"] {
        std::fs::create_dir_all(directory.join(path))
            .map_err(|error| format!("cannot create {path}: {error}"))?;
    }
    let mut command = cargo(directory);
    command.args(["run", "--profile=fuzz", "--quiet", "--locked", "--bin", target, "--", &corpus]);
    command.args([
        "-artifact_prefix=artifacts/",
        "-print_final_stats=1",
        &format!("-max_total_time={seconds}"),
    ]);
    let output = command.args(LIMITS).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("cannot run cargo: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        let lines: Vec<&str> = stderr.lines().collect();
        return Err(lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n"));
    }
    let inputs = stderr.lines().find_map(|line| line.strip_prefix(INPUTS)).map_or("?", str::trim);
    println!("{target:12} {inputs:>12} inputs in {seconds} s, no failures");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Options, String> {
        Options::parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn options_are_parsed_or_rejected() {
        assert_eq!(parsed(""), Ok(Options { seconds: SECONDS, targets: Vec::new() }));
        let both = ["frame", "gossip"].map(str::to_owned).to_vec();
        assert_eq!(parsed("frame --seconds 600 gossip"), Ok(Options { seconds: 600, targets: both }));
        for wrong in ["--seconds", "--seconds 0", "--seconds soon", "--minutes 1"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_existing_targets_are_selected() {
        let all = || ["frame", "gossip"].map(str::to_owned).to_vec();
        assert_eq!(parsed("").and_then(|options| options.select(all())), Ok(all()));
        assert_eq!(parsed("gossip").and_then(|options| options.select(all())), Ok(vec!["gossip".to_owned()]));
        assert!(
            parsed("gosip")
                .and_then(|options| options.select(all()))
                .is_err_and(|error| error.contains("frame, gossip"))
        );
    }

    /// Every fuzz target must be listed in `Cargo.toml` and in the README. A target that is missing from
    /// `Cargo.toml` would never be built.
    #[test]
    fn each_target_is_in_the_manifest_and_the_readme() {
        let root = Workspace::load().expect("the tests run inside the workspace").root.join("fuzz");
        let read = |name| std::fs::read_to_string(root.join(name)).expect("the file exists");
        let (manifest, page) = (read("Cargo.toml"), read("README.md"));
        for target in targets(&root).expect("the targets can be listed") {
            assert!(
                manifest.contains(&format!("name = \"{target}\"")),
                "{target} is missing from Cargo.toml"
            );
            assert!(page.contains(&format!("| `{target}` |")), "{target} is missing from README.md");
        }
    }
}
