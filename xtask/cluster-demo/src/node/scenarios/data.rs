//! The node side of the data scenario. Workers store replicas, and each control node writes objects and
//! records until it is ordered to stop.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use phalanx_core::{
    AnyError as Words, Control, Copies, DataPolicy, DataServer, DataSet, Engine, RecordServer, RecordSet,
    Records, ReplicaStoreConfig, SetName, Stamped, SystemWallClock, WallClock, WorkerBuilder,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::AnyError;
use crate::node::parent::notify;
use crate::protocol::{Acknowledged, DataLoss, DataNotice, DataOrder, Notice, extend};

const SET: &str = "demo";

/// The storage limit of each worker.
const BYTES_MAX: u64 = 1 << 30;

/// How long a worker may be missing before its replicas are rebuilt elsewhere. Short, so that the demo does
/// not wait for minutes.
const REPLACE_AFTER: Duration = Duration::from_secs(3);

/// The delay between a control node's writes.
const WRITE_DELAY: Duration = Duration::from_millis(20);

/// The interval between reports to the parent.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The timeout for the replicas to converge after the last kill.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(90);
const CONVERGE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The demo's record engine, which counts how often each pair of writer and number was applied.
pub(crate) struct Numbers {
    applied: u64,
    counts: BTreeMap<(String, u64), u64>,
}

/// The counts are kept only in memory, so all records are replayed after each start.
impl Engine for Numbers {
    const NAME: &'static str = "demo-numbers";
    const VERSION: u32 = 1;
    type Write = (String, u64);
    type Query = ();
    type Found = BTreeMap<(String, u64), u64>;

    fn open(_: &Path) -> Result<Self, Words> {
        Ok(Self { applied: 0, counts: BTreeMap::new() })
    }

    fn applied(&self) -> u64 {
        self.applied
    }

    fn apply(&mut self, upto: u64, records: &[Stamped<Self::Write>]) -> Result<(), Words> {
        for Stamped { record, .. } in records {
            *self.counts.entry(record.clone()).or_default() += 1;
        }
        self.applied = upto;
        Ok(())
    }

    fn forget(&mut self, _: u64) -> Result<(), Words> {
        Ok(())
    }

    fn query(&self, (): &()) -> Result<Self::Found, Words> {
        Ok(self.counts.clone())
    }

    fn merge(found: Vec<Self::Found>) -> Self::Found {
        let mut all = Self::Found::new();
        for (number, count) in found.into_iter().flatten() {
            *all.entry(number).or_default() += count;
        }
        all
    }
}

/// Registers object and record storage on a worker, in a directory next to its store.
pub(super) fn register(
    builder: WorkerBuilder,
    cluster: &str,
    store: &Path,
) -> Result<WorkerBuilder, AnyError> {
    let config = ReplicaStoreConfig { cluster: cluster.to_owned(), bytes_max: BYTES_MAX };
    let data = DataServer::open(store.with_extension("data"), config, || SystemWallClock.unix_ms())?;
    Ok(builder.job::<Records<Numbers>>(RecordServer::<Numbers>::new(&data)).job::<Copies>(data))
}

fn notify_data(notice: DataNotice) {
    notify(&Notice::Data(notice));
}

/// Returns the deterministic content of an object. Most objects fit in a message, and every 16th needs a
/// transfer.
fn content(writer: &str, number: u64) -> Vec<u8> {
    let length = if number.is_multiple_of(16) { 200_000 } else { 100 + number * 7 % 9_000 };
    let mut content = vec![0; usize::try_from(length).unwrap_or_default()];
    let mut hasher = blake3::Hasher::new();
    hasher.update(writer.as_bytes()).update(&number.to_le_bytes());
    hasher.finalize_xof().fill(&mut content);
    content
}

fn object(writer: &str, number: u64) -> String {
    format!("{writer}/{number}")
}

/// Executes an order of the data scenario. `writes` holds whether this node's writer should be running.
pub(crate) async fn run(control: Control, order: DataOrder, writes: &watch::Sender<bool>) {
    match order {
        DataOrder::Create => {
            notify_data(DataNotice::Created(create(&control).await.map_err(|error| error.to_string())))
        }
        DataOrder::Write => {
            if !writes.send_replace(true) {
                tokio::spawn(write(control, writes.subscribe()));
            }
        }
        DataOrder::Rest => drop(writes.send_replace(false)),
        DataOrder::Check(all) => {
            tokio::spawn(async move {
                notify_data(DataNotice::Checked(
                    check(&control, &all).await.map_err(|error| error.to_string()),
                ));
            });
        }
    }
}

async fn create(control: &Control) -> Result<(), AnyError> {
    let mut policy = DataPolicy::new(3);
    policy.replace_after_ms = u64::try_from(REPLACE_AFTER.as_millis())?;
    Ok(control.data_sets().create(&SetName::new(SET)?, policy).await?)
}

async fn write(control: Control, writes: watch::Receiver<bool>) {
    let Ok(set) = control.data(SET) else { return };
    let (writer, records) = (control.id().to_string(), set.records::<Numbers>());
    let (mut acknowledged, mut reported_at) = (Acknowledged::default(), Instant::now());
    let mut number = 0;
    while *writes.borrow() {
        number += 1;
        let (name, content, record) =
            (object(&writer, number), content(&writer, number), (writer.clone(), number));
        let (object, record) = tokio::join!(set.put(&name, content), records.insert(&record));
        if object.is_ok() {
            extend(&mut acknowledged.objects, number);
        }
        if record.is_ok() {
            extend(&mut acknowledged.records, number);
        }
        if reported_at.elapsed() >= REPORT_INTERVAL {
            notify_data(DataNotice::Wrote(std::mem::take(&mut acknowledged)));
            reported_at = Instant::now();
        }
        sleep(WRITE_DELAY).await;
    }
    notify_data(DataNotice::Wrote(acknowledged));
    notify_data(DataNotice::Rests);
}

/// Waits for the replicas to converge, then verifies every acknowledged object and record.
async fn check(control: &Control, all: &BTreeMap<String, Acknowledged>) -> Result<DataLoss, AnyError> {
    let set = control.data(SET)?;
    let counts = counted(&set.records::<Numbers>()).await?;
    let mut loss = DataLoss {
        records_doubled: counts.values().filter(|count| **count > 1).count() as u64,
        ..DataLoss::default()
    };
    for (writer, acknowledged) in all {
        for number in acknowledged.records.iter().flat_map(|(first, last)| *first..=*last) {
            loss.records += u64::from(!counts.contains_key(&(writer.clone(), number)));
        }
        for number in acknowledged.objects.iter().flat_map(|(first, last)| *first..=*last) {
            loss.objects += u64::from(!is_intact(&set, writer, number).await);
        }
    }
    Ok(loss)
}

async fn counted(records: &RecordSet<Numbers>) -> Result<BTreeMap<(String, u64), u64>, AnyError> {
    let begun = Instant::now();
    loop {
        let answer = records.query(&()).await?;
        if answer.missing.is_empty() && answer.behind.is_empty() {
            return Ok(answer.found);
        }
        if begun.elapsed() > CONVERGE_TIMEOUT {
            let (missing, behind) = (answer.missing.len(), answer.behind.len());
            return Err(format!(
                "the replicas did not converge (unreachable shards: {missing}, shards with lagging \
                 replicas: {behind})"
            )
            .into());
        }
        sleep(CONVERGE_POLL_INTERVAL).await;
    }
}

async fn is_intact(set: &DataSet, writer: &str, number: u64) -> bool {
    set.get(&object(writer, number)).await.is_ok_and(|found| found == content(writer, number))
}
