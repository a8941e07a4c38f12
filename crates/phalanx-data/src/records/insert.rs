//! Batches record inserts: records that arrive while others are being written go into the next batch.

use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx_jobs::Payload;
use tokio::sync::{Semaphore, oneshot};

use super::RecordSet;
use super::engine::Engine;
use crate::client::{DataError, DataSet, Kept};
use crate::entry::SMALL_BYTES_MAX;

/// The maximum number of record batches in flight.
const BATCHES_IN_FLIGHT_MAX: usize = 4;

/// The maximum size in bytes of the record count that precedes a batch.
const COUNT_BYTES_MAX: usize = 5;

type InsertResult = Result<Kept, DataError>;

/// An encoded record, and the channel for its caller's result.
type QueuedRecord = (Vec<u8>, oneshot::Sender<InsertResult>);

/// The queue of records that concurrent callers are waiting to insert.
pub(super) struct InsertQueue<E> {
    queued: Arc<Mutex<Vec<QueuedRecord>>>,
    permits: Arc<Semaphore>,
    engine: PhantomData<fn() -> E>,
}

impl<E> Default for InsertQueue<E> {
    fn default() -> Self {
        Self {
            queued: Arc::default(),
            permits: Arc::new(Semaphore::new(BATCHES_IN_FLIGHT_MAX)),
            engine: PhantomData,
        }
    }
}

impl<E> Clone for InsertQueue<E> {
    fn clone(&self) -> Self {
        Self { queued: self.queued.clone(), permits: self.permits.clone(), engine: PhantomData }
    }
}

/// Encodes one record, and checks that it fits into a batch.
fn encoded<W: Payload>(record: &W) -> Result<Vec<u8>, DataError> {
    let bytes = postcard::to_vec(record).map_err(|error| DataError::Record { why: error.to_string() })?;
    match bytes.len() + COUNT_BYTES_MAX {
        0..=SMALL_BYTES_MAX => Ok(bytes),
        _ => {
            let why = format!(
                "it has {} bytes, but the limit is {}",
                bytes.len(),
                SMALL_BYTES_MAX - COUNT_BYTES_MAX
            );
            Err(DataError::Record { why })
        }
    }
}

/// Returns how many of the leading records fit into one batch.
fn batch_len<'r>(records: impl Iterator<Item = &'r Vec<u8>>) -> usize {
    let mut bytes = COUNT_BYTES_MAX;
    let fits = |record: &&Vec<u8>| {
        bytes += record.len();
        bytes <= SMALL_BYTES_MAX
    };
    records.take_while(fits).count()
}

/// Joins encoded records into a batch, which decodes as a `Vec` of records.
fn encode_batch<'r>(records: impl ExactSizeIterator<Item = &'r Vec<u8>>) -> Bytes {
    let mut content = postcard::to_vec(&records.len()).unwrap_or_default();
    records.for_each(|record| content.extend_from_slice(record));
    content.into()
}

impl<E: Engine> InsertQueue<E> {
    fn queued(&self) -> MutexGuard<'_, Vec<QueuedRecord>> {
        self.queued.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes one batch of queued records, and sends the result to each caller.
    async fn write(&self, set: &DataSet) {
        let batch: Vec<_> = {
            let mut queued = self.queued();
            let count = batch_len(queued.iter().map(|(record, _)| record));
            queued.drain(..count).collect()
        };
        if batch.is_empty() {
            return;
        }
        let written = set.write_records(encode_batch(batch.iter().map(|(record, _)| record))).await;
        for (_, reply) in batch {
            // The caller may have stopped waiting.
            let _ = reply.send(written.clone());
        }
    }
}

impl<E: Engine> RecordSet<E> {
    /// Inserts a record. Returns once two workers have it on disk (one, if the set has one replica). From
    /// then on, queries count it exactly once. Concurrent inserts are batched.
    ///
    /// If the future is dropped, the record may or may not be inserted.
    ///
    /// # Errors
    /// After [`DataError::NotKept`], the record may still have been inserted, so a retry may duplicate it.
    pub async fn insert(&self, record: &E::Write) -> Result<Kept, DataError> {
        let (reply, mut written) = oneshot::channel();
        self.inserts.queued().push((encoded(record)?, reply));
        let permit = tokio::select! {
            biased;
            written = &mut written => return written.unwrap_or_else(|_| Err(stopped())),
            permit = self.inserts.permits.clone().acquire_owned() => permit,
        };
        let (queue, set) = (self.inserts.clone(), self.set.clone());
        // Spawn the write: it includes other callers' records, and must continue if this caller is cancelled.
        self.set.cluster().spawn(Box::pin(async move {
            queue.write(&set).await;
            drop(permit);
        }));
        written.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Inserts many records, writing consecutive ones in batches.
    ///
    /// # Errors
    /// Fails like [`insert`](Self::insert). Some of the records may have been inserted.
    pub async fn insert_all<'r>(
        &self,
        records: impl IntoIterator<Item = &'r E::Write>,
    ) -> Result<(), DataError> {
        let records = records.into_iter().map(encoded).collect::<Result<Vec<_>, _>>()?;
        let (mut left, mut entries) = (records.as_slice(), Vec::new());
        while !left.is_empty() {
            let (entry, rest) = left.split_at(batch_len(left.iter()));
            entries.push(encode_batch(entry.iter()));
            left = rest;
        }
        let writes = stream::iter(entries).map(|entry| self.set.write_records(entry));
        writes.buffer_unordered(BATCHES_IN_FLIGHT_MAX).try_for_each(|_| std::future::ready(Ok(()))).await
    }
}

fn stopped() -> DataError {
    DataError::Record {
        why: "this node stopped during the insert, so the record may or may not be stored".to_owned(),
    }
}
