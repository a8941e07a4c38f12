//! `phalanx node stop` and `node drain`: empty a worker and report the progress.

use std::sync::{Arc, Mutex, PoisonError};

use clap::Args;
use phalanx::NodeId;
use phalanx_operator::api::nodes::drain::{DrainNode, StopNode, WaitForNode};
use phalanx_operator::api::{Context, Notice, Text};
use phalanx_operator::forms::TimeSpan;

use crate::exit::Failure;
use crate::output::{Format, FormatArguments, errors, print_json_line};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
The worker asks all of its tasks to stop immediately, and kills those that are still running at the \
deadline. Run `phalanx node ready` to make it accept tasks again.
Example: phalanx node stop camera-7 --deadline 2m")]
pub(crate) struct Stop {
    /// Name of the worker
    node: NodeId,
    /// Time that tasks have to stop before they are killed [default: the stop-grace of a task's job, or 30s]
    #[arg(long, value_name = "DURATION")]
    deadline: Option<TimeSpan>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The worker refuses new tasks. Job instances and replicas move to other workers, other tasks run to \
completion, and tasks of per-node jobs are stopped last. Exit code 0 means that the machine can be removed. \
At the deadline, the command lists what is left and exits with 1. With --force it stops the remaining tasks \
instead, but still exits with 1 if replicas are left. The control node runs the drain, so it continues if \
this command is interrupted. The worker stays drained until `phalanx node ready` or, without --persist, \
until it restarts after the drain has finished.
Example: phalanx node drain camera-7 --deadline 10m --force")]
pub(crate) struct Drain {
    /// Name of the worker
    node: NodeId,
    /// Time to wait for tasks to finish or move
    #[arg(long, value_name = "DURATION", default_value = "10m")]
    deadline: TimeSpan,
    /// Stop the tasks that are still running at the deadline, and kill them after --grace
    #[arg(long)]
    force: bool,
    /// Time that tasks have to stop before they are killed
    #[arg(long, value_name = "DURATION", default_value = "30s", requires = "force")]
    grace: TimeSpan,
    /// Keep the worker drained across restarts, until `phalanx node ready`
    #[arg(long)]
    persist: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Stop {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (cx, name) = (self.target.context().await?, Text(self.node));
        cx.invoke(StopNode { name: name.clone(), deadline: self.deadline.map(Text) }).await?;
        follow(cx, WaitForNode { name, stop: true }, self.format.output).await
    }
}

impl Drain {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let Self { node, deadline, force, grace, persist, target, format } = self;
        let (cx, name) = (target.context().await?, Text(node));
        let (deadline, grace) = (Some(Text(deadline)), Some(Text(grace)));
        cx.invoke(DrainNode { name: name.clone(), deadline, force, grace, persist }).await?;
        follow(cx, WaitForNode { name, stop: false }, format.output).await
    }
}

/// Prints the progress of a stop or a drain until it ends.
async fn follow(cx: Context, wait: WaitForNode, format: Format) -> Result<(), Failure> {
    // The lines that were printed last, to suppress duplicates, and the first error of standard output.
    let state = Arc::new(Mutex::new((Vec::new(), None)));
    let shared = state.clone();
    let cx = cx.with_notices(move |notice| {
        let Notice::Progress { json, lines, is_last } = notice else { return };
        let (last, error) = &mut *shared.lock().unwrap_or_else(PoisonError::into_inner);
        let shown = if format == Format::Json { vec![json.to_string()] } else { lines };
        match format {
            _ if *last == shown => {}
            Format::Json => *error = error.take().or(print_json_line(&json).err()),
            Format::Table => shown.iter().for_each(|line| errors::print_progress(line, is_last)),
        }
        *last = shown;
    });
    cx.invoke(wait).await?;
    state.lock().unwrap_or_else(PoisonError::into_inner).1.take().map_or(Ok(()), Err)
}
