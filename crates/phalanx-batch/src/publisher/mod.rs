//! The *publisher* saves the result files of batches to a shared file system or to S3, and lists the inputs that are in
//! S3. It runs on control nodes, and delegates all access to directories and buckets to workers.
//!
//! A *group* is a single batch, or all steps of a pipeline. The control node that owns a group's name sends the group's
//! results to one worker, in a *session*. Once the files are durable, the node records a
//! [`Publication`](crate::model::entry::Publication). Only then does the batch end.
//!
//! The node also records how many results have been *delivered*: saved, and durable. After a failure or a retry, a new
//! session leaves those alone. Of the later results, it skips the files that are already saved.
//!
//! The *hidden files* of an in-place batch are those in its `.phalanx-run-*` directory, where attempts leave their
//! outputs.

mod run;
mod session;

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::{AbortHandle, BoxFuture, FutureExt, abortable};
use futures_util::stream::FuturesUnordered;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, LocalRoute};
use phalanx_node::internal::{ControlContext, Owned, hashed_key};

use self::run::Run;
use crate::catalog::{Catalog, Group};
use crate::model::BatchState;
use crate::model::error::BatchErrorKind;
use crate::routes::{self, Cluster, Subject};
use crate::store::{BatchIndex, Files};

#[derive(Clone)]
struct Publisher {
    catalog: Catalog,
    files: Files,
    cluster: Cluster,
    local: Option<Arc<dyn LocalRoute>>,
}

pub(crate) fn start(cx: &ControlContext, catalog: Catalog, files: Files, cluster: Cluster) {
    let publisher = Publisher { catalog, files, cluster, local: cx.node.jobs.local_route().cloned() };
    cx.spawn(publisher.run(cx.owned(|name: &String| hashed_key(name))));
}

impl Publisher {
    async fn run(self, mut owned: Owned<String>) {
        let mut entries = self.catalog.entries();
        // `known` has the groups that may have hidden files, which must be deleted if the group is removed. `runs` has
        // the groups that this node is publishing.
        let mut known = SortedMap::<BatchId, Group>::new();
        let mut runs = SortedMap::<BatchId, AbortHandle>::new();
        let mut work = FuturesUnordered::<BoxFuture<'static, ()>>::new();

        loop {
            let mut present = SortedSet::new();
            let mut publishing = SortedSet::new();
            for (id, entry) in entries.borrow_and_update().iter().filter(|(_, it)| it.publication.is_some()) {
                let spec = &entry.header.spec;
                if entry.state() != BatchState::Succeeded {
                    present.insert(spec.group_id(*id));
                }
                if entry.is_publishing() && owned.owns(&spec.group_name().to_owned()) {
                    publishing.insert(spec.group_id(*id));
                }
            }

            for id in Vec::from_iter(known.keys().filter(|id| !present.contains(id)).copied()) {
                if let Some(group) = known.remove(&id).filter(|group| owned.owns(&group.name().to_owned())) {
                    work.push(self.clone().clean_removed(group).boxed());
                }
            }
            for id in present {
                if !known.contains_key(&id)
                    && let Ok(group) = self.catalog.group(id)
                {
                    known.insert(id, group);
                }
            }

            runs.retain(|id, run| {
                publishing.contains(id) || {
                    run.abort();
                    false
                }
            });
            for id in publishing {
                runs.entry(id).or_insert_with(|| {
                    let (run, handle) = abortable(Run::new(self.clone(), id).run());
                    work.push(run.map(drop).boxed());
                    handle
                });
            }

            tokio::select! {
                biased;
                Some(()) = work.next() => {}
                Some(_) = owned.changed(), if !known.is_empty() => {}
                changed = entries.changed() => if changed.is_err() {
                    return;
                },
            }
        }
    }

    /// Confirms that a batch or pipeline was removed, and then asks a worker to delete its hidden files. The files remain
    /// if no worker sees them.
    async fn clean_removed(self, group: Group) {
        let is_absent =
            || self.catalog.group(group.id).is_err_and(|error| error.kind() == BatchErrorKind::NotFound);
        if is_absent() && self.catalog.confirm_complete().await && is_absent() {
            routes::clean(&self.cluster, &Subject::of(&group), None).await;
        }
    }
}
