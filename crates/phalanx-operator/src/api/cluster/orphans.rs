//! Finds the running tasks of jobs that no longer exist. Unless its job was removed, such a task runs until an
//! operator decides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::{StreamExt, stream};
use phalanx::{Jobs, NodeId};
use phalanx_base::sorted::{SortedMap, SortedSet};

use crate::api::jobs::ListJobs;
use crate::api::{Context, Notice};
use crate::forms::{ASKED_AT_ONCE_MAX, ApiError, asked, shown};
use crate::{Calls, Facts, Node};

/// Returns the job of each orphaned task, by the task's full name. Covers the workers whose metrics are in
/// `facts`, and finds nothing without a quorum.
pub(super) async fn orphaned_tasks(
    cx: &Context,
    facts: &Facts,
    nodes: &[Node],
) -> Result<BTreeMap<String, String>, ApiError> {
    // Query no worker while the jobs account for all tasks.
    let supervised: u64 = facts.jobs.iter().map(|facts| u64::from(facts.job.running)).sum();
    if nodes.iter().map(|node| u64::from(node.tasks)).sum::<u64>() <= supervised {
        return Ok(BTreeMap::new());
    }
    let busy = nodes.iter().filter(|node| node.tasks > 0 && facts.metrics.contains_key(&node.node));
    let (calls, workers) = (cx.calls().await?, busy.map(|node| node.node.clone()).collect());
    let jobs = facts.jobs.iter().map(|facts| facts.job.name.to_string()).collect();
    let suspects = tasks_outside(&calls, workers, &jobs).await;
    if suspects.is_empty() {
        return Ok(BTreeMap::new());
    }
    // A job is recorded before its first task starts, and until its last task has ended. A task is therefore an
    // orphan if it runs both before and after a linearizable read that lacks its job.
    let Some(jobs) = current_jobs(cx).await? else { return Ok(BTreeMap::new()) };
    let workers = suspects.keys().map(|(worker, _)| worker.clone()).collect();
    let tasks = tasks_outside(&calls, workers, &jobs).await.into_iter();
    Ok(tasks.filter(|(task, _)| suspects.contains_key(task)).map(|((_, task), job)| (task, job)).collect())
}

/// Returns the names of all jobs, or `None` if the node's copy may be stale.
async fn current_jobs(cx: &Context) -> Result<Option<SortedSet<String>>, ApiError> {
    let is_stale = Arc::new(AtomicBool::new(false));
    let flag = is_stale.clone();
    let cx = cx.clone().with_notices(move |notice| {
        flag.fetch_or(notice == Notice::Stale, Ordering::Relaxed);
    });
    let jobs = cx.invoke(ListJobs::default()).await?;
    Ok((!is_stale.load(Ordering::Relaxed)).then(|| jobs.into_iter().map(|job| job.name).collect()))
}

