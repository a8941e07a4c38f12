//! `cargo xtask lab check` and its siblings: scripts that test a temporary lab through the commands that its users type.

use std::path::Path;

use super::cluster::{Lab, SHARED_MOUNT};
use super::layout::PROGRAMS;

/// Tests the lab itself.
pub(super) fn run(program: &Path) -> Result<(), String> {
    run_script(program, include_str!("check.sh"), "10m", &[], &[])
}

/// Tests that random faults of the control nodes lose no item of a queue. Without a `seed`, runs twenty.
pub(super) fn queue(program: &Path, seed: Option<u32>) -> Result<(), String> {
    let seeds: Vec<_> = seed.map_or(1..=20, |seed| seed..=seed).map(|seed| seed.to_string()).collect();
    run_script(program, include_str!("queue.sh"), "40m", &[], &seeds)
}

/// Tests that faults of workers and control nodes leave exactly the right files of an in-place batch.
pub(super) fn in_place(program: &Path) -> Result<(), String> {
    run_script(program, include_str!("in_place.sh"), "15m", &[SHARED_MOUNT], &[])
}

/// Tests that Python calls take and write files, and that a second run sends and computes only what has changed.
pub(super) fn call_files(program: &Path) -> Result<(), String> {
    let package = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/phalanx-python/src/phalanx");
    run_script(program, include_str!("call_files.sh"), "15m", &[], &[package.to_owned()])
}

/// Runs a script whose first arguments are the xtask executable and the lab's directory.
fn run_script(
    program: &Path,
    script: &str,
    timeout: &str,
    flags: &[&str],
    arguments: &[String],
) -> Result<(), String> {
    let lab = Lab::new(&format!("check-{}", std::process::id()));
    let _cleanup = lab.up(program, &["--allow-programs", PROGRAMS], flags)?;
    // The prelude is `$0`, so that errors have the script's own line numbers.
    let (prelude, script) = (include_str!("prelude.sh"), format!("eval \"$0\"; BASH_ARGV0=lab; {script}"));
    let bash = ["setpriv", "--pdeathsig", "TERM", "timeout", timeout, "bash", "-c", &script, prelude];
    match lab.xtask()?.wrapped(&bash).command(&[]).arg(&lab.directory).args(arguments).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("the lab check has failed ({status})")),
        Err(error) => Err(format!("cannot run the lab check: {error}")),
    }
}
