//! `phalanx docker exec` and `rm`: run a command in a container, or remove a container that has no task.

use std::io::ErrorKind;

use clap::Args;
use phalanx::NodeId;
use phalanx_operator::api::Text;
use phalanx_operator::api::docker::{ExecInContainer, RemoveContainer};
use phalanx_operator::forms::{TaskName, TimeSpan};

use super::super::remote::{exit_with, into_cli_failure, variable};
use super::attach::code;
use crate::exit::Failure;
use crate::output::{FormatArguments, RawOutput};
use crate::target::Target;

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
        let request = ExecInContainer {
            task: Text(self.task),
            command: self.command,
            env: self.env.into_iter().collect(),
            dir: self.dir,
            user: self.user,
            timeout: Some(Text(self.timeout)),
        };
        let output = self.target.invoke(request).await.map_err(into_cli_failure)?;
        self.format.print(&output, |output| {
            let mut raw = RawOutput::new(true);
            for written in [raw.write_out(&output.raw_stdout), raw.write_err(&output.raw_stderr)] {
                match written {
                    // A closed pipe must not replace the command's own exit code.
                    Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
                    written => written?,
                }
            }
            Ok(())
        })?;
        if output.is_cut {
            errln!("phalanx: the command's output exceeded the size limit and was truncated");
        }
        exit_with(code(output.exit_code))
    }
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
        let request = RemoveContainer { node: Text(self.node), container: self.container };
        self.format.done(&self.target.invoke(request).await?)
    }
}

#[cfg(test)]
mod tests {
    use phalanx_drivers::docker::ExecOutput;
    use phalanx_operator::api::docker::ContainerExecOutput;
    use serde_json::json;

    #[test]
    fn json_output_is_stable() {
        let output = ExecOutput {
            exit_code: 3,
            stdout: "a line\n".into(),
            stderr: (&b"\xff\x00"[..]).into(),
            is_cut: true,
        };
        insta::assert_snapshot!(format!("{:#}", json!(ContainerExecOutput::from(output))));
    }
}
