//! `phalanx job describe`: shows the details of a job.

use std::time::Duration;

use clap::Args;
use phalanx::{Count, InstanceRecord, JobName, JobSpec, Jobs, LostPolicy};
use phalanx_operator::JobDetails;

use crate::exit::Failure;
use crate::output::task::command_line;
use crate::output::{Format, FormatArguments, Table, escape, print, print_json, terminal_width};
use crate::target::Target;
use phalanx_operator::forms::{self, Ages, ages, health_words, program, reason, shown};

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx job describe shop/web")]
pub(crate) struct Describe {
    /// Name of the job
    job: JobName,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Describe {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (mut client, calls) = self.target.client_and_calls().await?;
        let details = client.job(self.job).await?;
        let wait_reason = reason(&mut client, &details).await?;
        let ages = ages(&calls, &details.instances).await;
        match self.format.output {
            Format::Json => print_json(&forms::job(&details, &ages, wait_reason.as_deref())),
            Format::Table => print(&text(&details, &ages, wait_reason.as_deref(), terminal_width())),
        }
    }
}

fn format_duration(time: Duration) -> String {
    humantime::format_duration(time).to_string()
}

fn summary_lines(details: &JobDetails, wait_reason: Option<&str>) -> Vec<String> {
    let spec = &details.spec;
    let mut lines = Vec::new();
    let mut field = |name: &str, value: String| lines.push(format!("{name:<10}{value}"));
    field("job", spec.name.to_string());
    field("status", details.status.clone());
    if let Some(wait_reason) = wait_reason {
        field("reason", wait_reason.to_owned());
    }
    field("version", format!("{} (task version {})", spec.version, spec.task_version));
    field("class", format!("{}/{}", spec.class.name, spec.class.version));
    let runs = program(spec);
    if !runs.is_empty() {
        field("program", command_line(&runs));
    }
    let count = match spec.count {
        Count::Exactly(count) => count.to_string(),
        Count::PerNode => "per-node".to_owned(),
    };
    field("count", if spec.stopped { format!("{count}, stopped") } else { count });
    let selector = spec.requirements.selector.of_labels().to_string();
    if !selector.is_empty() {
        field("where", selector);
    }
    if let Some(health) = health_words(spec) {
        field("health", health);
    }
    field("restart", restart(spec));
    field(
        "on lost",
        match spec.on_lost {
            LostPolicy::Keep => "keep".to_owned(),
            LostPolicy::StopAfter(after) => format!("stop after {}", format_duration(after)),
            LostPolicy::Replace { lost_after } => format!("replace after {}", format_duration(lost_after)),
        },
    );
    lines
}

fn restart(spec: &JobSpec) -> String {
    let restart = &spec.restart;
    let limit = restart.restarts_max.map_or(String::new(), |limit| {
        format!(", at most {} in {}", crate::output::plural(limit, "time"), format_duration(restart.window))
    });
    let backoff =
        format!("{} to {}", format_duration(restart.pause_initial), format_duration(restart.pause_max));
    format!("{}, backoff {backoff}{limit}", forms::when(restart.when))
}

fn table(instances: &[InstanceRecord], ages: &Ages) -> Table {
    let mut table = Table::new(&["INSTANCE", "STATE", "ATTEMPT", "NODE", "RUN TIME", "TASK"])
        .key_columns(&["INSTANCE", "STATE", "TASK"]);
    for record in instances {
        let node = record.place.as_ref().map(|placement| placement.node.to_string()).unwrap_or_default();
        let age = ages.get(&record.instance).map(|ms| format_duration(Duration::from_secs(ms / 1_000)));
        let task = record
            .place
            .as_ref()
            .zip(Jobs::task(record))
            .map(|(placement, task)| shown(&placement.node, &task));
        table.row([
            crate::output::instance_name(&record.job, &record.instance),
            record.state.to_string(),
            record.attempt.to_string(),
            node,
            age.unwrap_or_default(),
            task.unwrap_or_default(),
        ]);
    }
    table
}

/// Returns the lines that describe how an instance's last attempt ended, followed by its last lines of
/// output.
fn last_exit(record: &InstanceRecord) -> Vec<String> {
    // Skip attempts that were refused for lack of capacity: the summary already shows that the job is
    // waiting.
    let Some(ended) = record.ended.iter().rfind(|ended| !ended.found_no_room()) else { return Vec::new() };
    let node = ended.node.as_ref().map_or(String::new(), |node| format!(" on {node}"));
    let reason = if ended.reason.is_empty() { String::new() } else { format!(": {}", ended.reason) };
    let heading = format!(
        "{} attempt {}{node} {}{reason}",
        crate::output::instance_name(&record.job, &record.instance),
        ended.attempt,
        ended.state
    );
    let lines = ended.last_lines.iter().map(|line| format!("    {line}"));
    [heading].into_iter().chain(lines).collect()
}

fn text(details: &JobDetails, ages: &Ages, wait_reason: Option<&str>, width: Option<usize>) -> String {
    let mut text = escape::lines(summary_lines(details, wait_reason));
    if !details.instances.is_empty() {
        text.push_str(&format!("\n{}", table(&details.instances, ages).render_in(width, false)));
    }
    if details.more > 0 {
        text.push_str(&format!("and {} more\n", details.more));
    }
    let exits: Vec<String> = details.instances.iter().flat_map(last_exit).collect();
    if !exits.is_empty() {
        text.push_str(&format!("\n{}", escape::lines(exits)));
    }
    text
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use phalanx::{Attempt, Class, EndedAttempt, InstanceName, InstanceState};

    use super::*;
    use crate::output::samples::id;

    fn record(index: u32, state: InstanceState, ended: Vec<EndedAttempt>) -> InstanceRecord {
        InstanceRecord {
            job: "shop/web".parse().unwrap(),
            instance: InstanceName::Index(index),
            attempt: Attempt(ended.len() as u64 + 1),
            revision: 4,
            state,
            task_version: 2,
            place: None,
            failures: 1,
            replaces_lost: false,
            ended,
        }
    }

    #[test]
    fn job_description_includes_the_last_exit_of_each_instance() {
        let class = Class { name: "process".into(), version: 1 };
        let mut spec = JobSpec::new("shop/web".parse().unwrap(), class, Bytes::new(), Count::Exactly(2));
        spec.requirements.selector = "gpu && !spot".parse().unwrap();
        spec.restart.restarts_max = Some(5);
        spec.on_lost = LostPolicy::Replace { lost_after: Duration::from_secs(30) };
        let ended = EndedAttempt {
            attempt: Attempt(1),
            task_version: 2,
            node: Some(id("worker-1")),
            state: InstanceState::Failed,
            was_asked: false,
            counts: true,
            may_run: false,
            reason: "it has ended with an error of its class".into(),
            last_lines: vec!["out of \u{1b}[2Jpaper".into(), "exit code 7".into()],
        };
        let instances = vec![
            record(0, InstanceState::Running, Vec::new()),
            record(1, InstanceState::Pending, vec![ended]),
        ];
        let details = JobDetails { spec, status: "degraded".into(), instances, more: 7 };
        let ages = Ages::from([(InstanceName::Index(0), 61_500)]);
        let wait_reason = Some("no worker matches: of 1 worker 1 is not ready");
        let view = forms::job(&details, &ages, wait_reason);
        insta::assert_snapshot!(format!("{}\n{view:#}", text(&details, &ages, wait_reason, None)));
        insta::assert_snapshot!(table(&details.instances, &ages).at_widths());
    }
}
