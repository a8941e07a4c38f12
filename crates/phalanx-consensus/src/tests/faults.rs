//! Random faults. In quorum mode the history must be linearizable, and in any mode no acknowledged write is lost.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use crate::{StateError, Transaction};

/// The length of a run with faults, in virtual time.
const RUN: Duration = Duration::from_secs(90);

/// A register with compare-and-set, as the sequential specification of one key.
#[derive(Debug, Clone, Default)]
struct Register(Option<u64>);

#[derive(Debug, Clone)]
enum Call {
    Read,
    Swap { expected: Option<u64>, new: u64 },
}

#[derive(Debug, Clone, PartialEq)]
enum Return {
    Value(Option<u64>),
    Swapped(bool),
}

impl SequentialSpec for Register {
    type Op = Call;
    type Ret = Return;

    fn invoke(&mut self, call: &Call) -> Return {
        match *call {
            Call::Read => Return::Value(self.0),
            Call::Swap { expected, .. } if expected != self.0 => Return::Swapped(false),
            Call::Swap { new, .. } => {
                self.0 = Some(new);
                Return::Swapped(true)
            }
        }
    }
}

/// A call on one key. It has no return if its outcome is unknown, and is removed if it certainly had no effect.
#[derive(Debug)]
struct Operation {
    key: String,
    call: Call,
    invoked: u64,
    returned: Option<(u64, Return)>,
}

#[derive(Debug, Default)]
struct History {
    clock: u64,
    operations: Vec<Operation>,
}

impl History {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn is_linearizable(&self, key: &str) -> bool {
        let mut events = Vec::new();
        for (thread, operation) in self.operations.iter().filter(|operation| operation.key == key).enumerate()
        {
            events.push((operation.invoked, thread, Ok(operation.call.clone())));
            events.extend(operation.returned.clone().map(|(at, value)| (at, thread, Err(value))));
        }
        events.sort_by_key(|(at, ..)| *at);
        let mut tester = LinearizabilityTester::new(Register::default());
        for (_, thread, event) in events {
            match event {
                Ok(call) => tester.on_invoke(thread, call).unwrap(),
                Err(value) => tester.on_return(thread, value).unwrap(),
            };
        }
        tester.is_consistent()
    }
}

/// Reads a key and swaps its value, each at a random node.
async fn read_and_swap(
    cluster: &Cluster,
    history: &Mutex<History>,
    key: &str,
    random: &mut Rng,
) -> Option<()> {
    let mut pick =
        || random.choice(cluster.running().chars().collect::<Vec<_>>()).map(|node| cluster.state(node));
    let record = |call, invoked, value: Option<Return>| {
        let mut history = history.lock().unwrap();
        let returned = value.map(|value| (history.tick(), value));
        history.operations.push(Operation { key: key.to_owned(), call, invoked, returned });
    };
    let invoked = history.lock().unwrap().tick();
    let entry = pick()?.get(key).await.ok()?;
    let expected = entry.as_ref().map(|entry| u64::from_le_bytes(entry.value[..].try_into().unwrap()));
    record(Call::Read, invoked, Some(Return::Value(expected)));

    let new = history.lock().unwrap().tick();
    let unchanged = match entry {
        Some(entry) => Transaction::new().if_revision(key, entry.revision),
        None => Transaction::new().if_absent(key),
    };
    let value = match pick()?.commit(unchanged.put(key, new.to_le_bytes().to_vec())).await {
        Ok(_) => Some(Return::Swapped(true)),
        Err(StateError::ConditionFailed { .. }) => Some(Return::Swapped(false)),
        Err(StateError::Unknown) => None,
        Err(_) => return None,
    };
    record(Call::Swap { expected, new }, new, value);
    Some(())
}

/// Injects one fault after another until `end`. At most one disk is lost at a time.
async fn inject_faults(cluster: &Cluster, nodes: &str, end: Instant, mut random: Rng) {
    while Instant::now() < end {
        let mut order: Vec<char> = nodes.chars().collect();
        random.shuffle(&mut order);
        let (some, rest) = order.split_at(random.usize(1..order.len()));
        let (one, some, rest) = (some[0], String::from_iter(some), String::from_iter(rest));
        match random.u8(..9) {
            0 | 1 => cluster.cut(&some, &rest),
            2 => cluster.cut(&one.to_string(), &rest[..1]),
            3 => cluster.kill(&some),
            4 => cluster.kill(nodes),
            5 => drop(cluster.stop(one).await),
            6 => cluster.file(one).lock().unwrap().is_full = true,
            7 => cluster.world().loss = 20,
            _ => {
                // The others must have this node's writes before its disk is lost.
                cluster.settle().await;
                cluster.kill(&one.to_string());
                cluster.wipe(one);
                cluster.start(&one.to_string());
                cluster.settle().await;
            }
        }
        cluster.world().clock_offsets_ms.insert(one, random.i64(-100_000_000..100_000_000));
        sleep(Duration::from_millis(random.u64(..10_000))).await;
        cluster.heal();
        cluster.world().loss = 0;
        cluster.file(one).lock().unwrap().is_full = false;
        cluster.start(&nodes.replace(|node| cluster.running().contains(node), ""));
        sleep(Duration::from_millis(random.u64(..4_000))).await;
    }
}

