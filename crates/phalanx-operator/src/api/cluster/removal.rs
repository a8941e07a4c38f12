//! The removal of a control node, with its progress and its report of lost files.

use std::pin::pin;
use std::time::Duration;

use phalanx::OperatorRole::Admin;
use phalanx::{Control, NodeId};
use phalanx_batch::internal::{CopyProgress, FileLosses, Handover};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::api::{ApiOperation, Context, Notice, Spec, Text};
use crate::forms::{ApiError, Size};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// How long the command waits for the successor of a removed leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of names in a warning. The response has all of them.
const NAMES_MAX: usize = 100;

/// Remove a control node. If it runs, its files are copied to the other control nodes first.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveControlNode {
    /// The name of the control node.
    pub name: Text<NodeId>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemovedNode {
    pub node: String,
    pub removed: bool,
    /// If the node was down, the batches, pipelines, schedules and artifacts that have lost files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// The reasons to doubt that all files are safe.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl ApiOperation for RemoveControlNode {
    const SPEC: Spec =
        Spec::post("remove_control_node", "cluster/remove", Admin).audited_as("remove").about("name");
    type Response = RemovedNode;

    async fn run(self, cx: &Context) -> Result<RemovedNode, ApiError> {
        let node = self.name.0;
        let mut removed =
            RemovedNode { node: node.to_string(), removed: true, lost: Vec::new(), warnings: Vec::new() };
        let Some(service) = cx.service() else {
            // A node that is too old for operations stores no files.
            cx.client().await?.remove(node).await?;
            return Ok(removed);
        };

        let progress = watch::Sender::default();
        let removal = Box::pin(service.remove(&node, &progress));
        let handover = with_progress(cx, &format!("copying the files of {node}"), &progress, removal).await?;
        wait_for_leader(cx.control()?, &node).await;

        match handover {
            Handover::Complete => {
                let done = *progress.borrow();
                if done.total_bytes > 0 {
                    let size = Size(done.total_bytes);
                    let line = format!("{node} is removed, and other control nodes have its files ({size})");
                    report(cx, done, line, true);
                }
            }
            Handover::NodeIsDown => recover_files(cx, &node, &mut removed).await?,
        }
        Ok(removed)
    }
}

/// Waits briefly until a remaining node leads the cluster state, so that the operator's next command succeeds.
async fn wait_for_leader(control: &Control, removed: &NodeId) {
    if control.consensus().group().is_none() {
        return;
    }
    let mut status = control.consensus().status_changes();
    let elected = status.wait_for(|now| now.leader.as_ref().is_some_and(|leader| leader != removed));
    drop(timeout(ELECTION_TIMEOUT, elected).await);
}

/// Replaces the copies of a node that was down, and adds what is lost or doubtful to `removed`.
async fn recover_files(cx: &Context, node: &NodeId, removed: &mut RemovedNode) -> Result<(), ApiError> {
    let removals = cx.control()?.removals();
    let progress = watch::Sender::default();
    let work = async {
        let restored = removals.restore_copies(node.clone(), progress.clone()).await;
        (restored, removals.find_losses().await)
    };
    let activity = format!("{node} was down, and is removed; checking and copying the other nodes' files");
    let (restored, losses) = with_progress(cx, &activity, &progress, work).await;

    let mut warnings = Vec::new();
    if let Err(error) = restored {
        warnings.push(format!("some files may have too few copies: {error}"));
    }
    let keep_data = format!("keep the data directory of {node}, and see `phalanx doctor`");
    match losses {
        Ok(FileLosses { lost, unconfirmed }) => {
            if !lost.is_empty() {
                warnings.push(format!(
                    "files of {} are lost: no remaining node has them; to get them back, start {node} with its \
                     data directory and remove it again, or restore a backup",
                    name_list(&lost)
                ));
            }
            if !unconfirmed.is_empty() {
                let names = name_list(&unconfirmed);
                warnings
                    .push(format!("cannot confirm that the cluster has all files of {names}; {keep_data}"));
            }
            removed.lost = lost;
        }
        Err(error) => warnings.push(format!("cannot check whether files are lost: {error}; {keep_data}")),
    }

    for warning in &warnings {
        tracing::warn!(%node, warning, "removed a control node that was down");
        cx.warn(warning);
    }
    let done = *progress.borrow();
    if warnings.is_empty() && done.total_bytes > 0 {
        report(cx, done, format!("{node} is removed, and no file is lost"), true);
    }
    removed.warnings = warnings;
    Ok(())
}

/// Reports `progress` at intervals until `work` ends.
async fn with_progress<T>(
    cx: &Context,
    activity: &str,
    progress: &watch::Sender<CopyProgress>,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    loop {
        if let Ok(output) = timeout(PROGRESS_INTERVAL, &mut work).await {
            return output;
        }
        let current = *progress.borrow();
        let line = match current.total_bytes {
            0 => format!("{activity}: waiting for a response"),
            total => format!("{activity}: {} of {}", Size(current.done_bytes), Size(total)),
        };
        report(cx, current, line, false);
    }
}

fn report(cx: &Context, progress: CopyProgress, line: String, is_last: bool) {
    let json = json!({"done_bytes": progress.done_bytes, "total_bytes": progress.total_bytes});
    cx.notify(Notice::Progress { json, lines: vec![line], is_last });
}

fn name_list(names: &[String]) -> String {
    match names.len().saturating_sub(NAMES_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..NAMES_MAX].join(", ")),
    }
}
