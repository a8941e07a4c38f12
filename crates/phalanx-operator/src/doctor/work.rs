//! Checks for missing workers, unhealthy jobs, stalled batches, orphaned tasks and overloaded handlers.

use phalanx_base::sorted::SortedMap;

use super::{Facts, Finding, JobFacts, name_list};
#[cfg(feature = "json")]
use crate::api::batches::BatchView;

/// Reports workers that disconnected without leaving gracefully.
pub(super) fn missing_workers(facts: &Facts) -> Vec<Finding> {
    let missing: Vec<String> = facts.missing.iter().map(|missing| missing.node.to_string()).collect();
    if missing.is_empty() {
        return Vec::new();
    }
    let description =
        format!("These workers disconnected unexpectedly and have not returned: {}.", name_list(&missing));
    let remedy = "Restart them, or repair the network to them. Use `phalanx node forget` for any that will not \
         return.";
    vec![Finding::new("workers-missing", missing, description, remedy)]
}

/// Reports secrets in the vault that no task can get.
pub(super) fn unreadable_secrets(facts: &Facts) -> Vec<Finding> {
    let names = &facts.unreadable_secrets;
    if names.is_empty() {
        return Vec::new();
    }
    let description = format!(
        "These secrets cannot be decrypted, so no task that uses them can start: {}.",
        name_list(names)
    );
    let remedy = "Store them again, or add the earlier cluster secret as the second line of the secret file. \
         `phalanx vault ls` shows their jobs.";
    vec![Finding::new("vault-unreadable", names.clone(), description, remedy)]
}

