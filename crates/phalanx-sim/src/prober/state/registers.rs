//! Clients that read keys and change them by compare-and-set, and the history of each key.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use phalanx::{StateEntry, StateError, Transaction};
use tokio::time::sleep;

use super::{Client, PREFIX, StateWorkload};
use crate::cluster::Cluster;
use crate::properties::register::{Call, Checker, Moment, Operation, Return};
use crate::world::World;
use crate::world::random::stream;

/// The number of keys that are in use at a time.
const SLOTS: u8 = 2;

/// The interval between two rounds. The calls of a round go to one key.
const ROUND_INTERVAL_MS: Range<u64> = 3_000..7_000;

const CALLS_PER_ROUND: usize = 3;

/// The delay of a call within its round. A commit takes about half as long, so calls overlap or follow closely.
const CALL_DELAY_MS: Range<u64> = 0..16;

/// The length of a history at which a fresh key takes over, because the checker takes exponential time.
const CALLS_PER_KEY: usize = 12;

/// The number of calls that a swap without a return counts for. The checker tries it at every later position.
const OPEN_SWAP_WEIGHT: usize = 3;

/// A value of a key, and the revision at which it was written. Values are unique, so each implies the other.
#[derive(Clone, Copy)]
struct Version {
    value: u64,
    revision: u64,
}

impl Version {
    fn of(entry: &StateEntry) -> Self {
        // No client writes `u64::MAX`, so a malformed value makes the history non-linearizable.
        let value = entry.value.as_ref().try_into().map_or(u64::MAX, u64::from_le_bytes);
        Self { value, revision: entry.revision }
    }
}

struct Register {
    key: String,
    era: u64,
    /// The calls by the step at which they started, without those that certainly had no effect.
    operations: BTreeMap<u64, Operation>,
    /// The version that a client saw last, which the next swap expects.
    seen: Option<Version>,
}

impl Register {
    fn is_full(&self) -> bool {
        let weight = |operation: &Operation| match (operation.call, operation.returned) {
            (Call::Swap { .. }, None) => OPEN_SWAP_WEIGHT,
            _ => 1,
        };
        self.operations.values().map(weight).sum::<usize>() >= CALLS_PER_KEY
    }
}

/// The histories of all keys.
#[derive(Default)]
pub(super) struct Registers {
    all: Vec<Register>,
    /// The index of the register that each slot uses now.
    slots: BTreeMap<u8, usize>,
    steps: u64,
}

/// A call in flight.
struct Pending {
    index: usize,
    /// The step at which the call started. A swap writes this number.
    step: u64,
    key: String,
    expected: Option<Version>,
}

impl Registers {
    fn now(&mut self, client: &Client) -> Moment {
        self.steps += 1;
        Moment { step: self.steps, elapsed: client.cluster.elapsed() }
    }

    /// Returns the index of a slot's register, after replacing one that is full or from an earlier era.
    fn in_slot(&mut self, slot: u8, era: u64) -> usize {
        let is_usable = |index: &usize| self.all[*index].era == era && !self.all[*index].is_full();
        self.slots.get(&slot).copied().filter(is_usable).unwrap_or_else(|| {
            let index = self.all.len();
            let key = format!("{PREFIX}register/{index}");
            self.all.push(Register { key, era, operations: BTreeMap::new(), seen: None });
            self.slots.insert(slot, index);
            index
        })
    }

    fn invoke(&mut self, client: &Client, index: usize, is_swap: bool) -> Pending {
        let invoked = self.now(client);
        let register = &mut self.all[index];
        let call = match is_swap {
            true => Call::Swap { expected: register.seen.map(|seen| seen.value), new: invoked.step },
            false => Call::Read,
        };
        let node = client.control.id().clone();
        register.operations.insert(invoked.step, Operation { node, call, invoked, returned: None });
        Pending { index, step: invoked.step, key: register.key.clone(), expected: register.seen }
    }

    fn complete(&mut self, client: &Client, call: &Pending, value: Return, seen: Option<Version>) {
        let now = self.now(client);
        let register = &mut self.all[call.index];
        register.seen = seen.or(register.seen);
        if let Some(operation) = register.operations.get_mut(&call.step) {
            operation.returned = Some((now, value));
        }
    }

