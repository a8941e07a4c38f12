//! `cargo xtask lab check`: tests a temporary lab through the commands that its users type.

use std::path::Path;

use super::cluster::Lab;
use super::layout::PROGRAMS;

/// The checks. The script's arguments are the xtask executable and the lab's directory.
const SCRIPT: &str = include_str!("check.sh");

pub(super) fn run(program: &Path) -> Result<(), String> {
    let lab = Lab::new(&format!("check-{}", std::process::id()));
    let _cleanup = lab.up(program, PROGRAMS, &[])?;
    let bash = ["setpriv", "--pdeathsig", "TERM", "timeout", "10m", "bash", "-c", SCRIPT, "check.sh"];
    match lab.xtask()?.wrapped(&bash).command(&[]).arg(&lab.directory).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("the lab check has failed ({status})")),
        Err(error) => Err(format!("cannot run the lab check: {error}")),
    }
}
