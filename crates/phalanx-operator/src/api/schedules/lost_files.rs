//! Finds the schedules whose captured files are lost, as they are after a snapshot is restored.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use phalanx::{BatchError, BatchErrorKind, Batches};
use phalanx_batch::internal::Request;
use phalanx_jobs::items::{BatchId, Content, TreeEntry, read_tree};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::batches::command_of;
use crate::api::{ApiOperation, Context, Spec};
use crate::forms::ApiError;

/// The number of schedules that are checked concurrently.
const CONCURRENCY_MAX: usize = 8;

/// The number of a template's first items that are searched for an input file in storage.
const ITEMS_MAX: u64 = 64;

/// List the names of the schedules whose uploads or input files are lost.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct ListSchedulesWithLostFiles {}

impl ApiOperation for ListSchedulesWithLostFiles {
    const SPEC: Spec = Spec::get("list_schedules_with_lost_files", "schedules/lost-files");
    type Response = Vec<String>;

    async fn run(self, cx: &Context) -> Result<Vec<String>, ApiError> {
        // The caller may lack the permission to read the files, and gets only the names.
        let batches = cx.control()?.batches();
        let checks = stream::iter(batches.schedules().list().await?).map(move |status| {
            let batches = batches.clone();
            async move {
                // Other findings cover storage that is only unavailable.
                let error = read_one_file(&batches, status.template).await.err()?;
                (error.kind() == BatchErrorKind::Storage).then_some(status.schedule.name)
            }
        });
        Ok(checks.buffered(CONCURRENCY_MAX).filter_map(std::future::ready).collect().await)
    }
}

/// Reads the first chunk of the smallest stored file of a template. A template's files are lost together.
async fn read_one_file(batches: &Batches, template: BatchId) -> Result<(), BatchError> {
    let whole = batches.status(template, Duration::ZERO).await?;
    let ids = match whole.steps.is_empty() {
        true => vec![template],
        false => whole.steps.iter().map(|step| step.id).collect(),
    };
    for id in ids {
        let batch = batches.status(id, Duration::ZERO).await?;
        let uploads = command_of(&batch.spec).map(|command| command.uploads).unwrap_or_default();
        let mut files: Vec<Content> = uploads.into_iter().map(|file| file.content).collect();
        for tree in batch.spec.uploads().into_iter().flat_map(|it| it.shared.into_iter().chain([it.tree])) {
            // An inline tree is in the cluster state, and outlives its files.
            if let Content::Inline(_) = tree {
                let store = batches.chunks(id);
                for entry in read_tree(&tree, &*store).collect::<Vec<_>>().await {
                    let Ok(TreeEntry::File(file, _)) = entry else { continue };
                    files.push(file.content);
                }
            }
            files.push(tree);
        }
        let items = batches.items(id, &Vec::from_iter(0..batch.items.min(ITEMS_MAX))).await?;
        files.extend(items.iter().flat_map(|item| batch.spec.layout().contents(item)));

        let stored = files.into_iter().filter(|file| matches!(file, Content::Stored { .. }));
        if let Some(Content::Stored { hash, .. }) = stored.min_by_key(Content::size) {
            return batches.call(Request::GetChunk(id, hash)).await.map(drop);
        }
    }
    Ok(())
}
