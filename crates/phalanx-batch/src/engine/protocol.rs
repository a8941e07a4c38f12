//! The messages between control nodes and runners.
//!
//! A control node keeps one [`Exchange`] open with each worker, which the runner answers when something
//! changes. A [`Report`] is the runner's complete state of one batch, and an [`Order`] is repeated until a
//! report confirms it. So messages may be lost, late or duplicated. A grant is sent only once: if the report
//! that confirms its order does not list it, it did not arrive and never will.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::extensions::Extension;
pub(super) use phalanx_base::fields::encoded_len as size;
use phalanx_base::fields::{Extensible, Fields};
use phalanx_base::sorted::SharedSort;
use phalanx_base::{Generation, NodeId, fields};
use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::{
    BatchId, Cause, ChunkHash, END_BYTES_MAX, ItemEnd, ItemFailure, ItemWarning, WarningKind,
};
use phalanx_jobs::wire::ClassId;
use phalanx_jobs::{CallOptions, ControlService, JobClass};
use phalanx_node::internal::builtin_class;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::meter::Receipt;
use crate::model::quota::Amount;
pub(super) use crate::model::shortened;
use crate::model::{Items, RunId, Spec};
use crate::routes::{bucket, shared};

builtin_class! {
    /// The class of a worker's runner, whose requests are [`Call`]s.
    pub(super) RunnerClass = "phalanx.batch-runner"
}

/// How long a runner keeps an exchange open while nothing changes.
pub(super) const HOLD: Duration = Duration::from_secs(3);

/// The deadline of an exchange.
pub(super) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(6);

/// The size at which a message takes no further order or report. The last one adds at most 700 KiB.
pub(super) const MESSAGE_BYTES: usize = 320 << 10;

/// The limit on the items of one order, and on the results of one report.
pub(super) const PAYLOAD_BYTES: usize = 256 << 10;

/// The limit on the unstarted items of a worker.
pub(super) const QUEUED_MAX: usize = 4_096;

/// The limit on the running items of a worker.
pub(super) const RUNNING_MAX: usize = 1_024;

/// The number of consecutive failures from which a worker may be broken.
pub(super) const FAILURES_IN_A_ROW: u64 = 3;

/// A request to a runner.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// Returns an `Option<Reply>`, which is `None` if a later exchange has replaced this one.
    Exchange(Exchange),
    /// Returns an `Option<String>`: why the worker could never run the items.
    Check(Box<Spec>),
    /// Ends these batches unless they have a later epoch. Returns the remaining ones in the same form.
    End(Vec<(BatchId, u64)>),
    /// Returns the batch, the index and the `LiveAttempt` of each running item of one batch, or of all.
    Inspect(Option<BatchId>),
    /// Returns an `Option<[Bytes; 2]>`: the streams of a running attempt from these offsets on.
    Output(BatchId, RunId, [u64; 2]),
    /// Drops these stopped attempts, and returns some of the other [`Stopped`] ones.
    Stopped(Vec<RunId>),
    /// Confirms that a statement is recorded, and returns the meter's next `Reading`.
    Usage(Option<Receipt>),
    /// Changes the output directory of an in-place batch.
    InPlace(Box<shared::Call>),
    /// Lists a bucket, or uploads a file to it.
    S3(Box<bucket::Call>),
    /// Like `InPlace`, with the path of the side directory, which the settings do not encode. Since 0.1.16.
    InPlaceWithSide(Box<shared::Call>, Bytes),
}

