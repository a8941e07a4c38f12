//! `cargo xtask semver REVISION`: compares every published crate with a release, using cargo-semver-checks.
//!
//! On its own, that tool builds each crate of both versions in a separate project. This task builds the
//! rustdoc JSON of each workspace once, and passes the files to the tool.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::Workspace;
use crate::cargo::{cargo, run as run_command};

/// The flags that cargo-semver-checks itself passes to rustdoc.
const RUSTDOC_FLAGS: &str = "-Zunstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow";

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
        let status = check.status().map_err(|error| format!("cannot run cargo semver-checks: {error}"))?;
        if !status.success() {
            broken.push(package.name.as_str());
        }
    }
    match broken.is_empty() {
        true => Ok(ExitCode::SUCCESS),
        false => Err(format!("programs written for {revision} may break with {}", broken.join(", "))),
    }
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
