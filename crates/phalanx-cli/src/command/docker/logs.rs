//! `phalanx docker logs`: shows a container's output.

use clap::Args;
use phalanx_drivers::docker::OutputState;

use super::super::remote::Writer;
use super::attach::pump;
use crate::exit::Failure;
use crate::output::{FormatArguments, RawArguments};
use crate::target::Target;
use phalanx_operator::forms::{TaskName, find};

#[derive(Debug, Args)]
#[command(after_help = "\
The worker keeps the last megabyte of each container's output in memory, also for a while after the \
container exits. Gaps are reported on standard error.
Example: phalanx docker logs -f camera-7/control-1@18c2a#7")]
pub(super) struct Logs {
    /// Task of the container: its full name, a prefix of it, or the number after its #
    task: TaskName,
    /// Follow the output until the container exits
    #[arg(short, long)]
    follow: bool,
    /// Start at this byte offset in the combined stdout and stderr
    #[arg(long, value_name = "OFFSET", default_value_t = 0)]
    since: u64,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
    #[command(flatten)]
    raw: RawArguments,
}

impl Logs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let cx = self.target.context().await?;
        let calls = cx.calls().await?;
        let (node, task) = find(&cx, &calls, &self.task).await?;
        let mut writer = Writer::new(self.format.output, self.raw.raw);
        let state = pump(&calls.worker(&node), &task, self.since, self.follow, &mut writer).await?;
        writer.finish()?;
        match state {
            OutputState::Ended(exit_code) => {
                writer.end(Some(exit_code), None)?;
                errln!("phalanx: the container exited with code {exit_code}");
            }
            OutputState::Over => {
                errln!(
                    "phalanx: the container's task has ended: see `phalanx task describe` for its exit \
                     status"
                );
            }
            OutputState::GoesOn | OutputState::Begins => {}
        }
        Ok(())
    }
}
