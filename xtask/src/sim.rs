//! `cargo xtask sim`: builds the simulator in release mode, and replaces this process with it.
//!
//! The simulator has its own target directory, because it needs a build in which tokio's random choices are
//! seeded. Mutants use a third directory, so that no other build ever contains one.

use std::io::{IsTerminal, stderr};
use std::path::Path;
use std::process::{Command, ExitCode};

use crate::Workspace;
use crate::cargo::{cargo, exec};

/// The extra compiler flags that allow seeding tokio's random number generator.
const SEEDED: &str = "--cfg tokio_unstable";

/// The extra compiler flags for a seeded build that also contains the mutants.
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
    if arguments.iter().any(|argument| argument == "--mutants" || argument == "--mutant") {
        build_with_mutants(&mut command, &root);
        let named: Vec<&str> =
            arguments.windows(2).filter(|pair| pair[0] == "--mutant").map(|pair| &*pair[1]).collect();
        for (name, test) in IN_TESTS.iter().filter(|(name, _)| named.is_empty() || named.contains(name)) {
            find_by_test(&root, name, test)?;
        }
        if !named.is_empty() && named.iter().all(|name| IN_TESTS.iter().any(|(other, _)| other == name)) {
            return Ok(ExitCode::SUCCESS);
        }
    } else {
        build_with(&mut command, SEEDED, &root.join("target/seeded"));
    }
    exec(command.arg("--").args(arguments))
}

/// Configures a cargo command to build with the mutants.
fn build_with_mutants(command: &mut Command, root: &Path) {
    build_with(command, WITH_MUTANTS, &root.join("target/planted"));
}

/// Configures a cargo command to build with extra compiler flags, in a separate target directory.
fn build_with(command: &mut Command, added: &str, directory: &Path) {
    let flags = std::env::var("RUSTFLAGS").map_or(added.to_owned(), |flags| format!("{flags} {added}"));
    command.env("RUSTFLAGS", flags).arg("--target-dir").arg(directory);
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
