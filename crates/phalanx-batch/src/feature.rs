//! The abilities that nodes of earlier releases lack.

use std::fmt;

use phalanx_base::release::Release;

/// An ability that nodes have since some release. It displays as its name in messages.
///
/// The features of a batch's settings are listed by `Spec::features`, and all others here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    name: &'static str,
    pub(crate) since: Release,
    /// Whether the feature stores data that an older control node would misread or delete. Such a feature is available
    /// only once no older control node can join the cluster any more.
    pub(crate) writes_new_format: bool,
}

impl Feature {
    /// Any critical field. A runner without this feature refuses the whole exchange, including other batches' orders.
    pub(crate) const CRITICAL_FIELDS: Self = Self::new("an option of this batch", Release::V0_1_14);
    pub(crate) const AMENDMENTS: Self = Self::new("changed settings", Release::V0_1_14);
    pub(crate) const ITEM_RETRIES: Self = Self::new("retries of single items", Release::V0_1_14);
    pub(crate) const RESULT_CHECKS: Self = Self::new("checks of results", Release::V0_1_14);
    pub(crate) const STOPPED_ATTEMPTS: Self = Self::new("the output of cancelled items", Release::V0_1_14);
    pub(crate) const USAGE: Self = Self::new("usage reports", Release::V0_1_14);
    pub(crate) const TREES: Self =
        Self::new("--share, linked programs and uploads of thousands of files", Release::V0_1_14);
    pub(crate) const RERUNS: Self = Self::new("retries of items with lost files", Release::V0_1_15);
    pub(crate) const DELAYS: Self = Self::new("delayed items", Release::V0_1_15);
    /// Large Python values that several calls share.
    pub const SHARED_VALUES: Self = Self::new("shared values", Release::V0_1_14);

    pub(crate) const BACKUPS: Self = Self::format("backups", Release::V0_1_14);
    pub(crate) const CACHE_STORAGE: Self = Self::format("cached results", Release::V0_1_14);
    /// Format 2 of the chunk store, in which batches can link to each other's chunks.
    pub(crate) const CHUNKS_2: Self = Self::format("shared chunks", Release::V0_1_14);
    pub(crate) const COMPACTION: Self = Self::format("compacted batches", Release::V0_1_14);
    pub(crate) const FINAL_CHECKS: Self = Self::format("final checks of pooled processes", Release::V0_1_14);
    pub(crate) const QUOTAS: Self = Self::format("a quota", Release::V0_1_14);
    pub(crate) const RETENTION: Self = Self::format("a retention", Release::V0_1_14);
    pub(crate) const STORAGE_WORKERS: Self = Self::format("storage workers", Release::V0_1_14);

    pub(crate) const fn new(name: &'static str, since: Release) -> Self {
        Self { name, since, writes_new_format: false }
    }

    const fn format(name: &'static str, since: Release) -> Self {
        Self { name, since, writes_new_format: true }
    }

    /// Returns whether nodes of `release` have the feature.
    #[must_use]
    pub fn is_in(self, release: Release) -> bool {
        release >= self.since
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
