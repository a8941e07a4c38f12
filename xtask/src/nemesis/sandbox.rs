//! Confines a run to private PID, mount and network namespaces, so that the kernel cleans up after it.
//!
//! When the harness exits or is killed, the PID namespace ends and takes all agents and tasks with it. The
//! nodes' network namespaces and firewall rules are visible only inside, so they vanish too, and their names
//! cannot collide with those of another run. Only the run's directory needs explicit removal.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::{env, fs, process};

/// The environment variable that passes the run's directory to the harness inside the sandbox.
const DIRECTORY_VARIABLE: &str = "XTASK_NEMESIS_DIRECTORY";

/// The prefix of a run's directory name. The ID of the owning process follows it.
const PREFIX: &str = "phalanx-nemesis-";

/// The script of PID 1, which hides the named namespaces and runs its arguments. The final `exit` keeps the
/// shell from replacing itself, so that it stays to reap orphans.
const INIT: &str = r#"set -e
    mkdir -p /run/netns
    mount -t tmpfs tmpfs /run/netns
    umask 077
    "$@"
    exit"#;

/// Returns a command that runs its arguments in a new sandbox, which dies with this process.
fn command() -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child"]);
    command.args(["sh", "-c", INIT, "init"]).stdin(Stdio::null());
    command
}

/// Returns the reason why this machine cannot run the harness, if there is one.
pub(crate) fn missing_prerequisite() -> Option<&'static str> {
    let works = |line: &str| command().args(line.split(' ')).output().is_ok_and(|run| run.status.success());
    if !works("ip netns add probe") {
        Some("cannot create network namespaces (run as root; Debian: apt-get install iproute2 util-linux)")
    } else if !works("iptables --wait --append INPUT --source 10.77.0.1 --jump DROP") {
        Some("cannot add firewall rules (Debian: apt-get install iptables)")
    } else {
        None
    }
}

/// Returns the run's directory if this process is inside the sandbox.
pub(super) fn directory() -> Option<PathBuf> {
    env::var_os(DIRECTORY_VARIABLE).map(PathBuf::from)
}

/// Runs the task with `arguments` in a new sandbox. Keeps the run's directory only after a failure.
pub(super) fn run(arguments: &[String], program: &Path) -> Result<ExitCode, String> {
    remove_leftovers();
    let directory = env::temp_dir().join(format!("{PREFIX}{}", process::id()));
    let xtask = env::current_exe().map_err(|error| format!("cannot find the xtask executable: {error}"))?;
    fs::create_dir(&directory).map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    let mut command = command();
    command.arg(xtask).arg("nemesis").args(arguments).arg("--program").arg(program);
    let status = command.env(DIRECTORY_VARIABLE, &directory).status();
    if status.map_err(|error| format!("cannot run setpriv: {error}"))?.success() {
        // If this fails, the next run removes the directory.
        let _ = fs::remove_dir_all(&directory);
        return Ok(ExitCode::SUCCESS);
    }
    // The suffix protects the directory from `remove_leftovers`.
    let failed = directory.with_extension("failed");
    let kept = if fs::rename(&directory, &failed).is_ok() { failed } else { directory };
    eprintln!("the logs of all nodes and the ground truth are in {}", kept.display());
    Ok(ExitCode::FAILURE)
}

/// Removes the directories of interrupted runs.
fn remove_leftovers() {
    for entry in fs::read_dir(env::temp_dir()).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let owner = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.parse::<u32>().ok());
        if owner.is_some_and(|id| id == process::id() || !Path::new(&format!("/proc/{id}")).exists()) {
            // This fails if a concurrent run removes the directory first.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}
