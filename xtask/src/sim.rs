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

/// A mutant (injected bug) that the tests of one crate must detect, instead of the simulator.
struct TestedMutant {
    name: &'static str,
    /// Cargo's arguments that select the test executable.
    target: &'static str,
    /// The full names of the tests, of which at least one must fail.
    tests: &'static [&'static str],
}

const MQTT_CLIENTS: &str = "--package phalanx-mqtt --test clients";
const CONSENSUS: &str = "--package phalanx-consensus --lib";

/// The mutants in code that the simulator does not run, or that need an exact sequence of faults.
const IN_TESTS: &[TestedMutant] = &[
    TestedMutant {
        name: "no-marks",
        target: MQTT_CLIENTS,
        tests: &["migration::client_that_moves_between_nodes_gets_every_message"],
    },
    TestedMutant {
        name: "ack-before-sync",
        target: CONSENSUS,
        tests: &["tests::modes::acknowledged_write_survives_a_power_cut_of_all_nodes"],
    },
    TestedMutant {
        name: "reuse-raft-id",
        target: CONSENSUS,
        tests: &[
            "tests::disks::wiped_voter_does_not_help_a_stale_one_to_a_majority",
            "tests::disks::member_whose_log_went_backwards_rejoins_under_a_new_id",
        ],
    },
    TestedMutant {
        name: "retry-applies-twice",
        target: CONSENSUS,
        tests: &[
            "tests::api::retries_over_a_lossy_network_apply_once",
            "storage::tests::abandoned_proposal_cannot_overtake_a_later_one",
        ],
    },
    TestedMutant {
        name: "read-without-quorum",
        target: CONSENSUS,
        tests: &["tests::modes::minority_refuses_within_five_seconds_and_names_the_voters"],
    },
    TestedMutant {
        name: "ack-without-learner",
        target: CONSENSUS,
        tests: &["tests::modes::pair_survives_the_loss_of_either_node"],
    },
];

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
        for mutant in IN_TESTS.iter().filter(|mutant| named.is_empty() || named.contains(&mutant.name)) {
            find_by_tests(&root, mutant)?;
        }
        if !named.is_empty() && named.iter().all(|name| IN_TESTS.iter().any(|mutant| mutant.name == *name)) {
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

/// Checks that a mutant's tests pass without it, and fail with it.
fn find_by_tests(root: &Path, mutant: &TestedMutant) -> Result<(), String> {
    let tests = mutant.tests.join(", ");
    for enabled in ["", mutant.name] {
        let mut command = cargo(root);
        command.args(["test", "--quiet"]).args(mutant.target.split(' '));
        build_with_mutants(&mut command, root);
        command.args(["--", "--exact"]).args(mutant.tests).env("PHALANX_PLANTED", enabled);
        let output = command.output().map_err(|error| format!("cannot run cargo: {error}"))?;
        if output.status.success() != enabled.is_empty() {
            let problem = match enabled {
                "" => "failed without a mutant".to_owned(),
                name => format!("did not detect the mutant {name}"),
            };
            let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
            return Err(format!("{tests} {problem}:\n{text}"));
        }
    }
    eprintln!("{:28} found by {tests}", mutant.name);
    Ok(())
}