/// An attempt that was asked to stop.
#[derive(Serialize, Deserialize)]
pub(super) struct Stopped {
    pub(super) batch: BatchId,
    pub(super) run: RunId,
    pub(super) index: u64,
    pub(super) ticket: Ticket,
    pub(super) age_ms: u64,
    /// Whether the program has ended, and its batch waits for a transfer of chunks.
    pub(super) is_transferring: bool,
    /// The run time and the outcome, once the output and the files are stored.
    pub(super) end: Option<(Duration, ItemEnd)>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Exchange {
    /// Greater than that of the caller's earlier exchanges.
    pub(super) sequence: u64,
    /// The run of the worker to which the orders refer, once it is known.
    pub(super) generation: Option<Generation>,
    /// The [version](Reply::version) of the last reply that the caller has processed.
    pub(super) seen: u64,
    /// Whether the caller has space for results.
    pub(super) accepts_results: bool,
    pub(super) orders: Vec<Order>,
    pub(super) fields: Fields<Self>,
}

/// How much longer than [`HOLD`] a runner may keep an exchange open. The deadline is later by as much.
#[derive(Serialize, Deserialize)]
pub(super) struct ExtraHold(pub(super) Duration);

impl Extension for ExtraHold {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = false;
}

impl Extensible for Exchange {
    const KIND: u8 = 14;
    const TAGS: &'static [u16] = &[ExtraHold::TAG];
}

impl Exchange {
    pub(super) fn extra_hold(&self) -> Duration {
        self.fields.get().ok().flatten().map_or(Duration::ZERO, |ExtraHold(time)| time.min(9 * HOLD))
    }
}

/// A scheduler's instructions for one batch.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) batch: BatchId,
    pub(super) epoch: u64,
    /// The batch's spec and owner, until the runner has reported on the batch.
    pub(super) introduction: Option<(Spec, String)>,
    /// Whether the scheduler has further items for this worker.
    pub(super) has_demand: bool,
    /// Whether the runner must return its unstarted items.
    pub(super) revokes: bool,
    /// The serial number of the last result that the scheduler has received.
    pub(super) received: u64,
    /// The serial number of the last result that the runner may drop.
    pub(super) recorded: u64,
    /// The items that have a result from another attempt.
    pub(super) stop: Vec<Range<u64>>,
    /// The items that the runner must return unless they have started.
    pub(super) withdraw: Vec<Range<u64>>,
    pub(super) grants: Vec<(Ticket, Items)>,
    /// The batch's secrets. They come only with grants, so a worker that gets no item never has them.
    pub(super) secrets: SecretValues,
    pub(super) fields: Fields<Self>,
}

/// A batch's place among those that wait. An order has it with an introduction, and while one of its flags is set.
#[derive(Serialize, Deserialize)]
pub(super) struct Standing {
    pub(super) created_ms: u64,
    /// Whether as many other workers reserve resources for the batch as it has waiting items.
    pub(super) is_reserved_elsewhere: bool,
    /// Whether a batch of pooled processes is closed, and all its items are granted.
    pub(super) is_ending: bool,
}

impl Extension for Standing {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = false;
}

/// The index and the bytes of each item in an order's grants that gets more memory than the spec says.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RaisedMemory(pub(super) Vec<(u64, u64)>);

impl Extension for RaisedMemory {
    const TAG: u16 = 2;
    const IS_CRITICAL: bool = true;
}

/// The [`RunnerClock`] from which the worker may count `lost-after`. It is negative if it predates the runner's lane.
#[derive(Serialize, Deserialize)]
pub(super) struct Renewal(pub(super) i64);

impl Extension for Renewal {
    const TAG: u16 = 3;
    const IS_CRITICAL: bool = false;
}

impl Extensible for Order {
    const KIND: u8 = 6;
    const TAGS: &'static [u16] = &[Standing::TAG, RaisedMemory::TAG, Renewal::TAG];
}

pub(super) fn fail_on_warning(end: ItemEnd) -> ItemEnd {
    let Some(warning) = end.warning().filter(|_| end.failure.is_none()) else { return end };
    // An extra line also casts doubt on other items, so that warning stays.
    let fields = if warning.kind == WarningKind::ExtraLine { end.fields } else { Default::default() };
    ItemEnd {
        output: end.output,
        log: end.log,
        fields,
        ..failure(Cause::Aborted, warning.describe("the item"))
    }
}

/// Returns a list with a small field, or an empty one.
pub(super) fn optional_field<T: Extensible>(value: Option<impl Extension>) -> Fields<T> {
    let mut fields = Fields::default();
    value.into_iter().for_each(|value| fields.set(&value).expect("a small field fits"));
    fields
}

/// A worker's permission to run consecutive items. Any scheduler of the batch can verify it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ticket {
    pub(super) indexes: Range<u64>,
    pub(super) round: u32,
    pub(super) attempt: u32,
    /// Whether the item fails if one more worker is lost. A worker runs one suspect at a time.
    pub(super) is_suspect: bool,
    pub(super) mac: [u8; 16],
}

impl Ticket {
    /// Returns the MAC over the other fields, the batch, the worker and the `input` of the items.
    pub(super) fn sign(
        &self,
        key: &[u8; 32],
        batch: BatchId,
        worker: &NodeId,
        input: &impl Serialize,
    ) -> [u8; 16] {
        let signed =
            encode(&(batch, worker, &self.indexes, self.round, self.attempt, self.is_suspect, input));
        let mut mac = [0; 16];
        mac.copy_from_slice(&blake3::keyed_hash(key, &signed).as_bytes()[..16]);
        mac
    }

