//! `cargo xtask sim`: builds the simulator in release mode, and replaces this process with it.
//!
//! The build contains the mutants, which are inactive unless one is selected. It has its own target directory,
//! so that no other build ever contains one.

use std::io::{IsTerminal, stderr};
use std::path::Path;
use std::process::{Command, ExitCode};

use crate::Workspace;
use crate::cargo::{WORKSPACE_HACK, cargo, exec};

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
const BATCH: &str = "--package phalanx-batch --lib";
const CONSENSUS: &str = "--package phalanx-consensus --lib";
const DATA: &str = "--package phalanx-data --lib";
const JOBS: &str = "--package phalanx-jobs --lib";
const METADATA: &str = "--package phalanx-metadata --test suite";
const NODE: &str = "--package phalanx-node-core --lib";
const SIMULATED_DISKS: &str = "--package phalanx-sim --lib";
const SIMULATOR: &str = "--package phalanx-sim --test suite";

/// The mutants in code that the simulated workloads do not observe, or that need an exact sequence of faults.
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
    TestedMutant {
        name: "closing-state-lost",
        target: SIMULATOR,
        tests: &["regressions::busy_event_handler_keeps_its_state_when_the_worker_restarts"],
    },
    TestedMutant {
        name: "name-outlives-lease",
        target: JOBS,
        tests: &[
            "context::deadlines::tests::named_task_takes_commands_only_within_its_lease_and_before_its_end",
        ],
    },
    TestedMutant {
        name: "write-without-epoch",
        target: SIMULATOR,
        tests: &["epochs::late_write_of_a_deposed_supervisor_is_rejected"],
    },
    TestedMutant {
        name: "start-before-commit",
        target: SIMULATOR,
        tests: &["epochs::supervisor_without_a_quorum_starts_nothing"],
    },
    TestedMutant {
        name: "result-without-epoch",
        target: SIMULATOR,
        tests: &["batches::late_commit_of_a_deposed_scheduler_is_rejected"],
    },
    TestedMutant {
        name: "result-dropped-early",
        target: SIMULATOR,
        tests: &["batches::uncommitted_results_survive_the_scheduler"],
    },
    TestedMutant {
        name: "grant-lost-at-takeover",
        target: SIMULATOR,
        tests: &["batches::no_item_runs_twice_after_the_scheduler_dies"],
    },
    TestedMutant {
        name: "linked-chunks-deleted",
        target: SIMULATED_DISKS,
        tests: &["tests::files::collection_keeps_exactly_the_referenced_files"],
    },
    TestedMutant {
        name: "unseen-holder-kept",
        target: BATCH,
        tests: &["store::tests::chunks_of_a_batch_that_never_appears_are_deleted_after_a_grace_period"],
    },
    TestedMutant {
        name: "surplus-copies-kept",
        target: SIMULATED_DISKS,
        tests: &["tests::disk_faults::only_a_long_outage_adds_copies_and_they_are_deleted_afterwards"],
    },
    TestedMutant {
        name: "pack-not-synced",
        target: SIMULATED_DISKS,
        tests: &["tests::disk_faults::control_nodes_keep_their_files_on_failing_disks"],
    },
    TestedMutant {
        name: "loss-not-recorded",
        target: SIMULATED_DISKS,
        tests: &["tests::disk_faults::storage_workers_keep_their_files_on_failing_disks"],
    },
    TestedMutant {
        name: "sweep-waits-for-items",
        target: SIMULATED_DISKS,
        tests: &["tests::retention::expiry_makes_room_for_held_items_and_the_cluster_then_rests"],
    },
    TestedMutant {
        name: "result-not-kept",
        target: SIMULATED_DISKS,
        tests: &["tests::retention::queue_goes_on_after_its_incomplete_outputs_have_filled_the_disk"],
    },
    TestedMutant {
        name: "absent-nodes-not-counted",
        target: SIMULATED_DISKS,
        tests: &["tests::retention::items_wait_for_a_second_disk_while_two_of_three_nodes_are_absent"],
    },
    TestedMutant {
        name: "cache-follows-clock",
        target: SIMULATED_DISKS,
        tests: &["tests::retention::refresh_replaces_a_result_that_was_cached_while_the_clock_was_ahead"],
    },
    TestedMutant {
        name: "read-rewrites-index",
        target: SIMULATED_DISKS,
        tests: &["tests::retention::survivors_rest_while_a_node_is_down"],
    },
    TestedMutant {
        name: "page-not-verified",
        target: CONSENSUS,
        tests: &["tests::disks::running_node_returns_no_damaged_value_and_repairs_its_replica"],
    },
    TestedMutant {
        name: "tick-without-condition",
        target: SIMULATOR,
        tests: &["schedules::tick_that_is_in_flight_loses_against_another_write"],
    },
    TestedMutant {
        name: "data-released-at-once",
        target: DATA,
        tests: &["store::tests::writes_and_releases_follow_the_newest_replica_set"],
    },
    TestedMutant {
        name: "nothing-remembered",
        target: METADATA,
        tests: &["restore::restored_records_are_readable_and_writable_right_after_a_full_restart"],
    },
    TestedMutant {
        name: "own-clock-only",
        target: METADATA,
        tests: &[
            "clocks::clock_that_is_briefly_hours_ahead_loses_no_write",
            "clocks::clock_that_is_briefly_hours_behind_loses_no_write",
            "clocks::cluster_recovers_after_all_clocks_were_hours_ahead",
        ],
    },
    TestedMutant {
        name: "store-left-behind",
        target: NODE,
        tests: &["runtime::store_writer::tests::retries_on_full_disk_back_off"],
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
    let (tested, rest) = select(arguments);
    for mutant in &tested {
        find_by_tests(&root, mutant)?;
    }
    let has = |flag: &str| rest.contains(&flag);
    if has("--list") {
        println!("mutants that tests detect");
        IN_TESTS.iter().for_each(|mutant| println!("  {:28} {}", mutant.name, mutant.tests.join(", ")));
    } else if !tested.is_empty() && rest.len() < arguments.len() && !has("--mutant") {
        return Ok(ExitCode::SUCCESS);
    }
    exec(command.arg("--").args(&rest))
}

