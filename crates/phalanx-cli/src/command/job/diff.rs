//! `phalanx job apply --dry-run`: shows what a job file would change.

use phalanx_operator::api::jobs::{JobDiff, JobEffect};
use serde_json::json;
use similar::TextDiff;

use crate::exit::Failure;
use crate::output::{Format, print, print_json};

pub(super) fn print_diff(diff: &JobDiff, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => {
            print_json(&json!({"name": diff.name, "change": diff.change, "difference": lines(diff)}))
        }
        Format::Table => print(&format!("{}{}\n", lines(diff), summary(diff))),
    }
}

fn summary(JobDiff { name, change, max_parallel, .. }: &JobDiff) -> String {
    match change {
        JobEffect::Create => format!("{name} would be created."),
        JobEffect::None => format!("{name} is unchanged."),
        JobEffect::Update => format!("{name} would be updated, and its tasks would keep running."),
        JobEffect::Start => format!("{name} would be updated, and its tasks would start."),
        JobEffect::Replace => {
            format!("{name} would be updated, and its tasks would be replaced, {max_parallel} at a time.")
        }
        JobEffect::Resume => format!("{name} is unchanged, but its paused update would resume."),
        JobEffect::Unknown => format!(
            "The task definition of {name} was not compared, because you lack permission to run its job class."
        ),
    }
}

/// Returns the differences in unified diff format, or an empty string if there are none.
fn lines(diff: &JobDiff) -> String {
    let (current, new) = (diff.current_file.as_str(), diff.new_file.as_str());
    TextDiff::from_lines(current, new).unified_diff().header("now", "then").to_string()
}

#[cfg(all(test, feature = "process"))]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use phalanx::{Count, JobSpec, Jobs};
    use phalanx_drivers::process::{Process, Run};

    use super::*;

    fn spec(count: u32, program: &str) -> JobSpec {
        let run = Run::new(program).must_succeed().without_output_events();
        Jobs::spec::<Process>("web".parse().unwrap(), &run, Count::Exactly(count)).unwrap()
    }

    #[test]
    fn diff_reports_whether_tasks_are_replaced() {
        let current = spec(3, "sh");
        let diff = |new| JobDiff::new(Some(&current), new);
        let scaled = diff(spec(5, "sh"));
        assert_eq!(scaled.change, JobEffect::Update);
        let text = lines(&scaled);
        assert!(
            text.starts_with("--- now\n+++ then\n") && text.contains("\n-count = 3\n+count = 5\n"),
            "{text}"
        );
        assert_eq!(diff(spec(3, "bash")).change, JobEffect::Replace);
        let same = diff(spec(3, "sh"));
        assert_eq!((same.change, lines(&same).as_str()), (JobEffect::None, ""));
        let new = JobDiff::new(None, spec(3, "sh"));
        assert_eq!((new.change, summary(&new).as_str()), (JobEffect::Create, "web would be created."));
        assert!(lines(&new).contains("\n+program = \"sh\"\n"), "{new:?}");
    }

    #[test]
    fn hidden_task_definition_is_not_reported_as_a_difference() {
        let redacted = JobSpec { body: bytes::Bytes::new(), ..spec(3, "sh") };
        let same = JobDiff::new(Some(&redacted), spec(3, "sh"));
        assert_eq!((same.change, lines(&same).as_str()), (JobEffect::Unknown, ""));
        let scaled = lines(&JobDiff::new(Some(&redacted), spec(5, "sh")));
        assert!(scaled.contains("\n+count = 5\n") && !scaled.contains("program"), "{scaled}");
    }
}
