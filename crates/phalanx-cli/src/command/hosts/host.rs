//! A machine that gets a temporary worker, and the command that opens a shell on it.

use std::num::NonZeroU32;
use std::time::Duration;

use tokio::process::Command;

/// The interval between the keepalive messages of `ssh`, in seconds.
const KEEPALIVE_SECONDS: u64 = 5;

/// The options that override the user's SSH configuration. Many hosts cannot share one terminal for prompts. An
/// existing master connection is used, but a new one would outlive the command.
const SSH_OPTIONS: [&str; 6] = [
    "ClearAllForwardings=no",
    "BatchMode=yes",
    "ConnectTimeout=15",
    "ExitOnForwardFailure=yes",
    "ControlMaster=no",
    "RemoteCommand=none",
];

/// The environment variables with which `srun` would give the worker only a share of the node, wait for the memory of
/// another step, or redirect its streams.
const STEP_VARIABLES: [&str; 17] = [
    "SLURM_CPUS_PER_TASK",
    "SRUN_CPUS_PER_TASK",
    "SLURM_EXACT",
    "SLURM_GPUS",
    "SLURM_GPUS_PER_TASK",
    "SLURM_NTASKS_PER_GPU",
    "SLURM_TRES_PER_TASK",
    "SLURM_MEM_PER_CPU",
    "SLURM_LABELIO",
    "SLURM_UNBUFFEREDIO",
    "SLURM_STDINMODE",
    "SLURM_STDOUTMODE",
    "SLURM_STDERRMODE",
    "SLURM_MEM_PER_GPU",
    "SRUN_INPUT",
    "SRUN_OUTPUT",
    "SRUN_ERROR",
];

/// The environment variables of the job that the options of the worker's step set or replace.
const OVERWRITTEN_VARIABLES: [&str; 11] = [
    "SLURM_JOB_NAME",
    "SLURM_JOB_NUM_NODES",
    "SLURM_NNODES",
    "SLURM_NODELIST",
    "SLURM_NPROCS",
    "SLURM_NTASKS",
    "SLURM_NTASKS_PER_NODE",
    "SLURM_TASKS_PER_NODE",
    "SLURM_MPI_TYPE",
    "SLURM_OVERLAP",
    "SLURM_WHOLE",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Host {
    /// The name in messages.
    pub(super) name: String,
    /// The number of cores to offer, instead of all.
    pub(super) cores: Option<NonZeroU32>,
    pub(super) route: Route,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Route {
    Local,
    Ssh {
        host: String,
        options: Vec<String>,
    },
    /// A node of the current allocation.
    Slurm,
}

impl Host {
    /// Returns the command that runs `sh` on the host. Over SSH, it forwards the host's port `tunnel` to the local
    /// port `control`, and ends after `lost_after` without a response.
    pub(super) fn shell(&self, tunnel: u16, control: u16, lost_after: Duration) -> Command {
        match &self.route {
            Route::Local => Command::new("/bin/sh"),
            Route::Ssh { host, options } => {
                let mut ssh = Command::new("ssh");
                // The options do not reach a jump host, whose prompt must fail instead of waiting for the terminal.
                ssh.env("SSH_ASKPASS", "false").env("SSH_ASKPASS_REQUIRE", "force");
                // The first value of an option counts.
                ssh.args(options.iter().map(String::as_str).chain(SSH_OPTIONS).flat_map(|it| ["-o", it]));
                ssh.arg(format!("-oServerAliveInterval={KEEPALIVE_SECONDS}"));
                ssh.arg(format!("-oServerAliveCountMax={}", lost_after.as_secs() / KEEPALIVE_SECONDS));
                ssh.args(["-T", "-x", "-R", &format!("127.0.0.1:{tunnel}:127.0.0.1:{control}")]);
                ssh.args(["--", host, "exec /bin/sh"]);
                ssh
            }
            Route::Slurm => {
                let mut srun = Command::new("srun");
                STEP_VARIABLES.iter().for_each(|name| _ = srun.env_remove(name));
                // This command may itself be a step. Slurm before 20.11 would refuse these as flags.
                srun.env("SLURM_OVERLAP", "1").env("SLURM_WHOLE", "1");
                srun.args(["--nodes=1", "--ntasks=1", "--ntasks-per-node=1", "--nodelist", &self.name]);
                srun.args(["--cpu-bind=none", "--mpi=none", "--export=ALL", "--quiet", "--job-name=phalanx"]);

                // The worker and its items get the job's values back.
                let names = STEP_VARIABLES.into_iter().chain(OVERWRITTEN_VARIABLES);
                srun.arg("/usr/bin/env")
                    .args(OVERWRITTEN_VARIABLES.into_iter().flat_map(|name| ["-u", name]));
                srun.args(names.flat_map(|name| std::env::var(name).map(|value| format!("{name}={value}"))));
                srun.args(crate::installation::environment_shell().split(' '));
                srun
            }
        }
    }

    /// Returns the name of a new worker on this host.
    pub(super) fn worker_name(&self, random: u64) -> String {
        let name = if let Route::Ssh { host, .. } = &self.route { host } else { &self.name };
        let name = name.to_lowercase().replace(|it: char| !it.is_ascii_alphanumeric(), "-");
        format!("{:.50}-{:06x}", name, random >> 40).trim_start_matches('-').to_owned()
    }
}
