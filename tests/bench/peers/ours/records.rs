//! Writers of small records. Each record is on the disks of two workers before its writer sends the next.

use std::path::Path;

use bytes::Bytes;
use phalanx::{AnyError, Control, Engine, RecordSet, Stamped};

use super::stores;
use crate::Failure;
use crate::client::Caller;

/// A record engine that only counts records.
pub(super) struct Counter {
    applied: u64,
    records: u64,
}

impl Engine for Counter {
    const NAME: &'static str = "bench-counter";
    const VERSION: u32 = 1;
    type Write = Bytes;
    type Query = ();
    type Found = u64;

    fn open(_: &Path) -> Result<Self, AnyError> {
        Ok(Self { applied: 0, records: 0 })
    }

    fn applied(&self) -> u64 {
        self.applied
    }

    fn apply(&mut self, upto: u64, records: &[Stamped<Bytes>]) -> Result<(), AnyError> {
        self.applied = upto;
        self.records += records.len() as u64;
        Ok(())
    }

    fn forget(&mut self, _: u64) -> Result<(), AnyError> {
        Ok(())
    }

    fn query(&self, (): &()) -> Result<u64, AnyError> {
        Ok(self.records)
    }

    fn merge(found: Vec<u64>) -> u64 {
        found.into_iter().sum()
    }
}

/// A caller that inserts one record per call.
#[derive(Clone)]
pub(super) struct Writer(RecordSet<Counter>);

impl Writer {
    pub(super) async fn new(control: &Control) -> Result<Self, Failure> {
        Ok(Self(stores::set(control).await?.records()))
    }
}

impl Caller for Writer {
    async fn call(&mut self, record: Bytes) -> Result<(), Failure> {
        self.0.insert(&record).await?;
        Ok(())
    }
}