/// Returns the job of each task that belongs to none of `jobs`, by worker and task name. Skips a worker that does
/// not respond.
async fn tasks_outside(
    calls: &Calls,
    workers: BTreeSet<NodeId>,
    jobs: &SortedSet<String>,
) -> SortedMap<(NodeId, String), String> {
    let queries = stream::iter(workers).map(|node| {
        let worker = asked(calls, &node);
        async move { (node, worker.tasks().await.unwrap_or_default()) }
    });
    let (mut responses, mut found) = (queries.buffer_unordered(ASKED_AT_ONCE_MAX), SortedMap::new());
    while let Some((node, tasks)) = responses.next().await {
        for task in tasks {
            let instance = task.instance.filter(|instance| Jobs::is_supervised(instance, &node));
            if let Some(instance) = instance.filter(|instance| !jobs.contains(instance.job())) {
                found.insert((node.clone(), shown(&node, &task.task)), instance.job().to_owned());
            }
        }
    }
    found
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use phalanx::{
        Config, Control, Count, Instance, JobHandler, Nothing, OperatorRole, Permissions, Secret, Signal,
        TaskContext, job_class,
    };
    use test_kit::until;

    use super::*;
    use crate::api::Text;
    use crate::api::cluster::{ListFindings, gather};
    use crate::api::jobs::{JobGoal, WaitForJob};
    use crate::{Door, Visitor};

    job_class! { struct Idle = "idle", version 1 { task: () => () } }

    impl JobHandler<Idle> for Idle {
        async fn task(&self, cx: TaskContext<Idle>, (): ()) -> Result<(), Nothing> {
            while cx.recv().await.is_some_and(|signal| !matches!(signal, Signal::Stop { .. })) {}
            Ok(())
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn tasks_of_a_missing_job_are_reported_and_stop_only_after_its_removal() {
        let builder = Control::builder("media", Secret::random()).id("c1").listen("127.0.0.1:0");
        let control = builder.config(Config::local()).job::<Idle>(Idle).start().await.unwrap();
        control.wait_ready().await.unwrap();
        let cx = Door::new(&control).context(&Visitor::new("anna", Permissions::new(OperatorRole::Read)));
        let spec = Jobs::spec::<Idle>("web".parse().unwrap(), &(), Count::Exactly(1)).unwrap();
        control.jobs().apply(spec).await.unwrap();
        let start = async |job, name| {
            let worker = control.worker(control.id()).for_instance(Instance::new(job, name, 1).unwrap());
            worker.start::<Idle>(()).await.unwrap()
        };
        let (orphan, _own) = (start("gone", "#0").await, start("own", "0").await);
        until("all tasks run", async || control.tasks().await.tasks.len() == 3).await;

        let reported = async || {
            let mut findings = cx.invoke(ListFindings {}).await.unwrap();
            findings.retain(|finding| finding.finding == "job-tasks-orphaned");
            findings
        };
        until("the orphan is reported", async || !reported().await.is_empty()).await;
        let (findings, name) = (reported().await, shown(control.id(), orphan.id()));
        assert!(
            matches!(&findings[..], [it] if it.about == ["gone"] && it.text.contains(&name)),
            "{findings:?}"
        );

        // The first list of jobs may lack one that has just been created.
        let facts = Facts { jobs: Vec::new(), ..gather(&cx).await.unwrap() };
        let nodes = cx.nodes().await.unwrap().nodes;
        let found = orphaned_tasks(&cx, &facts, &nodes).await.unwrap();
        assert_eq!(found, [(name, "gone".to_owned())].into());

        // No supervisor knows this task, as if its worker had been forgotten.
        let spec = Jobs::spec::<Idle>("old".parse().unwrap(), &(), Count::Exactly(0)).unwrap();
        let old = control.jobs().apply(spec).await.unwrap().name;
        let _leftover = start("old", "#0").await;
        control.jobs().remove(&old).await.unwrap();
        until("the leftover ends", async || control.tasks().await.tasks.len() == 3).await;

        let remove = async |role, job: &str| {
            let cx = Door::new(&control).context(&Visitor::new("anna", Permissions::new(role)));
            cx.remove_job(job.parse().unwrap()).await.is_ok()
        };
        assert!(!remove(OperatorRole::Run, "gone").await && !remove(OperatorRole::Admin, "own").await);
        assert!(remove(OperatorRole::Admin, "gone").await);
        cx.invoke(WaitForJob { name: Text("gone".parse().unwrap()), goal: JobGoal::Gone, timeout: None })
            .await
            .unwrap();
        assert_eq!(control.tasks().await.tasks.len(), 2);
        orphan.output().await.unwrap();
        // A task that is younger than the removal belongs to a later job, whose records were lost.
        let (_younger, marker) = (start("gone", "#1").await, start("marker", "#0").await);
        assert!(remove(OperatorRole::Admin, "marker").await);
        marker.output().await.unwrap();
        assert_eq!(control.tasks().await.tasks.len(), 3);
    }
}
