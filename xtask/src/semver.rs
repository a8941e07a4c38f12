//! `cargo xtask semver REVISION`: compares every published crate with a release, using cargo-semver-checks.
//!
//! On its own, that tool builds each crate of both versions in a separate project. This task builds the
//! rustdoc JSON of each workspace once, and passes the files to the tool.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

use crate::Workspace;
use crate::cargo::{cargo, run as run_command};

/// The flags that cargo-semver-checks itself passes to rustdoc.
const RUSTDOC_FLAGS: &str = "-Zunstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow";

/// The structs that a release defined in one crate, which now re-exports them from another. The tool does not follow such
/// re-exports. The `api` step of `cargo xtask lint` checks that their members still exist, but not their signatures.
const MOVED: [&str; 5] = [
    "phalanx_operator::CacheForecast",
    "phalanx_operator::CommandBatch",
    "phalanx_operator::CommandBatchBuilder",
    "phalanx_operator::CommandResult",
    "phalanx_operator::DryRun",
];

/// The crates that only re-export the crate whose name has the suffix `_core`.
const FACADES: [&str; 2] = ["phalanx", "phalanx_node"];

/// Runs the task. Checks all crates before it reports a failure.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let [revision] = arguments else { return Err("semver takes the commit of a release".to_owned()) };
    let workspace = Workspace::load()?;
    let target = workspace.target.join("semver");
    let baseline = document(&crate::compat::files(&workspace, revision)?, &target, "baseline")?;
    let current = document(&workspace.root, &target, "current")?;
    for facade in FACADES {
        let substituted = substitute_core(&current, facade);
        substituted.map_err(|error| format!("cannot read the API of {facade}_core: {error}"))?;
    }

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
        if !output.status.success() && !reports_only_moved_structs(&report) {
            broken.push(package.name.as_str());
        }
    }
    match broken.is_empty() {
        true => Ok(ExitCode::SUCCESS),
        false => Err(format!("programs written for {revision} may break with {}", broken.join(", "))),
    }
}

/// Replaces a facade's rustdoc JSON with that of its core, which defines the items that the facade re-exports. The `api` step
/// of `cargo xtask lint` checks that the facade has every released path.
fn substitute_core(directory: &Path, facade: &str) -> std::io::Result<()> {
    let core = fs::read_to_string(directory.join(format!("{facade}_core.json")))?;
    let renamed = core.replace(&format!("\"{facade}_core\""), &format!("\"{facade}\""));
    fs::write(directory.join(format!("{facade}.json")), renamed)
}

fn reports_only_moved_structs(report: &str) -> bool {
    let lints = report.lines().filter_map(|line| line.strip_prefix("--- failure ")?.split(':').next());
    let missing = Vec::from_iter(
        report.lines().filter_map(|line| line.trim().strip_prefix("struct ")?.split(',').next()),
    );
    lints.eq(["struct_missing"]) && !missing.is_empty() && missing.iter().all(|name| MOVED.contains(name))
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
    fn only_the_moved_structs_may_be_missing() {
        let moved = "--- failure struct_missing: removed ---\n  struct phalanx_operator::DryRun, previously in file a.rs:1\n";
        assert!(reports_only_moved_structs(moved));
        assert!(!reports_only_moved_structs(&moved.replace("DryRun", "Client")));
        assert!(!reports_only_moved_structs(&format!("{moved}--- failure enum_missing: removed ---\n")));
        assert!(!reports_only_moved_structs(""));
    }
}
