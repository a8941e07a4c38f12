//! The storage workload: clients on the control nodes write replicated objects during faults, and the stored
//! data is checked afterwards.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx::{Control, DataError, DataPolicy, DataSet, SetChangeError, SetName};
use phalanx_data::{Kept, ObjectName, Part, PartOf, Stamp};
use tokio::time::{sleep, timeout};

use super::on_each_control;
use crate::cluster::Cluster;
use crate::properties::name;
use crate::world::World;
use crate::world::random::stream;

/// The name of the data set that the storage workload writes to.
pub(super) const SET: &str = "phalanx-sim";

/// Number of distinct object names. Small, so that writers conflict.
const OBJECTS: u64 = 12;

/// Number of writers on each control node.
const WRITERS: usize = 2;

/// How long a worker must be unreachable before another worker takes over its replicas.
const REPLACE_AFTER: Duration = Duration::from_secs(30);

/// Timeout for one read or write.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Time after the last fault within which every shard must have all its replicas.
const REPLICATED_WITHIN: Duration = Duration::from_secs(60);

/// Interval between checks of the replicas, and between attempts to create the set.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The writes of the storage workload, by object name.
#[derive(Default)]
pub(crate) struct Writes(Mutex<BTreeMap<String, ObjectWrites>>);

/// The writes to one object. A write is identified by the number that it stores, and a deletion by `None`.
#[derive(Default, Clone)]
struct ObjectWrites {
    /// The acknowledged write with the latest timestamp.
    last: Option<(Stamp, Option<u64>)>,
    /// The timestamp of each acknowledged write.
    acknowledged: BTreeMap<Option<u64>, Stamp>,
    /// The number of unacknowledged writes of each value. These may or may not have taken effect.
    in_doubt: BTreeMap<Option<u64>, u32>,
}

impl ObjectWrites {
    /// Returns whether `found` is a valid result of reading the object.
    fn allows(&self, found: Option<u64>) -> bool {
        let Some((last, value)) = self.last else {
            return found.is_none() || self.in_doubt.contains_key(&found);
        };
        found == value
            || self.in_doubt.contains_key(&found)
            || self.acknowledged.get(&found).is_some_and(|timestamp| *timestamp > last)
    }
}

impl Writes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, ObjectWrites>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(&self, name: &str, written: Option<u64>) {
        *self.lock().entry(name.to_owned()).or_default().in_doubt.entry(written).or_default() += 1;
    }

    fn confirm(&self, name: &str, written: Option<u64>, kept: &Kept) {
        let mut all = self.lock();
        let object = all.entry(name.to_owned()).or_default();
        let timestamp = kept.entry.stamp;
        // All deletions share the key `None`, so decrement the count: the other unacknowledged deletions stay
        // in doubt.
        if let Some(count) = object.in_doubt.get_mut(&written) {
            *count -= 1;
        }
        object.in_doubt.retain(|_, count| *count > 0);
        object.acknowledged.insert(written, timestamp);
        object.last = object.last.max(Some((timestamp, written)));
    }
}

/// Runs writers on every control node until the faults end.
pub(crate) async fn run_writers(cluster: Cluster, writes: Arc<Writes>) {
    on_each_control(&cluster, |process, control| {
        for number in 0..WRITERS {
            let random = stream(cluster.world.seed, &format!("data {number} {}", process.boot));
            let writing = run_writer(cluster.clone(), writes.clone(), control.clone(), random);
            World::run_in(&process, Box::pin(writing));
        }
    })
    .await;
}

fn set(control: &Control) -> DataSet {
    control.data(SET).expect("the set name should be valid")
}

async fn run_writer(cluster: Cluster, writes: Arc<Writes>, control: Control, mut random: fastrand::Rng) {
    let (name, mut policy) =
        (SetName::new(SET).expect("the set name should be valid"), DataPolicy::default());
    policy.replace_after_ms = u64::try_from(REPLACE_AFTER.as_millis()).unwrap_or(u64::MAX);
    // Leave an existing set as it is, because an operator may have changed its policy.
    while let Err(error) = control.data_sets().create(&name, policy.clone()).await
        && !matches!(error, SetChangeError::Exists(_) | SetChangeError::NotDurable(_))
    {
        sleep(POLL_INTERVAL).await;
    }
    loop {
        sleep(Duration::from_millis(random.u64(50..3_000))).await;
        let Some(_work) = cluster.operators.begin_operation().await else { return };
        let object = format!("object/{}", random.u64(..OBJECTS));
        let number = (random.u8(..6) > 0).then(|| cluster.number());
        // Writes may fail during faults.
        let _ = write_object(&writes, &control, &object, number).await;
    }
}

