//! `phalanx schedule`: runs a batch or a pipeline at each tick of a cron expression or an interval.

mod views;

use clap::{Args, Subcommand};
use phalanx_operator::api::schedules::{
    DescribeSchedule, ListSchedules, PauseSchedule, RemoveSchedule, ResumeSchedule, RunSchedule, ShowSchedule,
};

use super::batch::{ScheduleArguments, Warnings, apply_schedule, print_definition, read_definition};
use super::common::Common;
use crate::compat::remote_failure;
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{escape, print, print_table};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create or update a schedule from a batch file
    Apply(Box<Apply>),
    /// List schedules with their next and their latest runs
    Ls(Common),
    /// Show a schedule's settings, its next five ticks, and its recent runs with their outcomes
    Describe(Named),
    /// Print a schedule's definition as a batch file
    Show(Named),
    /// Start a run now, and print the name of its batch
    Run(Run),
    /// Skip all ticks until the schedule is resumed; unfinished runs continue
    Pause(Named),
    /// Continue a paused schedule, and acknowledge its failed and missed runs
    Resume(Named),
    /// Remove a schedule; the batches of its runs are kept
    Rm(Named),
}

#[derive(Debug, Args)]
#[command(after_help = "\
The file is a batch file, as for `phalanx run -f`, with the keys name and every, and optionally tz, \
missed, overlap and keep. Flags override these keys.
Local input files and uploads are captured once, and every run uses those copies. Apply the file again to \
update them. The schedule runs with the permissions of the operator who last applied it.
Example: phalanx schedule apply nightly.toml")]
pub(crate) struct Apply {
    /// Batch file, or - to read from standard input
    file: LocalPath,
    /// Set one of the file's parameters; can be repeated
    #[arg(long = "param", value_name = "NAME=VALUE")]
    params: Vec<String>,
    /// Name of the schedule [default: the name in the file]
    #[arg(long)]
    name: Option<String>,
    /// Print the next five ticks and the commands, and check them, but change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    warnings: Warnings,
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    schedule: ScheduleArguments,
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// Name of the schedule
    schedule: String,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub(crate) struct Run {
    /// Run this past tick, such as 2027-01-31T02:30:00+01:00 [default: the current time]
    #[arg(long, value_name = "TIME")]
    tick: Option<String>,
    #[command(flatten)]
    named: Named,
}

impl Apply {
    async fn run(self) -> Result<(), Failure> {
        let mut definition = read_definition(&self.file, &self.params)?;
        definition.form.name = self.name.or(definition.form.name);
        definition.form.strict |= self.warnings.strict;
        definition.form.dry_run = self.dry_run;
        self.schedule.fill(&mut definition.form);
        apply_schedule(&definition, &self.common.target, self.common.format).await
    }
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Apply(apply) => Box::pin(apply.run()).await,
            Self::Ls(common) => {
                common.show(ListSchedules::default(), |schedules| print_table(&views::table(schedules))).await
            }
            Self::Describe(Named { schedule: name, common: Common { target, format } }) => {
                format.print(&target.invoke(DescribeSchedule { name }).await?, |schedule| {
                    print(&(views::description(schedule) + "\n"))?;
                    match schedule.runs.is_empty() {
                        true => print("no runs yet\n"),
                        false => print_table(&views::runs(schedule)),
                    }
                })
            }
            Self::Show(Named { schedule: name, common }) => {
                common.show(ShowSchedule { name }, print_definition).await
            }
            Self::Run(Run { tick, named: Named { schedule: name, common: Common { target, format } } }) => {
                let run = target.invoke(RunSchedule { name, tick }).await?;
                let Some(batch) = &run.batch else {
                    let reason = run.reason.unwrap_or(run.outcome);
                    return Err(remote_failure("the run did not start", &reason));
                };
                format.print(&run, |_| {
                    errln!("started a run; follow it with `phalanx batch wait {}`", escape::line(batch));
                    print(&escape::lines([batch]))
                })
            }
            Self::Pause(Named { schedule: name, common }) => {
                common.show(PauseSchedule { name }, |it| print(&views::headline(it))).await
            }
            Self::Resume(Named { schedule: name, common }) => {
                common.show(ResumeSchedule { name }, |it| print(&views::headline(it))).await
            }
            Self::Rm(Named { schedule: name, common }) => common.apply(RemoveSchedule { name }).await,
        }
    }
}
