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
    let now = present(client, &spec.name).await?;
    let difference = Difference::of(now.as_ref(), spec);
    match format {
        Format::Json => print_json(&json!({
            "name": difference.name.as_str(),
            "change": difference.change.word(),
            "difference": difference.lines,
        })),
        Format::Table => print(&format!("{}{}\n", difference.lines, difference.words())),
    }
}

async fn present(client: &mut Client, name: &JobName) -> Result<Option<JobSpec>, Failure> {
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
    fn word(self) -> &'static str {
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
    fn of(now: Option<&JobSpec>, new: JobSpec) -> Self {
        let (name, parallel) = (new.name.clone(), new.update.max_parallel);
        let text = file_of(&new).text;
        let Some(now) = now else {
            let lines = lines("", &text);
            return Self { name, change: Change::Create, lines, parallel };
        };
        let after = new.after(now);
        let change = match after.task_version == now.task_version {
            _ if JobSpec { version: now.version, ..after.clone() } == *now => Change::Nothing,
            true if !after.stopped && after.on_lost.stop_after() != now.on_lost.stop_after() => {
                Change::Replace
            }
            true => Change::Update,
            false if now.stopped => Change::Start,
            false => Change::Replace,
        };
        Self { name, change, lines: lines(&file_of(now).text, &text), parallel }
    }

    fn words(&self) -> String {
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

fn lines(now: &str, new: &str) -> String {
    TextDiff::from_lines(now, new).unified_diff().header("now", "then").to_string()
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
    fn a_change_says_whether_tasks_are_replaced() {
        let now = spec(3, "sh");
        let change = |new| Difference::of(Some(&now), new);
        let Difference { change: word, lines, .. } = change(spec(5, "sh"));
        assert_eq!(word, Change::Update);
        assert!(
            lines.starts_with("--- now\n+++ then\n") && lines.contains("\n-count = 3\n+count = 5\n"),
            "{lines}"
        );
        assert_eq!(change(spec(3, "bash")).change, Change::Replace);
        let same = change(spec(3, "sh"));
        assert_eq!((same.change, same.lines.as_str()), (Change::Nothing, ""));
        let new = Difference::of(None, spec(3, "sh"));
        assert_eq!((new.change, new.words().as_str()), (Change::Create, "web would be created."));
        assert!(new.lines.contains("\n+program = \"sh\"\n"), "{}", new.lines);
    }
}
