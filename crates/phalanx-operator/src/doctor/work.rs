//! Whether workers are there, and get on with their work.

use super::{Facts, Finding, JobFacts, named};

/// Workers that went without a word.
pub(super) fn missing_workers(facts: &Facts) -> Vec<Finding> {
    let missing: Vec<String> = facts.missing.iter().map(|missing| missing.node.to_string()).collect();
    if missing.is_empty() {
        return Vec::new();
    }
    let words = format!("These workers went without a word, and are not back: {}.", named(&missing));
    let remedy = "Start them again, or repair the way to them. Forget those that will not come back by `phalanx node forget`.";
    vec![Finding::new("workers-missing", missing, words, remedy)]
}

/// Jobs that lack instances, have failed, or whose update is paused.
pub(super) fn short_jobs(facts: &Facts) -> Vec<Finding> {
    let finding = |JobFacts { job, waits }: &JobFacts| {
        let name = &job.name;
        let why = waits.as_ref().map_or_else(String::new, |waits| format!(": {waits}"));
        let (code, words, remedy) = match job.status.as_str() {
            "placing" | "degraded" => {
                let wanted = job.desired.map_or_else(|| "its per-node".to_owned(), |count| count.to_string());
                let words = format!("Job {name}: {} of {wanted} instances are running{why}.", job.running);
                (
                    "job-short",
                    words,
                    format!("`phalanx job describe {name}` shows each instance and its last error."),
                )
            }
            "failed" => {
                let remedy = format!(
                    "Read `phalanx job logs {name}`, fix the cause, and retry with `phalanx job start {name}`."
                );
                ("job-failed", format!("Job {name} has failed{why}."), remedy)
            }
            "paused" => {
                let remedy = format!(
                    "Apply a corrected or the previous job file, or resume with `phalanx job start {name}`."
                );
                ("job-update-paused", format!("Job {name} is paused{why}."), remedy)
            }
            _ => return None,
        };
        Some(Finding::new(code, vec![name.to_string()], words, &remedy))
    };
    facts.jobs.iter().filter_map(finding).collect()
}

/// Handlers that block the threads for the user's code.
pub(super) fn blocking_handlers(facts: &Facts) -> Vec<Finding> {
    let blocked = facts.nodes_where("phalanx_user_threads_spare", &[], |sum| sum > 0.0);
    if blocked.is_empty() {
        return Vec::new();
    }
    let words = format!("Handlers block all threads for the user's code on {}.", named(&blocked));
    let remedy = "Ask the developers of these handlers to run what blocks apart from them.";
    vec![Finding::new("handlers-block", blocked, words, remedy)]
}

/// Events of tasks that found no room.
pub(super) fn lost_events(facts: &Facts) -> Vec<Finding> {
    let losing = facts.nodes_where("phalanx_events_lost_total", &[], |sum| sum > 0.0);
    if losing.is_empty() {
        return Vec::new();
    }
    let words = format!("Tasks told more events than there was room for on {}.", named(&losing));
    let remedy = "Let them tell less, or let handlers of events be quicker.";
    vec![Finding::new("events-lost", losing, words, remedy).past()]
}