    pub(super) fn has_mac(&self, mac: [u8; 16]) -> bool {
        // One comparison of integers takes constant time.
        u128::from_le_bytes(mac) ^ u128::from_le_bytes(self.mac) == 0
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Reply {
    pub(super) generation: Generation,
    /// The reports cover the runner's changes up to this number.
    pub(super) version: u64,
    pub(super) reports: Vec<Report>,
    /// The batches whose items wait for a transfer of chunks.
    pub(super) transfers: Vec<BatchId>,
}

/// A runner's state of one batch.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) batch: BatchId,
    pub(super) epoch: u64,
    /// The sequence number of the exchange that carried the last order.
    pub(super) applied: u64,
    /// Why the worker takes no items.
    pub(super) refusal: Option<String>,
    /// Whether the worker is shutting down, and takes no items before it has restarted.
    pub(super) is_leaving: bool,
    /// Whether the runner has rejected the order's epoch, so that the report says nothing about its items.
    pub(super) is_fenced: bool,
    /// Whether the runner expects further items.
    pub(super) has_demand: bool,
    /// Whether the runner holds back other batches until an item of this one fits.
    pub(super) is_reserving: bool,
    /// The number of items that the runner asks for.
    pub(super) wanted: u32,
    /// Includes every item that the worker has killed and returned because it was stopped.
    pub(super) interrupted: Range<u64>,
    pub(super) holdings: Vec<Holding>,
    /// The oldest results that the scheduler has not received, in the order of their serial numbers.
    pub(super) results: Vec<Finished>,
    pub(super) fields: Fields<Self>,
}

/// The state of a worker apart from one batch. A report has it while the worker runs none of the batch's items.
#[derive(Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Condition {
    /// Whether tasks, which may never end, leave too little for an item of the batch.
    pub(super) is_full_of_tasks: bool,
    /// Whether the last [`FAILURES_IN_A_ROW`] attempts have failed, whatever their batches.
    pub(super) is_failing: bool,
}

impl Extension for Condition {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = false;
}

/// The sorted keys of the large files that a worker has cached for a batch's owner. A report on a pipeline's step has
/// them when they have changed. They are only a hint.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cached(Vec<u32>);

impl Cached {
    /// The number of keys that fit into a report's fields.
    const KEYS_MAX: usize = 1_024;

    pub(super) fn new(files: impl Iterator<Item = ChunkHash>) -> Self {
        let mut keys: Vec<_> = files.take(Self::KEYS_MAX).map(|hash| Self::key(&hash)).collect();
        keys.shared_sort();
        Self(keys)
    }

    pub(super) fn key(&[a, b, c, d, ..]: &ChunkHash) -> u32 {
        u32::from_le_bytes([a, b, c, d])
    }

    pub(super) fn has(&self, key: u32) -> bool {
        self.0.binary_search(&key).is_ok()
    }
}

impl Extension for Cached {
    const TAG: u16 = 2;
    const IS_CRITICAL: bool = false;
}

/// Marks a request for items whose slot an earlier step of the pipeline could use instead.
#[derive(Serialize, Deserialize)]
pub(super) struct EarlierWork;

impl Extension for EarlierWork {
    const TAG: u16 = 3;
    const IS_CRITICAL: bool = false;
}

/// The check of a worker's pooled processes at the end of a batch. A report omits one that has passed.
#[derive(Serialize, Deserialize)]
pub(super) enum PoolCheck {
    Pending,
    Failed(ItemWarning),
}

impl Extension for PoolCheck {
    const TAG: u16 = 4;
    const IS_CRITICAL: bool = false;
}

/// The most memory that an item can get once other items have ended. A report has it if the batch may raise memory.
#[derive(Serialize, Deserialize)]
pub(super) struct MemoryCapacity(pub(super) u64);

impl Extension for MemoryCapacity {
    const TAG: u16 = 5;
    const IS_CRITICAL: bool = false;
}

/// The items whose stopped attempts have not exited yet. Their tickets are among the report's holdings.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Stopping(pub(super) Vec<Range<u64>>);

impl Extension for Stopping {
    const TAG: u16 = 6;
    const IS_CRITICAL: bool = false;
}

