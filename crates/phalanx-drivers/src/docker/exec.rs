//! Executes commands in running containers and reads their resource usage.

use std::time::Duration;

use bollard::Docker as Api;
use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::exec::StartExecResults;
use bollard::models::{ContainerStatsResponse, ExecConfig};
use bollard::query_parameters::StatsOptionsBuilder;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use tokio::time::sleep;

use super::class::{Exec, ExecOutput, Stats};
use super::create::variables;
use super::daemon::{is_not_found, is_not_running, to_docker_error};
use super::error::DockerError;
use super::policy::{check_names, check_strings};
use crate::usage::Sample;

/// The maximum combined size of a command's stdout and stderr in bytes: half the size limit of a response.
pub const EXEC_OUTPUT_BYTES_MAX: usize = 512 << 10;

/// How many times to poll for a command's exit code after its streams close. The daemon learns the code
/// slightly later.
const EXIT_TRIES: u32 = 100;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Validates an exec request.
pub(super) fn check(exec: &Exec) -> Result<(), DockerError> {
    if exec.command.is_empty() {
        return Err(DockerError::Invalid("the command is empty".to_owned()));
    }
    let variables = exec.environment.iter().flat_map(|(name, value)| [name, value]);
    let other = exec.folder.iter().chain(&exec.user);
    let count = exec.command.len() + exec.environment.len();
    check_strings(count, exec.command.iter().chain(variables).chain(other))?;
    check_names(exec.environment.keys())
}

/// Runs a command in a container. Dropping the future leaves the command running, because the API cannot kill
/// it.
pub(super) async fn run(api: &Api, container: &str, exec: Exec) -> Result<ExecOutput, DockerError> {
    let config = ExecConfig {
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        cmd: Some(exec.command),
        env: Some(variables(exec.environment)),
        working_dir: exec.folder,
        user: exec.user,
        ..ExecConfig::default()
    };
    let id = api.create_exec(container, config).await.map_err(not_running)?.id;
    let StartExecResults::Attached { output: mut pieces, .. } =
        api.start_exec(&id, None).await.map_err(not_running)?
    else {
        return Err(DockerError::Api { status: 200, text: "cannot attach to the command".to_owned() });
    };
    let mut output = Collected::default();
    while let Some(piece) = pieces.next().await {
        output.push(piece.map_err(to_docker_error)?);
    }
    let exit_code = exit_code(api, &id).await?;
    let Collected { stdout, stderr, is_cut } = output;
    Ok(ExecOutput { exit_code, stdout: stdout.freeze(), stderr: stderr.freeze(), is_cut })
}

async fn exit_code(api: &Api, id: &str) -> Result<i64, DockerError> {
    for _ in 0..EXIT_TRIES {
        let inspected = api.inspect_exec(id).await.map_err(to_docker_error)?;
        if let (Some(exit_code), Some(false) | None) = (inspected.exit_code, inspected.running) {
            return Ok(exit_code);
        }
        sleep(EXIT_POLL_INTERVAL).await;
    }
    Err(DockerError::Api {
        status: 200,
        text: "the command closed its output but is still running".to_owned(),
    })
}

/// A command's output, truncated to [`EXEC_OUTPUT_BYTES_MAX`].
#[derive(Default)]
struct Collected {
    stdout: BytesMut,
    stderr: BytesMut,
    is_cut: bool,
}

impl Collected {
    fn push(&mut self, piece: LogOutput) {
        let remaining = EXEC_OUTPUT_BYTES_MAX - self.stdout.len() - self.stderr.len();
        let is_stderr = matches!(piece, LogOutput::StdErr { .. });
        let bytes: Bytes = piece.into_bytes();
        let taken = &bytes[..bytes.len().min(remaining)];
        self.is_cut |= taken.len() < bytes.len();
        if is_stderr { &mut self.stderr } else { &mut self.stdout }.extend_from_slice(taken);
    }
}

/// Returns a container's current resource usage.
pub(super) async fn stats(api: &Api, container: &str) -> Result<Stats, DockerError> {
    let options = StatsOptionsBuilder::new().stream(false).one_shot(true).build();
    let response = Box::pin(api.stats(container, Some(options))).next().await;
    response.ok_or(DockerError::NotRunning)?.map(to_stats).map_err(not_running)
}

/// Measures a container for the task list. Returns `None` if the daemon has no numbers for it.
pub(super) async fn sample(api: &Api, container: &str) -> Option<Sample> {
    // The daemon reports zeros for a stopped container, and without the memory controller.
    let stats = stats(api, container).await.ok().filter(|stats| stats.memory_bytes > 0)?;
    Some(Sample { cpu: Duration::from_nanos(stats.cpu_ns), memory_bytes: stats.memory_bytes })
}

fn to_stats(response: ContainerStatsResponse) -> Stats {
    let cpu = response.cpu_stats.and_then(|cpu| cpu.cpu_usage);
    let memory = response.memory_stats.unwrap_or_default();
    // Inactive page cache is reclaimable and does not count as usage. Its key differs between cgroup v1 and
    // v2.
    let counters = memory.stats.unwrap_or_default();
    let files = counters
        .get("total_inactive_file")
        .or_else(|| counters.get("inactive_file"))
        .copied()
        .unwrap_or_default();
    let usage = memory.usage.unwrap_or_default();
    let mut stats = Stats {
        cpu_ns: cpu.and_then(|usage| usage.total_usage).unwrap_or_default(),
        memory_bytes: usage.checked_sub(files).unwrap_or(usage),
        memory_bytes_max: memory.limit.unwrap_or_default(),
        processes: response.pids_stats.and_then(|pids| pids.current).unwrap_or_default(),
        ..Stats::default()
    };
    for network in response.networks.unwrap_or_default().into_values() {
        stats.received_bytes += network.rx_bytes.unwrap_or_default();
        stats.sent_bytes += network.tx_bytes.unwrap_or_default();
    }
    stats
}

/// Converts a client error, mapping a missing or stopped container to [`DockerError::NotRunning`].
fn not_running(error: Error) -> DockerError {
    match error {
        error if is_not_running(&error) || is_not_found(&error) => DockerError::NotRunning,
        error => to_docker_error(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_truncated_at_limit() {
        let mut output = Collected::default();
        output.push(LogOutput::StdOut { message: vec![b'a'; EXEC_OUTPUT_BYTES_MAX - 1].into() });
        output.push(LogOutput::StdErr { message: Bytes::from_static(b"b") });
        assert!(!output.is_cut);
        output.push(LogOutput::StdErr { message: Bytes::from_static(b"c") });
        assert!(output.is_cut);
        assert_eq!((output.stdout.len(), &output.stderr[..]), (EXEC_OUTPUT_BYTES_MAX - 1, &b"b"[..]));
    }

    #[test]
    fn invalid_command_is_rejected() {
        check(&Exec { command: vec!["true".into()], ..Exec::default() }).unwrap();
        let variable = [("A=B".to_owned(), String::new())].into();
        for wrong in [
            Exec::default(),
            Exec { command: vec!["a\0".into()], ..Exec::default() },
            Exec { command: vec!["true".into()], environment: variable, ..Exec::default() },
        ] {
            assert!(matches!(check(&wrong), Err(DockerError::Invalid(_))));
        }
    }
}
