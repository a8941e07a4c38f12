//! `phalanx batch retry` and `phalanx batch set`, and the hints that suggest them.

use clap::Args;
use phalanx::{Resources, Selector};
use phalanx_batch::internal::Status;
use phalanx_commands::staging::upload_overlay::replace_uploads;
use phalanx_jobs::items::Cause;
use phalanx_operator::api::Text;
use phalanx_operator::api::batches::{FileTotals, SettingsForm, amend, find};
use phalanx_operator::api::schedules::{ListSchedules, ScheduleView};
use phalanx_operator::forms::TimeSpan;

use super::advice::Advice;
use super::connection::Connection;
use super::flags::ResourceArguments;
use super::progress::Progress;
use super::{Named, views, warnings};
use crate::exit::Failure;
use crate::local_path::{LocalPath, to_path_bufs};
use crate::output::{escape, print};

#[derive(Debug, Args)]
#[command(after_help = "\
New settings apply to every attempt that starts later. In a pipeline, they apply to the steps with failed items.
Examples: phalanx batch retry sweep --memory 8GiB --timeout 2h
          phalanx batch retry genome:call --upload call.py")]
pub(crate) struct Retry {
    /// Only the items with these numbers, such as 3,17
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',')]
    item: Vec<u64>,
    #[command(flatten)]
    set: Set,
}

#[derive(Debug, Args)]
pub(crate) struct Set {
    #[command(flatten)]
    named: Named,
    #[command(flatten, next_help_heading = "New settings")]
    resources: ResourceArguments,
    /// Label selector that workers must match, or '' for all
    #[arg(long = "where", value_name = "SELECTOR")]
    selector: Option<Selector>,
    /// How often to run a failed item again
    #[arg(long, value_name = "NUMBER")]
    retries: Option<u32>,
    /// Minimum time between a failure and the next attempt, such as 1m
    #[arg(long, value_name = "DURATION")]
    retry_delay: Option<TimeSpan>,
    /// Time limit of each attempt, such as 10m, or 0s for none
    #[arg(long, value_name = "DURATION")]
    timeout: Option<TimeSpan>,
    /// Maximum number of running items in the whole cluster, or 0 for no limit
    #[arg(short = 'j', long, value_name = "NUMBER")]
    max_running: Option<u32>,
    /// Abort the batch when this many items have failed, or never with 0
    #[arg(long, value_name = "NUMBER")]
    max_failures: Option<u64>,
    /// Batches with a higher priority get free resources first
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// How long a worker may be unreachable before its items run elsewhere
    #[arg(long, value_name = "DURATION")]
    lost_after: Option<TimeSpan>,
    /// How long to keep the finished batch, and each result of an open queue
    #[arg(long, value_name = "DURATION")]
    retention: Option<TimeSpan>,
    /// Replace or add an uploaded file or directory, and keep the others; can be repeated
    #[arg(long, value_name = "PATH")]
    upload: Vec<LocalPath>,
    /// Like --upload, for data that items only read
    #[arg(long, value_name = "PATH")]
    share: Vec<LocalPath>,
}

impl Retry {
    pub(super) async fn run(self) -> Result<(), Failure> {
        self.set.run(Some(&self.item)).await
    }
}