/// Reports jobs that lack instances, have failed, or have a paused update.
pub(super) fn unhealthy_jobs(facts: &Facts) -> Vec<Finding> {
    let finding = |JobFacts { job, waits }: &JobFacts| {
        let name = &job.name;
        let why = waits.as_ref().map_or_else(String::new, |waits| format!(": {waits}"));
        let (code, description, remedy) = match job.status.as_str() {
            "placing" | "degraded" => {
                let wanted = job.desired.map_or_else(|| "its per-node".to_owned(), |count| count.to_string());
                let description =
                    format!("Job {name}: {} of {wanted} instances are running{why}.", job.running);
                (
                    "job-short",
                    description,
                    format!("Run `phalanx job describe {name}` to see each instance and its last error."),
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
        Some(Finding::new(code, vec![name.to_string()], description, &remedy))
    };
    facts.jobs.iter().filter_map(finding).collect()
}

/// Reports each job that no longer exists, but still has running tasks.
pub(super) fn orphaned_tasks(facts: &Facts) -> Vec<Finding> {
    let mut jobs: SortedMap<&String, Vec<String>> = SortedMap::new();
    for (task, job) in &facts.orphaned_tasks {
        jobs.entry(job).or_default().push(task.clone());
    }
    let finding = |(job, tasks): (&String, Vec<String>)| {
        let description =
            format!("Job {job} no longer exists, but these of its tasks still run: {}.", name_list(&tasks));
        let remedy = "If you still need the job, apply its job file again, which replaces the tasks one by one. \
             Otherwise, stop them all with `phalanx job rm JOB`, which needs the admin role.";
        Finding::new("job-tasks-orphaned", vec![job.clone()], description, remedy)
    };
    jobs.into_iter().map(finding).collect()
}

/// Reports each batch that cannot make progress.
#[cfg(feature = "json")]
pub(super) fn stalled_batches(facts: &Facts) -> Vec<Finding> {
    let finding = |(name, batch): (&String, &BatchView)| {
        let description = format!("Batch {name} makes no progress. {}", batch.waiting.join(" "));
        let remedy = if batch.saving_blocked {
            let whole = batch.pipeline.as_ref().unwrap_or(name);
            format!(
                "Remove that cause, and the batch continues by itself. Or run `phalanx batch cancel {whole}`."
            )
        } else if batch.at_quota {
            format!(
                "Run `phalanx usage` to see the quota of {}. Free some of it, have an admin raise it with `phalanx \
                 quota set`, or cancel the batch.",
                batch.owner
            )
        } else {
            format!(
                "Run `phalanx batch describe {name}` to see what its items need. Add or repair workers, or cancel \
                 the batch."
            )
        };
        Finding::new("batch-stalled", vec![name.clone()], description, &remedy)
    };
    facts.stalled_batches.iter().map(finding).collect()
}

pub(super) fn schedule_problems(facts: &Facts) -> Vec<Finding> {
    let finding = |[name, kind, text, remedy]: &[String; 4]| {
        let description = format!("Schedule {name} needs attention: {text}.");
        Finding::new(&format!("schedule-{kind}"), vec![name.clone()], description, remedy)
    };
    let mut findings: Vec<_> = facts.schedule_problems.iter().map(finding).collect();
    // The list fails if a schedule is damaged, or if the node is overloaded.
    let nodes = facts.nodes_where("phalanx_schedule_problem", &["stalled"], |count| count > 0.0);
    if findings.is_empty() && !nodes.is_empty() {
        let description = format!("A schedule that is assigned to {} starts no runs.", name_list(&nodes));
        findings.push(Finding::new("schedule-stalled", nodes, description, "Run `phalanx schedule ls`."));
    }
    findings
}

/// Reports a check that did not complete, so that its silence is not taken for health.
pub(super) fn unchecked(facts: &Facts) -> Vec<Finding> {
    let finding = |subject| {
        let description = format!("Could not check {subject}: the query failed or timed out.");
        let remedy = "Fix any other findings, and run `phalanx doctor` again.";
        Finding::new("check-incomplete", Vec::new(), description, remedy)
    };
    facts.unchecked.map(finding).into_iter().collect()
}

/// Reports the batches whose files lack replicas, or else the control nodes that know of such batches.
pub(super) fn batch_files(facts: &Facts) -> Vec<Finding> {
    let finding = |code, problem: &str, batches: &[String], metric: Option<&str>, remedy| {
        if !batches.is_empty() {
            let description = format!("Files of these batches {problem}: {}.", name_list(batches));
            return Some(Finding::new(code, batches.to_vec(), description, remedy));
        }
        if facts.are_files_audited {
            return None;
        }
        let nodes = facts.nodes_where(metric?, &[], |count| count > 0.0);
        let description = format!("Files of batches {problem}, as reported by {}.", name_list(&nodes));
        (!nodes.is_empty()).then(|| Finding::new(code, nodes, description, remedy))
    };
    let lost = "If a removed control node still has its data, start it, and run `phalanx remove NODE` again. \
         If a forgotten storage worker is back, run `phalanx node store NODE`. `phalanx batch retry NAME` \
         makes lost results again from their inputs. If a backup has the files, `phalanx backup restore` returns \
         them, but also resets the state. Otherwise remove the batch, and submit it again.";
    let unavailable = "Start the missing control nodes and storage workers.";
    let short = "Keep the nodes running until repair has finished. Start the missing control nodes, or remove them \
         with `phalanx remove NODE`, and check their disk space. If you use storage workers, `phalanx node store` \
         must list three that are ready.";
    let findings = [
        finding("batch-files-lost", "are lost", &facts.lost_files, Some("phalanx_batch_files_lost"), lost),
        finding(
            "batch-files-unavailable",
            "are on no reachable node",
            &facts.unavailable_files,
            None,
            unavailable,
        ),
        finding(
            "batch-files-short",
            "have too few copies",
            &facts.short_files,
            Some("phalanx_batch_files_short"),
            short,
        ),
    ];
    findings.into_iter().flatten().collect()
}

/// Reports storage workers that cannot store or serve all their files.
pub(super) fn storage_workers(facts: &Facts) -> Vec<Finding> {
    let reporters = |state| facts.nodes_where("phalanx_batch_storage_workers", &[state], |count| count > 0.0);
    let states = Vec::from_iter(
        ["unreachable", "full", "damaged"].into_iter().filter(|it| !reporters(*it).is_empty()),
    );
    let Some(first) = states.first() else { return Vec::new() };
    let description = format!("Storage workers are {}.", states.join(" or "));
    let remedy = "`phalanx node store` names them. Start an unreachable worker with `store-files` set, or run \
         `phalanx node forget NODE` if it will not return. For a full one, remove old batches, free its disk or \
         raise `store-files`. Check the disk of a damaged one.";
    vec![Finding::new("storage-workers-degraded", reporters(first), description, remedy)]
}

/// Reports control nodes that have found a batch's files damaged.
pub(super) fn damaged_batch_files(facts: &Facts) -> Vec<Finding> {
    let nodes = facts.nodes_where("phalanx_batch_files_damaged", &[], |count| count > 0.0);
    if nodes.is_empty() {
        return Vec::new();
    }
    let description = format!("Files of batches were found damaged on {}.", name_list(&nodes));
    let remedy = "Check the node's disk; its log names the batches. Damaged files are replaced from other \
         nodes, and reported as lost only if none has a copy. This finding ends when the batches expire or are removed.";
    vec![Finding::new("batch-files-damaged", nodes, description, remedy).past()]
}

/// Reports nodes on which all threads for application code are blocked, or get no processor time.
pub(super) fn blocking_handlers(facts: &Facts) -> Vec<Finding> {
    let blocked = facts.nodes_where("phalanx_user_threads_spare", &[], |sum| sum > 0.0);
    if blocked.is_empty() {
        return Vec::new();
    }
    let description = format!("All application threads have stalled on {}.", name_list(&blocked));
    let remedy = "If the machine is overloaded, reduce its load. If the node runs your own Rust handlers, move their \
         blocking work to a separate thread.";
    vec![Finding::new("handlers-block", blocked, description, remedy)]
}

/// Reports task events that were dropped because an outbox was full.
pub(super) fn lost_events(facts: &Facts) -> Vec<Finding> {
    let losing = facts.nodes_where("phalanx_events_lost_total", &[], |sum| sum > 0.0);
    if losing.is_empty() {
        return Vec::new();
    }
    let description = format!(
        "Task events were dropped on {}, because tasks emitted them faster than they were handled.",
        name_list(&losing)
    );
    let remedy = "Make the tasks emit fewer events, or make the event handlers faster.";
    vec![Finding::new("events-lost", losing, description, remedy).past()]
}
