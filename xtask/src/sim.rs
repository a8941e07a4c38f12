//! `cargo xtask sim`: builds the simulator in release mode, and replaces this process with it.
//!
//! The build contains the mutants, which are inactive unless one is selected. It has its own target directory,
//! so that no other build ever contains one.

use std::io::{IsTerminal, stderr};
use std::path::Path;
use std::process::{Command, ExitCode};

use crate::Workspace;
use crate::cargo::{cargo, exec};

/// The compiler flags for a build with mutants. They replace those of `.cargo/config.toml`.
const WITH_MUTANTS: &str = "--cfg tokio_unstable --cfg phalanx_planted";

/// The mutants (injected bugs) in code that the simulator does not run. Each is paired with the test that
/// must detect it. These tests simulate MQTT clients on several nodes.
const IN_TESTS: [(&str, &str); 1] =
    [("no-marks", "migration::client_that_moves_between_nodes_gets_every_message")];

/// Builds and runs the simulator with `arguments`. On Unix this replaces the process, and returns only on
/// error.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let root = Workspace::load()?.root;
    eprintln!("sim: building in release mode; the first build takes a few minutes");
    let here =
        std::env::current_dir().map_err(|error| format!("cannot get the current directory: {error}"))?;
    let mut command = cargo(&here);
    command
        .args(["run", "--release", "--package", "cluster-sim", "--manifest-path"])
        .arg(root.join("Cargo.toml"));
    if !stderr().is_terminal() {
        command.arg("--quiet");
    }
    build_with_mutants(&mut command, &root);
    if arguments.iter().any(|argument| argument == "--mutants" || argument == "--mutant") {
        let named: Vec<&str> =
            arguments.windows(2).filter(|pair| pair[0] == "--mutant").map(|pair| &*pair[1]).collect();
        for (name, test) in IN_TESTS.iter().filter(|(name, _)| named.is_empty() || named.contains(name)) {
            find_by_test(&root, name, test)?;
        }
        if !named.is_empty() && named.iter().all(|name| IN_TESTS.iter().any(|(other, _)| other == name)) {
            return Ok(ExitCode::SUCCESS);
        }
    }
    exec(command.arg("--").args(arguments))
}

/// Configures a cargo command to build with the mutants.
fn build_with_mutants(command: &mut Command, root: &Path) {
    let flags = format!("{} {WITH_MUTANTS}", std::env::var("RUSTFLAGS").unwrap_or_default());
    command.env("RUSTFLAGS", flags).arg("--target-dir").arg(root.join("target/planted"));
}

/// Checks that `test` passes without the mutant `name`, and fails with it.
fn find_by_test(root: &Path, name: &str, test: &str) -> Result<(), String> {
    for mutant in ["", name] {
        let mut command = cargo(root);
        command.args(["test", "--quiet", "--package", "phalanx-mqtt", "--test", "clients"]);
        build_with_mutants(&mut command, root);
        command.args(["--", "--exact", test]).env("PHALANX_PLANTED", mutant);
        let output = command.output().map_err(|error| format!("cannot run cargo: {error}"))?;
        if output.status.success() != mutant.is_empty() {
            let stdout = String::from_utf8_lossy(&output.stdout);
            return Err(format!(
                "the test {test} had an unexpected result with the mutant {mutant:?}:\n{stdout}"
            ));
        }
    }
    eprintln!("{name:28} found by the test {test}");
    Ok(())
}