impl Set {
    pub(super) async fn run(self, retry: Option<&[u64]>) -> Result<(), Failure> {
        let form = SettingsForm {
            needs: Some(Text(self.resources.needs()?)),
            selector: self.selector.as_ref().map(Selector::to_string),
            retries: self.retries,
            retry_delay: self.retry_delay.map(Text),
            max_memory: self.resources.max_memory.map(|size| size.0),
            timeout: self.timeout.map(Text),
            max_running: self.max_running,
            max_failures: self.max_failures,
            priority: self.priority,
            retention: self.retention.map(Text),
            lost_after: self.lost_after.map(Text),
        };
        let amends_settings = self.timeout.is_some()
            || self.selector.is_some()
            || self.resources.max_memory.is_some()
            || !self.resources.needs()?.is_empty();

        let Named { batch, common } = &self.named;
        let connection = Connection::open(&common.target).await?;
        let status = find(&connection.cx, batch).await?;
        let mut amendment = form.amendment(&status, retry)?;
        let has_uploads = !self.upload.is_empty() || !self.share.is_empty();
        if has_uploads {
            let (progress, warnings) = (Progress::new(common.format.output), warnings::sink());
            let uplink = connection.uplink(&progress);
            let uploads = to_path_bufs(&self.upload);
            let shared = to_path_bufs(&self.share);
            let paths = [&uploads[..], &shared];
            let replace = replace_uploads(&uplink, &status, &mut amendment, "".as_ref(), paths, &warnings);
            progress.transfer("uploaded", Box::pin(replace)).await?;
        }
        let batch = amend(&connection.cx, &status, amendment).await?;
        if has_uploads || amends_settings {
            let run = status.spec.name.split(':').next().unwrap_or_default();
            mention_schedule(&connection, run, amends_settings).await;
        }
        common.format.print(&batch, |batch| print(&format!("{}\n", views::headline(batch))))
    }
}

/// Explains that the correction of a schedule's run does not reach the later runs.
async fn mention_schedule(connection: &Connection, run: &str, amends_settings: bool) {
    let schedules = connection.cx.invoke(ListSchedules::default()).await.unwrap_or_default();
    let has_run = |it: &&ScheduleView| it.runs.iter().any(|other| other.batch.as_deref() == Some(run));
    if let Some(schedule) = schedules.iter().find(has_run) {
        let name = escape::line(&schedule.name);
        let correction = if amends_settings {
            format!(
                "run `phalanx schedule show {name} > {name}.toml`, edit that file, and run `phalanx schedule apply {name}.toml`"
            )
        } else {
            format!(
                "run `phalanx schedule show {name} | phalanx schedule apply -`, which uploads its files again"
            )
        };
        errln!(
            "phalanx: this changes only one run of schedule {name}; to correct the later ones, {correction}"
        );
    }
}

/// Suggests a retry with new settings, if the causes of a batch's or step's failures call for them.
pub(super) fn hint(Status { spec, totals, .. }: &Status, advice: &Advice<'_>) -> Option<String> {
    let has = |is_cause: fn(Cause) -> bool| totals.failures.iter().any(|group| is_cause(group.cause));
    let memory = match spec.retry_policy().max_memory {
        0 => spec.needs.get("memory").filter(|bytes| *bytes > 0.0).map(|bytes| ("memory", bytes as u64)),
        bytes => Some(("max-memory", bytes)),
    };
    let memory = memory.filter(|_| has(|cause| cause == Cause::OutOfMemory)).map(|(flag, bytes)| {
        let doubled = Resources::new().memory(bytes.div_ceil(1 << 20).saturating_mul(2 << 20));
        ("memory", format!("--{flag} {}", doubled.amount_text("memory")))
    });
    let condition = if memory.is_some() { ", if a worker has that much" } else { "" };
    let timeout = spec.timeout.filter(|_| has(|cause| cause == Cause::Timeout));
    let timeout = timeout.map(|time| ("time", format!("--timeout {}", TimeSpan(time * 2))));
    let (nouns, flags): (Vec<_>, Vec<_>) = memory.into_iter().chain(timeout).unzip();
    let retry = |flags: &str| advice.retry(&format!("{} {flags}", spec.name));
    if !flags.is_empty() {
        return Some(format!(
            "give them more {} with `{}`{condition}",
            nouns.join(" and "),
            retry(&flags.join(" "))
        ));
    }
    let has_uploads = spec.uploads().is_some() || FileTotals::of(spec)[0].is_some();
    (has_uploads && has(|cause| matches!(cause, Cause::Exit(_) | Cause::Signal(_))))
        .then(|| format!("if you correct an uploaded file, send it with `{}`", retry("--upload PATH")))
}