async fn check_linearizability(seed: u64, nodes: &str) {
    let (cluster, history) = (Cluster::new(seed), Arc::new(Mutex::new(History::default())));
    cluster.start(nodes);
    cluster.settle().await;
    let end = Instant::now() + RUN;
    // The checker is exponential in the length of a history, so the clients move on to a new key regularly.
    let key = || (history.lock().unwrap().operations.len() / 16).to_string();
    let clients = (0..3).map(|client| {
        let (cluster, history, mut random) = (&cluster, &history, Rng::with_seed(seed * 10 + client));
        async move {
            while Instant::now() < end {
                read_and_swap(cluster, history, &key(), &mut random).await;
                sleep(Duration::from_millis(random.u64(1..1_200))).await;
            }
        }
    });
    tokio::join!(join_all(clients), inject_faults(&cluster, nodes, end, Rng::with_seed(seed)));
    cluster.settle().await;
    for key in 0..=key().parse().unwrap() {
        let key = u64::to_string(&key);
        read_and_swap(&cluster, &history, &key, &mut Rng::with_seed(seed)).await.unwrap();
        let history = history.lock().unwrap();
        let operations: Vec<_> = history.operations.iter().filter(|operation| operation.key == key).collect();
        assert!(history.is_linearizable(&key), "seed {seed}: {operations:#?}");
    }
    assert!(history.lock().unwrap().operations.len() > 50, "seed {seed} made too little progress");
}

async fn check_durability(seed: u64, nodes: &str) {
    let (cluster, mut random) = (Cluster::new(seed), Rng::with_seed(!seed));
    cluster.in_memory("m");
    cluster.start(nodes);
    cluster.put('a', "first", "v").await.unwrap();
    let (end, mut acknowledged) = (Instant::now() + RUN, Vec::new());
    let client = async {
        for number in (0..).take_while(|_| Instant::now() < end) {
            // A write at an isolated node without a disk dies with that node.
            if let Some(node) = random.choice(cluster.others('m').chars().collect::<Vec<_>>())
                && cluster.put(node, &number.to_string(), "v").await.is_ok()
            {
                acknowledged.push(number.to_string());
            }
            sleep(Duration::from_millis(random.u64(1..1_000))).await;
        }
    };
    tokio::join!(client, inject_faults(&cluster, nodes, end, Rng::with_seed(seed)));
    cluster.settle().await;
    let kept = cluster.state('a').list("").await.unwrap();
    acknowledged.retain(|key| kept.iter().all(|entry| entry.key != *key));
    assert!(
        acknowledged.is_empty() && kept.len() > 10,
        "seed {seed} kept {} and lost {acknowledged:?}",
        kept.len()
    );
}

fn run(seeds: std::ops::Range<u64>, check: impl AsyncFn(u64)) {
    for seed in seeds {
        println!("seed {seed}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(check(seed));
    }
}

#[test]
fn quorum_mode_is_linearizable() {
    run(0..4, async |seed| check_linearizability(seed, ["abc", "abcde"][seed as usize % 2]).await);
}

#[test]
fn single_voter_mode_loses_no_acknowledged_write() {
    run(0..4, async |seed| check_durability(seed, ["ab", "abm"][seed as usize % 2]).await);
}

/// Set `FIRST_SEED` to repeat a failure, or to try other seeds.
#[test]
#[ignore = "very slow: takes a minute in an optimized build"]
fn many_seeds_find_no_violation() {
    let first = std::env::var("FIRST_SEED").map_or(4, |seed| seed.parse().unwrap());
    run(first..first + 200, async |seed| {
        check_linearizability(seed, ["abc", "abcd", "abcde"][seed as usize % 3]).await;
        check_durability(seed, ["ab", "abm"][seed as usize % 2]).await;
    });
}