/// Returns the mutants that `arguments` select from [`IN_TESTS`], and the arguments that remain for the simulator.
fn select(arguments: &[String]) -> (Vec<&'static TestedMutant>, Vec<&str>) {
    let has = |flag: &str| arguments.iter().any(|argument| argument == flag);
    let (mut tested, mut rest) = (Vec::new(), Vec::new());
    for argument in arguments {
        match IN_TESTS.iter().find(|mutant| mutant.name == argument && rest.last() == Some(&"--mutant")) {
            Some(mutant) => {
                rest.pop();
                tested.push(mutant);
            }
            None => rest.push(argument.as_str()),
        }
    }
    if has("--list") || has("--help") || has("-h") {
        tested.clear();
    } else if has("--mutants") && !has("--mutant") {
        tested.extend(IN_TESTS);
    }
    (tested, rest)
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
        command.args(["--package", WORKSPACE_HACK]);
        build_with_mutants(&mut command, root);
        command
            .args(["--", "--include-ignored", "--exact"])
            .args(mutant.tests)
            .env("PHALANX_PLANTED", enabled);
        let output = command.output().map_err(|error| format!("cannot run cargo: {error}"))?;
        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        let problem = match (enabled, output.status.success()) {
            ("", false) => "failed without a mutant".to_owned(),
            ("", true) if !text.contains(&format!("ok. {} passed", mutant.tests.len())) => {
                "did not all run; correct their names in xtask/src/sim.rs".to_owned()
            }
            (name, true) if !name.is_empty() => format!("did not detect the mutant {name}"),
            _ => continue,
        };
        return Err(format!("{tests} {problem}:\n{text}"));
    }
    eprintln!("{:28} found by {tests}", mutant.name);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of selected mutants, and the remaining arguments.
    fn selected(line: &str) -> (usize, String) {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let (tested, rest) = select(&arguments);
        (tested.len(), rest.join(" "))
    }

    #[test]
    fn simulator_gets_only_its_own_mutants() {
        assert_eq!(selected("--mutants"), (IN_TESTS.len(), "--mutants".to_owned()));
        assert_eq!(selected("--mutant no-marks --mutant unsorted"), (1, "--mutant unsorted".to_owned()));
        assert_eq!(selected("--mutants --help").0, 0);
    }
}
