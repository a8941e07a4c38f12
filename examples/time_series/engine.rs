//! The storage engine. Each replica keeps its samples in its own redb database, ordered by series and time.

use std::collections::BTreeMap;
use std::path::Path;

use phalanx::prelude::*;
use phalanx::{Engine, Stamped};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

/// Sample values, keyed by series, time and a sequence number that distinguishes samples of the same
/// millisecond.
const SAMPLES: TableDefinition<'_, (&str, u64, u64), f64> = TableDefinition::new("samples");
/// The sequence number of the last applied entry. It is updated in the same transaction as the samples.
const APPLIED: TableDefinition<'_, (), u64> = TableDefinition::new("applied");

/// One measurement.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Sample {
    pub(crate) metric: String,
    pub(crate) tags: BTreeMap<String, String>,
    pub(crate) time_ms: u64,
    pub(crate) value: f64,
}

/// A query for one metric over a time range, aggregated into buckets of equal length.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MetricQuery {
    pub(crate) metric: String,
    /// The tags that a series must have to be included.
    pub(crate) tags: BTreeMap<String, String>,
    /// The start (inclusive) and end (exclusive) of the time range.
    pub(crate) time_ms: (u64, u64),
    pub(crate) bucket_ms: u64,
}

/// The aggregate of the samples in one bucket.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) count: u64,
    pub(crate) sum: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

impl Summary {
    fn of(value: f64) -> Self {
        Self { count: 1, sum: value, min: value, max: value }
    }

    fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.sum += other.sum;
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
    }

    pub(crate) fn average(&self) -> f64 {
        self.sum / self.count as f64
    }
}

/// Returns the key of a series: the metric and its sorted tags, separated by control characters.
fn series(metric: &str, tags: &BTreeMap<String, String>) -> String {
    let tags = tags.iter().map(|(name, value)| format!("\u{1}{name}\u{2}{value}"));
    format!("{metric}{}\u{1}", tags.collect::<String>())
}

pub(crate) struct TimeSeries {
    database: Database,
    applied: u64,
}

impl Engine for TimeSeries {
    const NAME: &'static str = "time-series";
    const VERSION: u32 = 1;
    type Write = Sample;
    type Query = MetricQuery;
    /// Summaries keyed by the start time of their bucket.
    type Found = BTreeMap<u64, Summary>;

    fn open(directory: &Path) -> Result<Self, AnyError> {
        let database = Database::create(directory.join("samples.redb"))?;
        let transaction = database.begin_write()?;
        transaction.open_table(SAMPLES)?;
        let applied = transaction.open_table(APPLIED)?.get(())?.map_or(0, |applied| applied.value());
        transaction.commit()?;
        Ok(Self { database, applied })
    }

    fn applied(&self) -> u64 {
        self.applied
    }

    fn apply(&mut self, upto: u64, records: &[Stamped<Sample>]) -> Result<(), AnyError> {
        let transaction = self.database.begin_write()?;
        {
            let mut samples = transaction.open_table(SAMPLES)?;
            for (at, Stamped { record, .. }) in (0..).zip(records) {
                // An entry has fewer than 2^24 records, so this number is unique.
                let number = (self.applied + 1) << 24 | at;
                samples.insert(
                    (series(&record.metric, &record.tags).as_str(), record.time_ms, number),
                    record.value,
                )?;
            }
            transaction.open_table(APPLIED)?.insert((), upto)?;
        }
        transaction.commit()?;
        self.applied = upto;
        Ok(())
    }

    fn forget(&mut self, before_ms: u64) -> Result<(), AnyError> {
        let transaction = self.database.begin_write()?;
        transaction.open_table(SAMPLES)?.retain(|(_, time_ms, _), _| time_ms >= before_ms)?;
        Ok(transaction.commit()?)
    }

    fn query(&self, query: &MetricQuery) -> Result<Self::Found, AnyError> {
        let MetricQuery { metric, tags, time_ms: (from, to), bucket_ms } = query;
        let samples = self.database.begin_read()?.open_table(SAMPLES)?;
        let first = format!("{metric}\u{1}");
        let has_tags = |series: &str| {
            tags.iter().all(|(name, value)| series.contains(&format!("\u{1}{name}\u{2}{value}\u{1}")))
        };
        let (mut found, mut next) = (Self::Found::new(), (first.clone(), *from));
        // Skip from one series to the next, and scan only the requested time range of each.
        while let Some(sample) = samples.range((next.0.as_str(), next.1, 0)..)?.next() {
            let series = sample?.0.value().0.to_owned();
            if !series.starts_with(&first) {
                break;
            }
            if has_tags(&series) {
                for sample in samples.range((series.as_str(), *from, 0)..(series.as_str(), *to, 0))? {
                    let (key, value) = sample?;
                    let bucket = key.value().1 - key.value().1 % (*bucket_ms).max(1);
                    let one = Summary::of(value.value());
                    found.entry(bucket).and_modify(|all| all.merge(one)).or_insert(one);
                }
            }
            next = (series + "\u{0}", 0);
        }
        Ok(found)
    }

    fn merge(found: Vec<Self::Found>) -> Self::Found {
        let mut all = Self::Found::new();
        for (bucket, one) in found.into_iter().flatten() {
            all.entry(bucket).and_modify(|all| all.merge(one)).or_insert(one);
        }
        all
    }
}
