//! The features of batches that nodes of earlier releases lack.
//!
//! Any control node may have to take over a batch, so all of them need a feature. A worker that lacks one gets no items of
//! the batches that use it.

use phalanx_base::release::{Feature, Release};

/// Any critical field. A runner without this feature refuses the whole exchange, including other batches' orders.
pub(crate) const CRITICAL_FIELDS: Feature = Feature::new("an option of this batch", Release::V0_1_14);
pub(crate) const AMENDMENTS: Feature = Feature::new("changed settings", Release::V0_1_14);
pub(crate) const BACKUPS: Feature = Feature::new("backups", Release::V0_1_14);
pub(crate) const CACHE: Feature = Feature::new("--cache", Release::V0_1_14);
/// Format 2 of the chunk store, in which batches can link to each other's chunks.
pub(crate) const CHUNKS_2: Feature = Feature::new("shared chunks", Release::V0_1_14);
pub(crate) const COMPACTION: Feature = Feature::new("compacted batches", Release::V0_1_14);
pub(crate) const FINAL_CHECKS: Feature = Feature::new("final checks of pooled processes", Release::V0_1_14);
pub(crate) const ITEM_RETRIES: Feature = Feature::new("retries of single items", Release::V0_1_14);
pub(crate) const KILL_WHEN_LOST: Feature = Feature::new("--kill-when-lost", Release::V0_1_14);
pub(crate) const QUOTAS: Feature = Feature::new("a quota", Release::V0_1_14);
pub(crate) const REQUIREMENTS: Feature = Feature::new("--requirements", Release::V0_1_14);
pub(crate) const RESULT_CHECKS: Feature = Feature::new("checks of results", Release::V0_1_14);
pub(crate) const RETENTION: Feature = Feature::new("a retention", Release::V0_1_14);
pub(crate) const RETRY_POLICY: Feature = Feature::new("--retry-delay and --max-memory", Release::V0_1_14);
/// Large Python values that several calls share.
pub const SHARED_VALUES: Feature = Feature::new("shared values", Release::V0_1_14);
pub(crate) const STOPPED_ATTEMPTS: Feature = Feature::new("the output of cancelled items", Release::V0_1_14);
pub(crate) const STORAGE_WORKERS: Feature = Feature::new("storage workers", Release::V0_1_14);
pub(crate) const TREES: Feature =
    Feature::new("--share, linked programs and uploads of thousands of files", Release::V0_1_14);
pub(crate) const USAGE: Feature = Feature::new("usage reports", Release::V0_1_14);

/// A result's list of empty directories and private files, if it is long enough to be stored as a chunk.
pub(crate) const ATTRIBUTE_CHUNKS: Feature = Feature::new("long lists of private files", Release::V0_1_15);
pub(crate) const DELAYS: Feature = Feature::new("delayed items", Release::V0_1_15);
/// The stored text of a batch's definition. Version 0.1.14 takes it for a part of the cache key.
pub(crate) const DEFINITIONS: Feature = Feature::new("definitions of cached batches", Release::V0_1_15);
pub(crate) const EDITIONS: Feature = Feature::new("--edition", Release::V0_1_15);
pub(crate) const IN_PLACE: Feature = Feature::new("--in-place", Release::V0_1_15);
pub(crate) const JOINS: Feature = Feature::new("joins of steps", Release::V0_1_15);
pub(crate) const REFRESH: Feature = Feature::new("--refresh", Release::V0_1_15);
pub(crate) const RERUNS: Feature = Feature::new("retries of items with lost files", Release::V0_1_15);
pub(crate) const S3: Feature = Feature::new("s3:// URLs", Release::V0_1_15);

/// A scheduler's check of a result's chunks when it records the result, on which sweeps rely.
pub(crate) const CHECKED_RESULTS: Feature = Feature::new("the deletion of expired files", Release::V0_1_16);
/// A worker's protection of delivered and newer results, and of changed objects. Older workers still save files without it.
pub(crate) const PROTECTED_RESULTS: Feature = Feature::new("the protection of results", Release::V0_1_16);
/// The side directory of an in-place batch, and the listing of its inputs at each tick.
pub(crate) const SIDE_DIRECTORIES: Feature =
    Feature::new("--in-place with the edition 2028", Release::V0_1_16);
