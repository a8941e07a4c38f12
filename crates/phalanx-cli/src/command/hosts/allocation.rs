//! Lists the nodes of the Slurm allocation in which this command runs.

use std::env::var;
use std::process::Command;

use super::host::{Host, Route};
use crate::exit::Failure;

pub(crate) fn allocated_nodes() -> Result<Vec<Host>, Failure> {
    let list = var("SLURM_JOB_NODELIST").map_err(|_| {
        Failure::usage(
            "--slurm runs inside an allocation, but SLURM_JOB_NODELIST is not set: start this command with `sbatch` \
             or `salloc`, or let `phalanx init --slurm` request allocations",
        )
    })?;
    if var("SLURM_PROCID").is_ok_and(|task| task != "0") {
        return Err(Failure::usage(
            "each task would run the whole batch: start `phalanx run --slurm` without `srun`",
        ));
    }
    let failed =
        |why: &str| Failure::failed(format!("`scontrol show hostnames {list}` failed: {}", why.trim()));
    let output = Command::new("scontrol").args(["show", "hostnames", &list]).output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if !output.status.success() || output.stdout.is_empty() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr)));
    }
    let host = |name: &str| Host { name: name.to_owned(), cores: None, route: Route::Slurm };
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(host).collect())
}
