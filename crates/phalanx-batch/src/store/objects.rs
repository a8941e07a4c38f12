//! The chunks of a batch as the objects `batches/ID/HASH` of a data set.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, TryStreamExt};
use phalanx_data::{Cluster, DataError, DataSet, Refusal, SetName};
use phalanx_jobs::items::{BatchId, ChunkHash};

use super::input_requests::not_an_item;
use super::transfer::{Transfer, check_size};
use crate::model::artifact::HASHES_MAX;
use crate::model::error::{BatchError, BatchErrorKind};

/// The number of objects that are deleted concurrently.
const REMOVALS_IN_FLIGHT: usize = 32;

fn open(cluster: Arc<dyn Cluster>, name: &str) -> Result<DataSet, DataError> {
    Ok(DataSet::new(cluster, SetName::new(name)?))
}

#[expect(clippy::needless_pass_by_value, reason = "an argument of `map_err`")]
fn classify(error: DataError) -> BatchError {
    let kind = match &error {
        DataError::Name(_) => BatchErrorKind::Invalid,
        DataError::NoSet(_) | DataError::NotFound(_) | DataError::Dead(_) | DataError::Unreadable { .. } => {
            BatchErrorKind::Storage
        }
        DataError::NotKept { refused, .. } if !refused.is_empty() && refused.iter().all(Refusal::is_full) => {
            BatchErrorKind::Storage
        }
        _ => BatchErrorKind::Unavailable,
    };
    BatchError::new(kind, format_args!("cannot use the batch's data set: {error}"))
}

/// Puts or gets a chunk. Hashes it, and so must not run on the node's thread.
pub(super) async fn transfer(
    cluster: Arc<dyn Cluster>,
    set: &str,
    batch: BatchId,
    transfer: Transfer,
) -> Result<Bytes, BatchError> {
    let (set, name) = (open(cluster, set).map_err(classify)?, |hash| format!("batches/{batch}/{hash}"));
    match transfer {
        Transfer::Put(chunk) => {
            let name = name(blake3::hash(&chunk));
            Box::pin(set.put(&name, chunk)).await.map(|_| Bytes::new()).map_err(classify)
        }
        Transfer::Get(hash) => {
            let name = name(hash.into());
            let (mut reading, mut chunk) = (Box::pin(set.open(&name)).await.map_err(classify)?, Vec::new());
            // Anyone who may write to the set can replace the object.
            if check_size(reading.entry().bytes()).is_ok() {
                while let Some(piece) = Box::pin(reading.next()).await.map_err(classify)? {
                    chunk.extend_from_slice(&piece);
                }
                if blake3::hash(&chunk) == hash {
                    return Ok(chunk.into());
                }
            }
            let message = format!("the object {name} of the set {} was overwritten", set.name());
            Err(BatchError::new(BatchErrorKind::Storage, message))
        }
        Transfer::Input(_) => Err(not_an_item()),
    }
}

/// Returns why a set cannot store chunks, or else warnings.
pub(super) async fn check(cluster: Arc<dyn Cluster>, name: &str) -> Result<Vec<String>, BatchError> {
    let name = SetName::new(name).map_err(|error| classify(error.into()))?;
    let known = cluster.set(&name).await.map_err(|why| BatchError::new(BatchErrorKind::Unavailable, why))?;
    let Some(known) = known.filter(|known| !known.policy.is_removed) else {
        return Err(BatchError::new(BatchErrorKind::Invalid, DataError::NoSet(name)));
    };
    let mut warnings = Vec::new();
    if known.parts.iter().any(|shard| shard.places.readers().next().is_none()) {
        warnings.push(format!("no worker stores the set {name} yet; transfers of files wait for one"));
    }
    if known.policy.keep_ms.is_some() {
        warnings.push(format!("the set {name} has a retention period, after which the batch's files expire"));
    }
    Ok(warnings)
}

/// Deletes all objects of a batch.
pub(super) async fn remove(cluster: Arc<dyn Cluster>, set: &str, batch: BatchId) -> Result<(), DataError> {
    let Ok(set) = &open(cluster, set) else { return Ok(()) };
    let listing = match Box::pin(set.list(&format!("batches/{batch}/"))).await {
        Err(DataError::NoSet(_)) => return Ok(()),
        listing => listing?,
    };
    let objects = stream::try_unfold(listing, |mut listing| async move {
        Ok(listing.try_next().await?.map(|object| (object.name, listing)))
    });
    let remove = |name: phalanx_data::ObjectName| async move { set.remove(name.as_str()).await.map(drop) };
    Box::pin(objects.try_for_each_concurrent(REMOVALS_IN_FLIGHT, remove)).await
}

/// Returns the next page of a batch's chunks whose hexadecimal hashes start with `start`.
pub(super) async fn list(
    cluster: Arc<dyn Cluster>,
    set: &str,
    batch: BatchId,
    start: &str,
    after: Option<ChunkHash>,
) -> Result<Vec<ChunkHash>, BatchError> {
    let (set, prefix) = (open(cluster, set).map_err(classify)?, format!("batches/{batch}/"));
    let after =
        after.map(|hash| phalanx_data::ObjectName::new(&format!("{prefix}{}", blake3::Hash::from(hash))));
    let after = after.transpose().map_err(BatchError::invalid)?;
    let listing = Box::pin(set.list_after(&format!("{prefix}{start}"), after.as_ref())).await;
    let (mut listing, mut hashes) = (listing.map_err(classify)?.expecting(HASHES_MAX), Vec::new());
    while hashes.len() < HASHES_MAX
        && let Some(object) = Box::pin(listing.try_next()).await.map_err(classify)?
    {
        let name = object.name.as_str().strip_prefix(&prefix).unwrap_or_default();
        hashes.extend(blake3::Hash::from_hex(name).map(ChunkHash::from));
    }
    Ok(hashes)
}

/// Checks that a chunk exists, without reading all of it.
pub(super) async fn probe(
    cluster: Arc<dyn Cluster>,
    set: &str,
    batch: BatchId,
    hash: ChunkHash,
) -> Result<(), BatchError> {
    let (set, name) =
        (open(cluster, set).map_err(classify)?, format!("batches/{batch}/{}", blake3::Hash::from(hash)));
    Box::pin(set.open(&name)).await.map(drop).map_err(classify)
}