/// The time of a report on a batch with `kill-when-lost`, in milliseconds on a clock of the runner.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct RunnerClock(pub(super) i64);

impl Extension for RunnerClock {
    const TAG: u16 = 7;
    const IS_CRITICAL: bool = false;
}

/// The number and the resources of the running attempts whose needs differ from the batch's current ones.
#[derive(Default, Clone, Copy, Serialize, Deserialize)]
pub(super) struct OutdatedNeeds {
    pub(super) count: u64,
    pub(super) amount: Amount,
}

impl Extension for OutdatedNeeds {
    const TAG: u16 = 8;
    const IS_CRITICAL: bool = false;
}

/// Marks the outcome of an attempt that has had its worker's whole allocation.
#[derive(Serialize, Deserialize)]
pub(super) struct Outlasted;

impl Extension for Outlasted {
    const TAG: u16 = 12;
    const IS_CRITICAL: bool = false;
}

impl Extensible for Report {
    const KIND: u8 = 7;
    const TAGS: &'static [u16] = &[
        Condition::TAG,
        Cached::TAG,
        EarlierWork::TAG,
        PoolCheck::TAG,
        MemoryCapacity::TAG,
        Stopping::TAG,
        RunnerClock::TAG,
        OutdatedNeeds::TAG,
    ];
}

impl Report {
    /// Returns the response to an order of a deposed scheduler.
    pub(super) fn fenced(order: &Order, applied: u64) -> Self {
        Self {
            batch: order.batch,
            epoch: order.epoch,
            applied,
            refusal: Some("the batch has ended, or has a newer scheduler".to_owned()),
            is_leaving: false,
            is_fenced: true,
            has_demand: false,
            is_reserving: false,
            wanted: 0,
            interrupted: 0..0,
            holdings: Vec::new(),
            results: Vec::new(),
            fields: Fields::default(),
        }
    }
}

/// The items of one ticket that a runner still has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Holding {
    pub(super) ticket: Ticket,
    pub(super) queued: Vec<Range<u64>>,
    pub(super) running: Vec<Range<u64>>,
    /// The items whose results did not fit into the report.
    pub(super) unsent: Vec<Range<u64>>,
}

/// The outcome of an attempt.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Finished {
    /// Greater than that of the runner's earlier results.
    pub(super) serial: u64,
    /// The position of the item's ticket in [`Report::holdings`].
    pub(super) holding: usize,
    pub(super) index: u64,
    /// The time since the attempt started.
    pub(super) age_ms: u64,
    pub(super) duration_us: u64,
    pub(super) end: ItemEnd,
}

pub(super) fn failure(cause: Cause, message: impl Into<String>) -> ItemEnd {
    ItemEnd {
        failure: Some(ItemFailure { cause, message: message.into(), lacks_resources: false }),
        ..ItemEnd::default()
    }
}

/// Returns the cause of a failure that suggests a fault of the worker, and not of the item.
pub(super) fn worker_fault(end: &ItemEnd) -> Option<Cause> {
    end.failure
        .as_ref()
        .map(|failure| failure.cause)
        .filter(|cause| matches!(cause, Cause::NotStarted | Cause::Shortage | Cause::Storage))
}

/// Enforces the limits on an outcome that a launcher or a worker has returned.
pub(super) fn bounded(mut end: ItemEnd) -> ItemEnd {
    if let Some(failure) = &mut end.failure {
        failure.message = shortened(std::mem::take(&mut failure.message));
    }
    if size(&end) > END_BYTES_MAX {
        let message =
            format!("the item's result exceeds {END_BYTES_MAX} bytes; write fewer files, or an archive");
        return failure(Cause::OutputLimit, message);
    }
    end
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    fields::encode(value).expect("the engine's types have an encoding").into()
}

/// Calls a worker's runner. Returns `None` if there is no valid response within `deadline`.
pub(super) async fn call<T: DeserializeOwned>(
    service: &ControlService,
    worker: NodeId,
    request: Bytes,
    deadline: Duration,
) -> Option<T> {
    let options = CallOptions { deadline, patience: Duration::from_secs(1), idempotent: true };
    fields::decode(&service.worker(worker).with(options).request::<RunnerClass>(request).await.ok()?).ok()
}

/// Returns whether a node has a runner. Those of version 0.1.12 and earlier do not.
pub(super) fn has_runner(classes: &[ClassId]) -> bool {
    classes.iter().any(|class| class.name == RunnerClass::NAME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("runner": Call, Reply);
    }
}
