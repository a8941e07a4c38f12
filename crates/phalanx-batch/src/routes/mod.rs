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
use crate::catalog::{Catalog, Group};
use crate::model::route::Place;

/// The maximum amount of memory for the files of one listing, all of which are recorded at once. With paths of 40 bytes, the
/// limit allows two million objects, or one million files in a directory.
const LISTING_BYTES_MAX: usize = 256 << 20;

/// Checks the buckets of a group, and lists its inputs. Then lets the group start, or fails it if a problem is permanent.
pub(crate) async fn prepare(
    catalog: &Catalog,
    cluster: &Cluster,
    group: &Group,
    avoid: &mut Vec<NodeId>,
) -> Result<(), Problem> {
    match group.first().header.spec.route().results {
        Place::Shared(_) => shared::prepare(catalog, cluster, group, avoid).await,
        Place::Bucket(_) | Place::Chunks => Ok(bucket::prepare(catalog, cluster, group, avoid).await?),
    }
}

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
