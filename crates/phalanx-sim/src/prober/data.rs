//! Programs at the control nodes that write objects with copies while anything may go wrong, and what must be there in the end.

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

/// The set of the kit's programs.
pub(super) const SET: &str = "phalanx-sim";

/// How many objects they have together: few, so that they meet each other.
const OBJECTS: u64 = 12;

/// How many programs write at each control node.
const WRITERS: usize = 2;

/// How long a worker may be away before another one takes its place.
const REPLACE_AFTER: Duration = Duration::from_secs(30);

/// How long a write or a read may take at most before a program gives it up.
const ANSWER_TIME: Duration = Duration::from_secs(30);

/// How soon after the last fault each part has all its copies.
const WHOLE_WITHIN: Duration = Duration::from_secs(60);

/// How often it is looked whether they have.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// What the programs know of their writes.
#[derive(Default)]
pub(crate) struct Writes(Mutex<BTreeMap<String, Known>>);

/// The writes of one object. Their numbers are in the bytes; a removal has none.
#[derive(Default, Clone)]
struct Known {
    /// The last of those that were acknowledged.
    last: Option<(Stamp, Option<u64>)>,
    /// Those that were acknowledged, with their stamps.
    kept: BTreeMap<Option<u64>, Stamp>,
    /// How many are without an answer, and may be there.
    in_doubt: BTreeMap<Option<u64>, u32>,
}

impl Known {
    /// Whether the object may be what was read.
    fn may_be(&self, found: Option<u64>) -> bool {
        let Some((last, what)) = self.last else {
            return found.is_none() || self.in_doubt.contains_key(&found);
        };
        found == what
            || self.in_doubt.contains_key(&found)
            || self.kept.get(&found).is_some_and(|stamp| *stamp > last)
    }
}

impl Writes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Known>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(&self, name: &str, written: Option<u64>) {
        *self.lock().entry(name.to_owned()).or_default().in_doubt.entry(written).or_default() += 1;
    }

    fn confirm(&self, name: &str, written: Option<u64>, kept: &Kept) {
        let mut all = self.lock();
        let known = all.entry(name.to_owned()).or_default();
        let stamp = kept.entry.stamp;
        // Removals all look alike: one that is answered leaves the others in doubt.
        if let Some(count) = known.in_doubt.get_mut(&written) {
            *count -= 1;
        }
        known.in_doubt.retain(|_, count| *count > 0);
        known.kept.insert(written, stamp);
        known.last = known.last.max(Some((stamp, written)));
    }
}

/// Lets programs write at each control node, until nothing goes wrong any more.
pub(crate) async fn use_data(cluster: Cluster, writes: Arc<Writes>) {
    on_each_control(&cluster, |process, control| {
        for number in 0..WRITERS {
            let random = stream(cluster.world.seed, &format!("data {number} {}", process.boot));
            let writing = write(cluster.clone(), writes.clone(), control.clone(), random);
            World::run_in(&process, Box::pin(writing));
        }
    })
    .await;
}

fn set(control: &Control) -> DataSet {
    control.data(SET).expect("it is the name of a set")
}

async fn write(cluster: Cluster, writes: Arc<Writes>, control: Control, mut random: fastrand::Rng) {
    let (name, mut policy) = (SetName::new(SET).expect("it is the name of a set"), DataPolicy::default());
    policy.replace_after_ms = u64::try_from(REPLACE_AFTER.as_millis()).unwrap_or(u64::MAX);
    // One that is there stays as it is, and an operator may have changed it.
    while let Err(error) = control.data_sets().create(&name, policy.clone()).await
        && !matches!(error, SetChangeError::Exists(_) | SetChangeError::NotDurable(_))
    {
        sleep(LOOK_INTERVAL).await;
    }
    loop {
        sleep(Duration::from_millis(random.u64(50..3_000))).await;
        let Some(_work) = cluster.hands.work().await else { return };
        let object = format!("object/{}", random.u64(..OBJECTS));
        let number = (random.u8(..6) > 0).then(|| cluster.number());
        // It may fail as long as anything does.
        let _ = say(&writes, &control, &object, number).await;
    }
}