    fn complete_read(&mut self, client: &Client, call: &Pending, entry: Option<&StateEntry>) {
        let seen = entry.map(Version::of);
        self.complete(client, call, Return::Value(seen.map(|seen| seen.value)), seen);
    }

    /// Removes a call that certainly had no effect.
    fn remove(&mut self, call: &Pending) {
        self.all[call.index].operations.remove(&call.step);
    }

    /// Describes each history that is not linearizable.
    pub(super) fn violations(&self, is_linearizable: Checker) -> Vec<String> {
        let violation = |register: &Register| {
            // A read that never returned constrains nothing.
            let matters =
                |operation: &&Operation| operation.call != Call::Read || operation.returned.is_some();
            let operations: Vec<Operation> = register.operations.values().filter(matters).cloned().collect();
            (!is_linearizable(&operations)).then(|| {
                let lines: Vec<String> = operations.iter().map(ToString::to_string).collect();
                format!("no order explains the calls on {}:\n  {}", register.key, lines.join("\n  "))
            })
        };
        self.all.iter().filter_map(violation).collect()
    }
}

/// Starts rounds of calls at random control nodes, until the faults have ended.
pub(super) async fn run_clients(cluster: Cluster, workload: Arc<StateWorkload>) {
    let mut random = stream(cluster.world.seed, "state registers");
    while !cluster.operators.is_stopping() {
        let (clients, slot) = (workload.clients(&cluster), random.u8(..SLOTS));
        for _ in 0..CALLS_PER_ROUND {
            let Some(client) = random.choice(&clients) else { break };
            let delay = Duration::from_millis(random.u64(CALL_DELAY_MS));
            World::run_in(&client.process, Box::pin(call(client.clone(), slot, random.bool(), delay)));
        }
        sleep(Duration::from_millis(random.u64(ROUND_INTERVAL_MS))).await;
    }
}

/// Makes one call. If the node dies meanwhile, the call stays open.
async fn call(client: Client, slot: u8, is_swap: bool, delay: Duration) {
    sleep(delay).await;
    if !client.is_covered() {
        return;
    }
    let call = {
        let registers = &mut client.workload.records().registers;
        let index = registers.in_slot(slot, client.era);
        registers.invoke(&client, index, is_swap)
    };
    if is_swap { swap(&client, &call).await } else { read(&client, &call).await }
}

async fn read(client: &Client, call: &Pending) {
    let result = client.control.state().get(&call.key).await;
    client.trace(format_args!("read {} of {}: {result:?}", call.step, call.key));
    let entry = result.ok().filter(|_| client.is_covered());
    let registers = &mut client.workload.records().registers;
    match entry {
        Some(entry) => registers.complete_read(client, call, entry.as_ref()),
        None => registers.remove(call),
    }
}

async fn swap(client: &Client, call: &Pending) {
    let unchanged = match call.expected {
        Some(expected) => Transaction::new().if_revision(&call.key, expected.revision),
        None => Transaction::new().if_absent(&call.key),
    };
    let result =
        client.control.state().commit(unchanged.put(&call.key, call.step.to_le_bytes().to_vec())).await;
    client.trace(format_args!("swap {} of {}: {result:?}", call.step, call.key));
    if !client.is_covered() {
        return;
    }
    let registers = &mut client.workload.records().registers;
    match result {
        Ok(revision) => {
            let written = Version { value: call.step, revision };
            registers.complete(client, call, Return::Swapped(true), Some(written));
        }
        Err(StateError::ConditionFailed { .. }) => {
            registers.complete(client, call, Return::Swapped(false), None)
        }
        Err(StateError::Unknown) => {}
        Err(_) => registers.remove(call),
    }
}

/// Reads all keys of the client's era in one call, and adds that read to the history of each.
pub(super) async fn read_all(client: &Client) -> Result<(), String> {
    let calls: Vec<Pending> = {
        let registers = &mut client.workload.records().registers;
        let first = registers.all.partition_point(|register| register.era < client.era);
        (first..registers.all.len()).map(|index| registers.invoke(client, index, false)).collect()
    };
    let entries = client.control.state().list(PREFIX).await;
    let entries = entries.map_err(|error| format!("{} cannot read: {error}", client.control.id()))?;
    let registers = &mut client.workload.records().registers;
    for call in &calls {
        registers.complete_read(client, call, entries.iter().find(|entry| entry.key == call.key));
    }
    Ok(())
}
