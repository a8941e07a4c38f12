//! A batch's retention period, and the part of a queue that has outlived it.

use std::ops::RangeInclusive;
use std::time::Duration;

use phalanx_base::extensions::Extension;
use serde::{Deserialize, Serialize};

use crate::model::error::BatchError;
use crate::model::{Spec, Totals};

const PERIODS: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_secs(3_650 * 24 * 3_600);

/// How long a finished batch is kept, and each result of an open queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention(pub Duration);

impl Retention {
    /// The period for a finished batch that has no retention, and for the results of a Rust queue.
    pub const DEFAULT: Duration = Duration::from_secs(7 * 24 * 3_600);
}

impl Extension for Retention {
    const TAG: u16 = 15;
    const IS_CRITICAL: bool = false;
}

impl Spec {
    /// Returns the batch's [`Retention`], if it has one.
    #[must_use]
    pub fn retention(&self) -> Option<Duration> {
        self.fields.get().ok()?.map(|Retention(period)| period)
    }

    pub(crate) fn check_retention(&self) -> Result<(), BatchError> {
        let is_valid = self.retention().is_none_or(|period| PERIODS.contains(&period));
        let error = || BatchError::invalid("the retention must be between 10 seconds and 3650 days");
        is_valid.then_some(()).ok_or_else(error)
    }
}

/// The expired start of a queue. It stays readable for a little longer, so that readers can finish.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expired {
    /// The cursor of the first retained result.
    pub pages: u64,
    /// The number of items whose result has expired.
    pub results: u64,
    /// The index of the first retained item. No earlier one can run again.
    pub items: u64,
    /// The number of failures before that index.
    pub failed: u64,
    /// The index from which all attempts are retained.
    pub intact_from: u64,
}

impl Extension for Expired {
    const TAG: u16 = 4;
    const IS_CRITICAL: bool = false;
}

impl Totals {
    /// Returns what has expired. Only the totals in a status have this field.
    #[must_use]
    pub fn expired(&self) -> Expired {
        self.fields.get().ok().flatten().unwrap_or_default()
    }
}
