//! `phalanx job describe`: shows the details of a job.

use std::time::Duration;

use clap::Args;
use phalanx::JobName;
use phalanx_operator::api::Text;
use phalanx_operator::api::jobs::{DescribeJob, JobDescription, JobInstance};

use crate::exit::Failure;
use crate::output::owner::owner_text;
use crate::output::task::command_line;
use crate::output::{FormatArguments, Table, escape, instance_name, plural, print, terminal_width};
use crate::target::Target;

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
        let job = self.target.invoke(DescribeJob { name: Text(self.job) }).await?;
        self.format.print(&job, |job| print(&text(job, terminal_width())))
    }
}

fn format_seconds(seconds: f64) -> String {
    humantime::format_duration(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)).to_string()
}

fn summary_lines(job: &JobDescription) -> Vec<String> {
    let count = job.count.to_string();
    let on_lost = match (job.on_lost.stop_after_seconds, job.on_lost.replace_after_seconds) {
        (Some(after), _) => format!("stop after {}", format_seconds(after)),
        (_, Some(after)) => format!("replace after {}", format_seconds(after)),
        (None, None) => "keep".to_owned(),
    };
    let hidden_check = if job.has_health_check { "hidden" } else { "" };
    let fields = [
        ("job", job.name.clone()),
        ("owner", owner_text(job.ownership.owner.as_deref(), job.ownership.shared)),
        ("status", job.status.clone()),
        ("reason", job.waits.clone().unwrap_or_default()),
        ("version", format!("{} (task version {})", job.version, job.task_version)),
        ("class", job.class.clone()),
        ("program", command_line(&job.program)),
        ("count", if job.stopped { format!("{count}, stopped") } else { count }),
        ("where", job.r#where.clone()),
        ("needs", job.needs.clone()),
        ("health", job.health.as_ref().map_or(hidden_check.to_owned(), ToString::to_string)),
        ("restart", restart(job)),
        ("on lost", on_lost),
    ];
    let present = fields.into_iter().filter(|(_, value)| !value.is_empty());
    present.map(|(name, value)| format!("{name:<10}{value}")).collect()
}

fn restart(JobDescription { restart, .. }: &JobDescription) -> String {
    let limit = restart.restarts_max.map_or(String::new(), |limit| {
        format!(", at most {} in {}", plural(limit, "time"), format_seconds(restart.window_seconds))
    });
    let [initial, max] = [restart.pause_initial_seconds, restart.pause_max_seconds].map(format_seconds);
    format!("{}, backoff {initial} to {max}{limit}", restart.when)
}

/// Returns an instance's state, with the result of its latest health check if it is running and has one.
fn state(job: &JobDescription, instance: &JobInstance) -> String {
    let health = match instance.healthy {
        _ if !job.has_health_check || instance.state != "running" => "",
        Some(true) => " (healthy)",
        Some(false) => " (unhealthy)",
        None => " (health unknown)",
    };
    format!("{}{health}", instance.state)
}

fn table(job: &JobDescription) -> Table {
    let mut table = Table::new(&["INSTANCE", "STATE", "ATTEMPT", "NODE", "RUN TIME", "TASK"])
        .key_columns(&["INSTANCE", "STATE", "TASK"]);
    for instance in &job.instances {
        table.row([
            instance_name(&job.name, &instance.instance),
            state(job, instance),
            instance.attempt.to_string(),
            instance.node.clone().unwrap_or_default(),
            instance.running_ms.map(|ms| format_seconds((ms / 1_000) as f64)).unwrap_or_default(),
            instance.task.clone().unwrap_or_default(),
        ]);
    }
    table
}

/// Returns the lines that describe how an instance's last attempt ended, followed by its last lines of
/// output.
fn last_exit(job: &str, instance: &JobInstance) -> Vec<String> {
    let Some(ended) = instance.ended.last() else { return Vec::new() };
    let node = ended.node.as_ref().map_or(String::new(), |node| format!(" on {node}"));
    let reason = if ended.reason.is_empty() { String::new() } else { format!(": {}", ended.reason) };
    let name = instance_name(job, &instance.instance);
    let heading = format!("{name} attempt {}{node} {}{reason}", ended.attempt, ended.state);
    let lines = ended.last_lines.iter().map(|line| format!("    {line}"));
    [heading].into_iter().chain(lines).collect()
}

fn text(job: &JobDescription, width: Option<usize>) -> String {
    let mut text = escape::lines(summary_lines(job));
    if !job.instances.is_empty() {
        text.push_str(&format!("\n{}", table(job).render_in(width, false)));
    }
    if job.more > 0 {
        text.push_str(&format!("and {} more\n", job.more));
    }
    let exits: Vec<String> =
        job.instances.iter().flat_map(|instance| last_exit(&job.name, instance)).collect();
    if !exits.is_empty() {
        text.push_str(&format!("\n{}", escape::lines(exits)));
    }
    text
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use phalanx::{
        Attempt, Class, Count, EndedAttempt, InstanceName, InstanceRecord, InstanceState, JobSpec, LostPolicy,
    };
    use phalanx_operator::JobDetails;
    use phalanx_operator::api::jobs::RunTimes;
    use serde_json::json;

    use super::*;
    use crate::output::samples::{id, received};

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
        let run_times = RunTimes::from([(InstanceName::Index(0), 61_500)]);
        let waits = Some("no worker matches: of 1 worker 1 is not ready".to_owned());
        let job = received(&JobDescription::new(&details, &run_times, waits));
        insta::assert_snapshot!(format!("{}\n{:#}", text(&job, None), json!(job)));
        insta::assert_snapshot!(table(&job).at_widths());
    }
}
