//! `cargo xtask package`: checks that the published crates build as users get them.

use std::fs;
use std::process::ExitCode;

use crate::Workspace;
use crate::cargo::{cargo, run as run_command};

/// Packages and verifies every published crate. Then checks the last commit with the newest dependencies, because users of
/// a library do not get its lock file.
pub(crate) fn run() -> Result<ExitCode, String> {
    let workspace = Workspace::load()?;
    let mut package = cargo(&workspace.root);
    package.args(["package", "--workspace", "--allow-dirty"]);
    for private in workspace.packages.iter().filter(|package| !workspace.is_in_crates(package)) {
        package.args(["--exclude", &private.name]);
    }
    run_command(&mut package)?;

    let copy = crate::compat::files(&workspace, "HEAD")?;
    let lock_file = copy.join("Cargo.lock");
    let locked =
        fs::read(&lock_file).map_err(|error| format!("cannot read {}: {error}", lock_file.display()))?;
    let _ = fs::remove_file(&lock_file);

    let mut check = cargo(&copy);
    check
        .args(["check", "--package", "phalanx-cli", "--all-features", "--target-dir"])
        .arg(&workspace.target);
    let checked = run_command(&mut check);

    // Other tasks share this copy of the commit.
    fs::write(&lock_file, locked)
        .map_err(|error| format!("cannot restore {}: {error}", lock_file.display()))?;
    checked.map(|()| ExitCode::SUCCESS)
}
