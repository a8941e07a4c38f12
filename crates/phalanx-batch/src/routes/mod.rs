//! The routes by which a batch's files bypass the chunk store. No other module knows where such files are.
//!
//! A route has two parts. On a worker, it gives an attempt its [files](phalanx_jobs::items::AttemptFiles). On a control node,
//! its [`ResultWriter`] delivers the recorded results, by calling a worker.

mod attempt_store;
pub(crate) mod bucket;
mod cluster;
pub(crate) mod shared;
#[cfg(test)]
mod tests;
mod worker;
mod writer;

use phalanx_base::NodeId;

pub(crate) use self::cluster::{Cluster, ClusterAccess, FoundWorker, ResultSource, RouteCall, Subject};
pub(crate) use self::worker::{Work, WorkerRoutes};
pub(crate) use self::writer::{
    CALL_BYTES, Outputs, Problem, Protection, ResultWriter, Rival, SavedOutput, Synced,
};
use crate::model::route::Place;

/// Starts a session that delivers the results of `subject`. Prefers a worker that is not in `avoid`, and adds one that fails.
pub(crate) async fn open_writer(
    cluster: &Cluster,
    subject: Subject,
    avoid: &mut Vec<NodeId>,
) -> Result<Box<dyn ResultWriter>, Problem> {
    match subject.specs[0].route().results {
        Place::Shared(_) => Ok(Box::new(shared::DirectoryWriter::open(cluster, &subject, avoid).await?)),
        Place::Bucket(url) => Ok(Box::new(bucket::BucketWriter::open(cluster, subject, url, avoid).await?)),
        Place::Chunks => Err("the batch has no destination".to_owned().into()),
    }
}

/// Deletes the hidden files of `subject`, if it has any and a worker sees them. Asks the worker `known` first.
pub(crate) async fn clean(cluster: &Cluster, subject: &Subject, known: Option<FoundWorker>) {
    if let Place::Shared(_) = subject.specs[0].route().results {
        shared::clean(cluster, subject, known).await;
    }
}
