//! `cargo xtask semver REVISION`: compares every published crate with a release, using cargo-semver-checks.
//!
//! On its own, that tool builds each crate of both versions in a separate project. This task builds the
//! rustdoc JSON of each workspace once, and passes the files to the tool.
//!
//! The tool does not follow re-exports from other crates. So it cannot compare the items that `phalanx`
//! defined in the release and now re-exports from `phalanx-node` or `phalanx-broker`, and calls them missing.
//! This task accepts those findings. The `api` step of `cargo xtask test` checks that each item still exists
//! with all its members, but nothing compares their signatures with that release.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

use crate::Workspace;
use crate::cargo::{cargo, run as run_command};

/// The flags that cargo-semver-checks itself passes to rustdoc.
const RUSTDOC_FLAGS: &str = "-Zunstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow";

/// The crate that re-exports items which it used to define.
const FACADE: &str = "phalanx";

/// The lints that report an item which has moved to another crate.
const MOVED: [&str; 4] = ["struct_missing", "enum_missing", "trait_missing", "function_missing"];

/// Runs the task. Checks all crates before it reports a failure.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let [revision] = arguments else { return Err("semver takes the commit of a release".to_owned()) };
    let workspace = Workspace::load()?;
    let target = workspace.target.join("semver");
    let baseline = document(&crate::compat::files(&workspace, revision)?, &target, "baseline")?;
    let current = document(&workspace.root, &target, "current")?;
    let mut broken = Vec::new();
    for package in workspace.libraries() {
        let file = format!("{}.json", package.name.replace('-', "_"));
        if !baseline.join(&file).exists() {
            println!("{} is not part of {revision}", package.name);
            continue;
        }
        let mut check = cargo(&workspace.root);
        check
            .args(["semver-checks", "--release-type", "minor", "--baseline-rustdoc"])
            .arg(baseline.join(&file));
        check.arg("--current-rustdoc").arg(current.join(&file));
        let output = check.stderr(Stdio::inherit()).output();
        let output = output.map_err(|error| format!("cannot run cargo semver-checks: {error}"))?;
        let report = String::from_utf8_lossy(&output.stdout);
        print!("{report}");
        if output.status.success() {
            continue;
        }
        if package.name == FACADE && reports_only_moved_items(&report) {
            println!(
                "{FACADE}: the items above were not compared; the `api` step checks that they are re-exported"
            );
        } else {
            broken.push(package.name.as_str());
        }
    }
    match broken.is_empty() {
        true => Ok(ExitCode::SUCCESS),
        false => Err(format!("programs written for {revision} may break with {}", broken.join(", "))),
    }
}

/// Returns whether a report of cargo-semver-checks lists failed lints, and all of them are in [`MOVED`].
fn reports_only_moved_items(report: &str) -> bool {
    let failures = report.lines().filter_map(|line| line.strip_prefix("--- failure ")?.split(':').next());
    let lints: Vec<&str> = failures.collect();
    !lints.is_empty() && lints.iter().all(|lint| MOVED.contains(lint))
}

/// Writes the rustdoc JSON of the crates in `source` to the directory `name` in `target`, and returns its path.
fn document(source: &Path, target: &Path, name: &str) -> Result<PathBuf, String> {
    let mut command = cargo(source);
    command
        .args("doc --quiet --workspace --lib --no-deps --all-features --target-dir".split(' '))
        .arg(target);
    // JSON output is unstable. Build scripts watch this variable, so the build has its own target directory.
    run_command(command.env("RUSTC_BOOTSTRAP", "1").env("RUSTDOCFLAGS", RUSTDOC_FLAGS))?;
    let directory = target.join(name);
    let _ = fs::remove_dir_all(&directory);
    fs::rename(target.join("doc"), &directory)
        .map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    Ok(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_items_count_as_moved() {
        let moved = "--- failure struct_missing: pub struct removed or renamed ---\n";
        let broken = "--- failure inherent_method_missing: pub method removed or renamed ---\n";
        assert!(reports_only_moved_items(moved));
        assert!(!reports_only_moved_items(&format!("{moved}{broken}")));
        assert!(!reports_only_moved_items(""), "the tool itself has failed");
    }
}