/// Writes `number` to an object, or deletes the object if it is `None`, and records the outcome in `writes`.
async fn write_object(
    writes: &Writes,
    control: &Control,
    object: &str,
    number: Option<u64>,
) -> Result<(), String> {
    writes.begin(object, number);
    let data = set(control);
    let writing = async {
        match number {
            Some(number) => data.put(object, number.to_string()).await,
            None => data.remove(object).await,
        }
    };
    let kept = timeout(REQUEST_TIMEOUT, writing).await.map_err(|_| "the write timed out".to_owned())?;
    writes.confirm(object, number, &kept.map_err(|error| error.to_string())?);
    Ok(())
}

/// Reads an object's number through a control node. Returns `Ok(None)` if the object does not exist.
async fn read(control: &Control, object: &str) -> Result<Option<u64>, String> {
    match timeout(REQUEST_TIMEOUT, set(control).get(object)).await {
        Ok(Ok(content)) => {
            let number = std::str::from_utf8(&content).ok().and_then(|text| text.parse().ok());
            number.map(Some).ok_or_else(|| format!("the content {content:?} is not a number"))
        }
        Ok(Err(DataError::NotFound(_))) => Ok(None),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the read timed out".to_owned()),
    }
}

/// Describes a shard that has too few complete replicas or too many replicas, if there is one.
async fn incomplete(control: &Control) -> Option<String> {
    let name = SetName::new(SET).expect("the set name should be valid");
    let Ok(shards) = control.data_sets().status(&name).await else {
        return Some(format!("{} does not know the set", control.id()));
    };
    let replicas = usize::from(DataPolicy::default().copies);
    let shard =
        shards.iter().find(|shard| shard.whole_copies() < replicas || shard.copies.len() > replicas)?;
    Some(format!("shard {} has the replicas {:?}", shard.part, shard.copies))
}

/// Checks the stored data after the faults have ended:
///
/// - Every shard soon has all its replicas, and they are equal.
/// - Every control node reads the acknowledged writes.
/// - Every control node can write, whatever its clock shows.
pub(crate) async fn check_data(cluster: &Cluster, writes: &Writes) {
    let (history, limit) = (cluster.history(), cluster.elapsed() + REPLICATED_WITHIN);
    while let Some(incomplete) = incomplete(&cluster.any_control()).await {
        if cluster.elapsed() >= limit {
            return history.violated(name::DATA_WHOLE, incomplete);
        }
        sleep(POLL_INTERVAL).await;
    }
    if let Some(unequal) = checksum_mismatch(cluster) {
        history.violated(name::EQUAL_SUMS, unequal);
    }
    for control in cluster.running_controls() {
        let known = writes.lock().clone();
        for (object, known) in &known {
            match read(&control, object).await {
                Ok(found) if known.allows(found) => {}
                found => {
                    let what =
                        format!("{} read {found:?} from {object}, expected {:?}", control.id(), known.last);
                    history.violated(name::DATA_KEPT, what);
                }
            }
        }
        for object in known.keys() {
            if let Err(why) = write_object(writes, &control, object, Some(cluster.number())).await {
                history.violated(name::DATA_WRITES, format!("{} cannot write {object}: {why}", control.id()));
            }
        }
    }
}

/// Describes two replicas that have equal checksums but different entries, if there are any.
fn checksum_mismatch(cluster: &Cluster) -> Option<String> {
    let set = SetName::new(SET).expect("the set name should be valid");
    for shard in Part::all() {
        let shard_id = PartOf { set: set.clone(), part: shard };
        let mut seen: BTreeMap<u128, (String, Vec<(ObjectName, phalanx_data::Entry)>)> = BTreeMap::new();
        for (machine, server) in cluster.world.data_servers() {
            let sizes = server.depot().sizes().unwrap_or_default();
            let Some((_, _, size)) = sizes.into_iter().find(|(id, ..)| *id == shard_id) else { continue };
            let mut entries = server
                .depot()
                .written_in(&shard_id, 0..u64::MAX / 60_000, None, usize::MAX)
                .unwrap_or_default();
            entries.sort();
            let (first, same) = seen.entry(size.sum).or_insert_with(|| (machine.clone(), entries.clone()));
            if *same != entries {
                return Some(format!(
                    "the replicas of {shard_id} on {first} and {machine} differ: {same:?} and {entries:?}"
                ));
            }
        }
    }
    None
}
