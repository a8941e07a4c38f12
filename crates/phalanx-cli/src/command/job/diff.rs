//! `phalanx job apply --dry-run`: shows what a job file would change.

use phalanx::{JobName, JobSpec};
use phalanx_operator::forms::file_of;
use phalanx_operator::{AskError, Client, FailureKind};
use serde_json::json;
use similar::TextDiff;

use crate::exit::Failure;
use crate::output::{Format, print, print_json};

/// Prints the differences between `spec` and the job in the cluster, without changing anything.
pub(super) async fn compare(client: &mut Client, spec: JobSpec, format: Format) -> Result<(), Failure> {
    let current = current_spec(client, &spec.name).await?;
    let difference = Difference::of(current.as_ref(), spec);
    match format {
        Format::Json => print_json(&json!({
            "name": difference.name.as_str(),
            "change": difference.change.as_str(),
            "difference": difference.lines,
        })),
        Format::Table => print(&format!("{}{}\n", difference.lines, difference.summary())),
    }
}

async fn current_spec(client: &mut Client, name: &JobName) -> Result<Option<JobSpec>, Failure> {
    match client.job(name.clone()).await {
        Ok(details) => Ok(Some(details.spec)),
        Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The effect that applying a job file would have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    /// The job does not exist and would be created.
    Create,
    /// The job would not change.
    Nothing,
    /// The job would change without restarting its tasks.
    Update,
    /// The job is stopped and would start.
    Start,
    /// The job's tasks would be replaced by a rolling update.
    Replace,
}

impl Change {
    fn as_str(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Nothing => "none",
            Self::Update => "update",
            Self::Start => "start",
            Self::Replace => "replace",
        }
    }
}

struct Difference {
    name: JobName,
    change: Change,
    /// The differences in unified diff format. Empty if there are none.
    lines: String,
    parallel: u32,
}

impl Difference {
    fn of(current: Option<&JobSpec>, new: JobSpec) -> Self {
        let (name, parallel) = (new.name.clone(), new.update.max_parallel);
        let text = file_of(&new).text;
        let Some(current) = current else {
            let lines = lines("", &text);
            return Self { name, change: Change::Create, lines, parallel };
        };
        let after = new.after(current);
        let change = match after.task_version == current.task_version {
            _ if JobSpec { version: current.version, ..after.clone() } == *current => Change::Nothing,
            true if !after.stopped && after.on_lost.stop_after() != current.on_lost.stop_after() => {
                Change::Replace
            }
            true => Change::Update,
            false if current.stopped => Change::Start,
            false => Change::Replace,
        };
        Self { name, change, lines: lines(&file_of(current).text, &text), parallel }
    }

    fn summary(&self) -> String {
        let Self { name, parallel, .. } = self;
        match self.change {
            Change::Create => format!("{name} would be created."),
            Change::Nothing => format!("{name} is unchanged."),
            Change::Update => format!("{name} would be updated, and its tasks would keep running."),
            Change::Start => format!("{name} would be updated, and its tasks would start."),
            Change::Replace => {
                format!("{name} would be updated, and its tasks would be replaced, {parallel} at a time.")
            }
        }
    }
}

fn lines(current: &str, new: &str) -> String {
    TextDiff::from_lines(current, new).unified_diff().header("now", "then").to_string()
}

#[cfg(all(test, feature = "process"))]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use phalanx::{Count, Jobs};
    use phalanx_drivers::process::{Process, Run};

    use super::*;

    fn spec(count: u32, program: &str) -> JobSpec {
        let run = Run::new(program).must_succeed().without_output_events();
        Jobs::spec::<Process>("web".parse().unwrap(), &run, Count::Exactly(count)).unwrap()
    }

    #[test]
    fn diff_reports_whether_tasks_are_replaced() {
        let current = spec(3, "sh");
        let change = |new| Difference::of(Some(&current), new);
        let Difference { change: effect, lines, .. } = change(spec(5, "sh"));
        assert_eq!(effect, Change::Update);
        assert!(
            lines.starts_with("--- now\n+++ then\n") && lines.contains("\n-count = 3\n+count = 5\n"),
            "{lines}"
        );
        assert_eq!(change(spec(3, "bash")).change, Change::Replace);
        let same = change(spec(3, "sh"));
        assert_eq!((same.change, same.lines.as_str()), (Change::Nothing, ""));
        let new = Difference::of(None, spec(3, "sh"));
        assert_eq!((new.change, new.summary().as_str()), (Change::Create, "web would be created."));
        assert!(new.lines.contains("\n+program = \"sh\"\n"), "{}", new.lines);
    }
}
