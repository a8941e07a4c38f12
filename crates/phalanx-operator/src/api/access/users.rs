//! The assignment of logins to users, and the work that a user has left running.

use std::time::Duration;

use phalanx::NodeId;
use phalanx::OperatorRole::Admin;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::api::batches::ListBatches;
use crate::api::jobs::ListJobs;
use crate::api::schedules::ListSchedules;
use crate::api::tasks::ListTasks;
use crate::api::{ApiOperation, Context, Spec, Text};
use crate::doctor::name_list;
use crate::forms::ApiError;

/// The limits on the search for a user's work, which queries the workers.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(15);
const TASKS_MAX: usize = 1_000;

/// The part of [`InviteOperator`](super::InviteOperator) that makes a login act for a user.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct AssignUser {
    pub(super) name: Text<NodeId>,
    pub(super) user: Text<NodeId>,
}

impl ApiOperation for AssignUser {
    const SPEC: Spec = Spec::post("assign_user", "certificate/user", Admin);
    type Response = ();

    fn subject(&self) -> String {
        format!("{} {}", self.name, self.user)
    }

    async fn run(self, cx: &Context) -> Result<(), ApiError> {
        Ok(cx.control()?.certificates().set_user(&self.name, &self.user).await?)
    }
}

/// Work that continues without its owner.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ActiveWork {
    /// One of job, batch, schedule and task. The tasks of jobs are not listed.
    pub kind: String,
    pub name: String,
    pub owner: String,
}

/// Returns the unfinished work of `owners`, and warns if some may be missing.
pub(super) async fn active_work(cx: &Context, owners: &[String]) -> Vec<ActiveWork> {
    let mut found = Vec::new();
    let searched = timeout(SEARCH_TIMEOUT, Box::pin(search(&cx.detached(), owners, &mut found))).await;
    if let Err(error) = searched.unwrap_or_else(|_| Err(ApiError::failed("the search has timed out"))) {
        cx.warn(format!("the list of active work may be incomplete: {}", error.message));
    }
    found
}

async fn search(cx: &Context, owners: &[String], found: &mut Vec<ActiveWork>) -> Result<(), ApiError> {
    let mut add = |kind: &str, name, owner: Option<String>, is_active: bool| {
        let owner = owner.filter(|owner| is_active && owners.contains(owner));
        found.extend(owner.map(|owner| ActiveWork { kind: kind.to_owned(), name, owner }));
    };
    for job in cx.invoke(ListJobs::default()).await? {
        let has_ended = job.running == 0 && matches!(&*job.status, "complete" | "failed" | "stopped");
        add("job", job.name, job.ownership.owner, !has_ended);
    }
    for batch in cx.invoke(ListBatches::default()).await? {
        let has_ended = matches!(&*batch.state, "succeeded" | "failed" | "cancelled");
        add("batch", batch.name, Some(batch.owner), !has_ended);
    }
    for schedule in cx.invoke(ListSchedules { after: None, limit: None }).await? {
        add("schedule", schedule.name, Some(schedule.owner), schedule.state == "active");
    }
    let mut gap = None;
    for owner in owners {
        let query = ListTasks { owner: Some(owner.clone()), limit: Some(TASKS_MAX), ..ListTasks::default() };
        let list = cx.invoke(query).await?;
        if !list.silent.is_empty() {
            gap = Some(format!("these nodes did not list their tasks: {}", name_list(&list.silent)));
        } else if list.tasks.len() == TASKS_MAX {
            gap = Some(format!("{owner} has {TASKS_MAX} tasks or more; see `phalanx task ls`"));
        }
        list.tasks.into_iter().for_each(|task| add("task", task.task, task.owner, task.instance.is_none()));
    }
    gap.map_or(Ok(()), |gap| Err(ApiError::failed(gap)))
}
