//! Runs cargo as a subprocess of xtask.
//!
//! `cargo run` sets environment variables that describe the package it runs. Build scripts such as ring's
//! watch the same variables, and would rerun whenever cargo is started from here instead of from a shell.
//! These variables are therefore removed.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::Workspace;

/// The prefixes of the environment variables that `cargo run` sets for the program it starts.
const PACKAGE_VARIABLES: [&str; 6] =
    ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_CRATE_NAME", "CARGO_PRIMARY_PACKAGE", "OUT_DIR"];

/// The package that enables every feature that the workspace uses. Its manifest explains why.
pub(crate) const WORKSPACE_HACK: &str = "workspace-hack";

/// The arguments that build the `phalanx` executable exactly as the tests do.
pub(crate) const BUILD_PROGRAM: &str = "build --workspace --profile test --bin phalanx";

/// Returns the arguments that select `packages` with the features of the whole workspace.
pub(crate) fn select(packages: &[&str]) -> String {
    let flags: String = packages.iter().map(|name| format!("--package {name} ")).collect();
    format!("{flags}--package {WORKSPACE_HACK}")
}

/// Returns a command that runs the current toolchain's cargo in `directory`.
pub(crate) fn cargo(directory: &Path) -> Command {
    let mut command = Command::new(cargo_program());
    without_package_variables(&mut command).current_dir(directory);
    command
}

/// Returns the path of the current toolchain's cargo.
pub(crate) fn cargo_program() -> OsString {
    env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

/// Removes the environment variables that describe xtask's own package from `command`.
pub(crate) fn without_package_variables(command: &mut Command) -> &mut Command {
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(is_package_variable) {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command that must succeed.
pub(crate) fn run(command: &mut Command) -> Result<(), String> {
    let status = command.status().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("{command:?} failed: {status}")) }
}

/// Builds the `phalanx` executable as the tests do, and returns its path.
pub(crate) fn build_program(workspace: &Workspace) -> Result<PathBuf, String> {
    run(cargo(&workspace.root).args(BUILD_PROGRAM.split(' ')))?;
    Ok(workspace.target.join("debug/phalanx"))
}

/// Returns the output of `cargo tree` with space-separated `arguments`.
pub(crate) fn tree(workspace: &Workspace, arguments: &str, format: &str) -> Result<String, String> {
    let mut command = cargo(&workspace.root);
    command.args(["tree", "--color", "never", "--format", format]).args(arguments.split(' '));
    let output = test_kit::CommandOutput::of(&mut command)?.with_code(0);
    output.map(|output| output.out).map_err(|error| format!("cargo tree {arguments} failed: {error}"))
}

/// Replaces this process with `command`, which then owns the standard streams, signals and exit code. Returns
/// only on error.
#[cfg(unix)]
pub(crate) fn exec(command: &mut Command) -> Result<ExitCode, String> {
    use std::os::unix::process::CommandExt;
    let error = command.exec();
    Err(format!("cannot run {}: {error}", command.get_program().display()))
}

/// Runs `command` and returns its exit code. This platform cannot replace a process.
#[cfg(not(unix))]
pub(crate) fn exec(command: &mut Command) -> Result<ExitCode, String> {
    let status = command.status().map_err(|error| format!("cannot run cargo: {error}"))?;
    let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
    Ok(ExitCode::from(code))
}

fn is_package_variable(name: &str) -> bool {
    PACKAGE_VARIABLES.iter().any(|start| name.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn package_variables_are_removed() {
        assert!(is_package_variable("CARGO_PKG_NAME"));
        assert!(is_package_variable("CARGO_MANIFEST_DIR"));
    }

    #[test]
    fn user_variables_are_kept() {
        for name in ["CARGO", "CARGO_HOME", "CARGO_TARGET_DIR", "CARGO_INCREMENTAL", "RUSTFLAGS", "PATH"] {
            assert!(!is_package_variable(name), "{name}");
        }
    }
}