/// Writes a number under a name, or removes it, and notes what becomes of that.
async fn say(writes: &Writes, control: &Control, object: &str, number: Option<u64>) -> Result<(), String> {
    writes.begin(object, number);
    let data = set(control);
    let writing = async {
        match number {
            Some(number) => data.put(object, number.to_string()).await,
            None => data.remove(object).await,
        }
    };
    let kept = timeout(ANSWER_TIME, writing).await.map_err(|_| "it takes too long".to_owned())?;
    writes.confirm(object, number, &kept.map_err(|error| error.to_string())?);
    Ok(())
}

/// What a control node reads under a name: a number, or that there is none.
async fn read(control: &Control, object: &str) -> Result<Option<u64>, String> {
    match timeout(ANSWER_TIME, set(control).get(object)).await {
        Ok(Ok(content)) => {
            let number = std::str::from_utf8(&content).ok().and_then(|text| text.parse().ok());
            number.map(Some).ok_or_else(|| format!("{content:?} is no number"))
        }
        Ok(Err(DataError::NotFound(_))) => Ok(None),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("it takes too long".to_owned()),
    }
}

/// Which part lacks a copy, if any.
async fn incomplete(control: &Control) -> Option<String> {
    let name = SetName::new(SET).expect("it is the name of a set");
    let Ok(parts) = control.data_sets().status(&name).await else {
        return Some(format!("{} does not know the set", control.id()));
    };
    let copies = usize::from(DataPolicy::default().copies);
    let part = parts.iter().find(|part| part.whole_copies() < copies || part.copies.len() > copies)?;
    Some(format!("part {} has {:?}", part.part, part.copies))
}

/// Nothing goes wrong any more: each part has its copies soon, all equal; what was acknowledged is read at every control node; and each
/// of them writes, whatever its clock says.
pub(crate) async fn check_data(cluster: &Cluster, writes: &Writes) {
    let (history, limit) = (cluster.history(), cluster.elapsed() + WHOLE_WITHIN);
    while let Some(incomplete) = incomplete(&cluster.any_control()).await {
        if cluster.elapsed() >= limit {
            return history.violated(name::DATA_WHOLE, incomplete);
        }
        sleep(LOOK_INTERVAL).await;
    }
    if let Some(unequal) = unequal(cluster) {
        history.violated(name::EQUAL_SUMS, unequal);
    }
    for control in cluster.running_controls() {
        let known = writes.lock().clone();
        for (object, known) in &known {
            match read(&control, object).await {
                Ok(found) if known.may_be(found) => {}
                found => {
                    let what =
                        format!("{} reads {found:?} in {object} instead of {:?}", control.id(), known.last);
                    history.violated(name::DATA_KEPT, what);
                }
            }
        }
        for object in known.keys() {
            if let Err(why) = say(writes, &control, object, Some(cluster.number())).await {
                history.violated(name::DATA_WRITES, format!("{} writes no {object}: {why}", control.id()));
            }
        }
    }
}

/// Copies with equal sums that differ, if there are any.
fn unequal(cluster: &Cluster) -> Option<String> {
    let set = SetName::new(SET).expect("it is the name of a set");
    for part in Part::all() {
        let of = PartOf { set: set.clone(), part };
        let mut seen: BTreeMap<u128, (String, Vec<(ObjectName, phalanx_data::Entry)>)> = BTreeMap::new();
        for (machine, server) in cluster.world.data_servers() {
            let sizes = server.depot().sizes().unwrap_or_default();
            let Some((_, _, size)) = sizes.into_iter().find(|(its, ..)| *its == of) else { continue };
            let mut entries =
                server.depot().written_in(&of, 0..u64::MAX / 60_000, None, usize::MAX).unwrap_or_default();
            entries.sort();
            let (first, same) = seen.entry(size.sum).or_insert_with(|| (machine.clone(), entries.clone()));
            if *same != entries {
                return Some(format!("{of} at {first} and {machine}: {same:?} and {entries:?}"));
            }
        }
    }
    None
}
