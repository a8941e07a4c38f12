//! `phalanx docker exec` and `rm`: run a command in a container, or remove a container that has no task.

use std::io::ErrorKind;
use std::time::Duration;

use clap::Args;
use phalanx::{CallOptions, NodeId};
use phalanx_drivers::docker::{Container, Docker, Exec as ExecSpec, ExecOutput, orphans, remove};
use serde_json::{Value, json};

use super::super::remote::{exit_with, into_cli_failure, variable};
use super::attach::code;
use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, RawOutput, json as forms, print_json};
use crate::target::Target;
use phalanx_operator::forms::{TaskName, TimeSpan, find};

#[derive(Debug, Args)]
#[command(after_help = "\
The worker's configuration must allow this: drivers.docker.exec = true. Up to 512KiB of output is printed \
after the command exits. Exits with the command's exit code, or with 255 if the command did not run or \
timed out; after a timeout the command keeps running.
Example: phalanx docker exec camera-7/control-1@18c2a#7 -- df -h")]
pub(super) struct Exec {
    /// Task of the container: its full name, a prefix of it, or the number after its #
    task: TaskName,
    /// Command and arguments to run, without shell expansion
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
    /// Set an environment variable. Can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,
    /// Working directory in the container
    #[arg(long, value_name = "PATH")]
    dir: Option<String>,
    /// User to run as: a user name from the image or a UID, optionally followed by :GROUP
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Time to wait for the command to exit
    #[arg(long, value_name = "DURATION", default_value = "1m")]
    timeout: TimeSpan,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Exec {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let format = self.format.output;
        let output = self.execute().await.map_err(into_cli_failure)?;
        match format {
            Format::Json => print_json(&to_json(&output))?,
            Format::Table => {
                let mut raw = RawOutput::new(true);
                for written in [raw.write_out(&output.stdout), raw.write_err(&output.stderr)] {
                    match written {
                        // A closed pipe must not replace the command's own exit code.
                        Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
                        written => written?,
                    }
                }
            }
        }
        if output.is_cut {
            errln!("phalanx: the command's output exceeded the size limit and was truncated");
        }
        exit_with(code(output.exit_code))
    }

    async fn execute(self) -> Result<ExecOutput, Failure> {
        let (mut client, calls) = self.target.client_and_calls().await?;
        let (node, task) = find(&mut client, &calls, &self.task).await?;
        let options = CallOptions { deadline: Duration::from(self.timeout), ..CallOptions::default() };
        let worker = calls.worker(&node).with(options);
        let container = Container::of(&worker, worker.task::<Docker>(&task).await?);
        let environment = self.env.into_iter().collect();
        let request = ExecSpec { command: self.command, environment, folder: self.dir, user: self.user };
        Ok(container.exec(request).await?)
    }
}

fn to_json(output: &ExecOutput) -> Value {
    let text = |bytes| std::str::from_utf8(bytes).ok();
    json!({
        "exit_code": output.exit_code,
        "stdout": text(&output.stdout),
        "stdout_hex": forms::hex(&output.stdout),
        "stderr": text(&output.stderr),
        "stderr_hex": forms::hex(&output.stderr),
        "is_cut": output.is_cut,
    })
}

#[derive(Debug, Args)]
#[command(after_help = "\
Removes a container that was started with --keep, or that is left from an earlier run of the worker; \
`phalanx docker ps` lists both. To remove a container that has a task, stop the task.
Example: phalanx docker rm camera-7 3f2a9c")]
pub(super) struct Remove {
    /// Name of the worker
    node: NodeId,
    /// Docker ID of the container, or a prefix of it
    container: String,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Remove {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let worker = self.target.calls().await?.worker(&self.node);
        let known = orphans(&worker).await?.into_iter().map(|orphan| orphan.container);
        let known: Vec<String> = known.filter(|known| known.starts_with(&self.container)).collect();
        let container = match &known[..] {
            [only] => only.clone(),
            [] => {
                let message = format!("{} has no container {} without a task", self.node, self.container);
                return Err(Failure::new(Exit::NotFound, message));
            }
            _ => {
                return Err(Failure::usage(format!(
                    "{} matches several containers: use a longer ID prefix",
                    self.container
                )));
            }
        };
        remove(&worker, &container).await?;
        forms::done(
            self.format.output,
            &json!({"node": self.node.as_str(), "container": container, "removed": true}),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_output_is_stable() {
        let output = ExecOutput {
            exit_code: 3,
            stdout: "a line\n".into(),
            stderr: (&b"\xff\x00"[..]).into(),
            is_cut: true,
        };
        insta::assert_snapshot!(format!("{:#}", to_json(&output)));
    }
}
