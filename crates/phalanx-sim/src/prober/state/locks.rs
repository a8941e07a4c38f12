//! Clients that contend for one lock, and the checks of its exclusiveness and its fencing tokens.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use phalanx::Lock;
use tokio::time::{sleep, timeout};

use super::{Client, PREFIX, StateWorkload};
use crate::cluster::Cluster;
use crate::prober::POLL_INTERVAL;
use crate::prober::group::is_forked;
use crate::properties::name;
use crate::world::random::stream;
use crate::world::{Process, World};

/// The interval between two rounds. A holder writes a renewal every two seconds, so the lock is often free.
const ROUND_INTERVAL_MS: Range<u64> = 10_000..40_000;

const CONTENDERS_PER_ROUND: usize = 2;

/// How long a client holds the lock while its node has a leader.
const HOLD_MS: Range<u64> = 1_000..12_000;

/// How long a client waits for the lock. It outlasts another client's hold and the expiry of its lease.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The holders of the lock in the latest era.
#[derive(Default)]
pub(super) struct Holders {
    era: u64,
    /// The greatest token that a client has received.
    token_max: u64,
    /// The client that believes that it holds the lock.
    holder: Option<(Attempt, u64)>,
    /// The number of times at which a merge could have voided the lock.
    excuses: u64,
}

impl Holders {
    /// Exempts the current holder and the waiting clients from the checks that a voided lock would fail.
    pub(super) fn excuse_holders(&mut self) {
        self.excuses += 1;
    }

    fn begin_attempt(&mut self, client: &Client) -> Attempt {
        if self.era != client.era {
            *self = Self { era: client.era, ..Self::default() };
        }
        Attempt {
            process: client.process.clone(),
            disruptions: client.process.gate.disruptions(),
            excuses: self.excuses,
            token_max: self.token_max,
        }
    }

    /// Returns whether a client must notice the loss of its lock before another client acquires it.
    fn is_reliable(&self, attempt: &Attempt) -> bool {
        let gate = &attempt.process.gate;
        gate.is_running()
            && !gate.is_slow()
            && gate.disruptions() == attempt.disruptions
            && self.excuses == attempt.excuses
    }

    /// Records that a client has received the lock, and checks it against the earlier holders.
    fn acquire(&mut self, client: &Client, attempt: Attempt, lock: &Lock) {
        let (history, node, token) = (client.cluster.history(), client.control.id(), lock.token());
        // A reply can be so late that the lock has expired, and others have held it since.
        let is_current = self.is_reliable(&attempt) && lock.lost().now_or_never().is_none();
        let earlier = if is_current { self.token_max } else { attempt.token_max };
        if token <= earlier {
            let what = format!("{node} received the token {token}, and an earlier holder had {earlier}");
            history.violated(name::LOCK_TOKENS_RISE, what);
        }
        self.token_max = self.token_max.max(token);
        if is_current
            && let Some((other, other_token)) = self.holder.replace((attempt, token))
            && self.is_reliable(&other)
        {
            let other = &other.process.boot.node;
            let what =
                format!("{node} acquired the lock with token {token}, while {other} held {other_token}");
            history.violated(name::LOCK_EXCLUSIVE, what);
        }
    }
}

/// The circumstances in which a client started to wait for the lock.
struct Attempt {
    process: Process,
    disruptions: u64,
    excuses: u64,
    token_max: u64,
}

/// Starts rounds of contenders at different control nodes, until the faults have ended.
pub(super) async fn run_contenders(cluster: Cluster, workload: Arc<StateWorkload>) {
    let mut random = stream(cluster.world.seed, "state locks");
    while !cluster.operators.is_stopping() {
        let mut clients = workload.clients(&cluster);
        if clients.is_empty() {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        random.shuffle(&mut clients);
        for client in clients.iter().take(CONTENDERS_PER_ROUND) {
            let hold = Duration::from_millis(random.u64(HOLD_MS));
            World::run_in(&client.process, Box::pin(contend(client.clone(), hold)));
        }
        sleep(Duration::from_millis(random.u64(ROUND_INTERVAL_MS))).await;
    }
}

async fn contend(client: Client, hold: Duration) {
    let Ok(Some(lock)) = timeout(WAIT_MAX, acquire(&client)).await else { return };
    // A holder that is cut off keeps the lock until it is lost, so that its lease races with the waiter's.
    let work = async {
        sleep(hold).await;
        while client.control.consensus().local_status().leader.is_none() {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = lock.lost() => client.trace(format_args!("lost {lock:?}")),
        () = work => client.trace(format_args!("releases {lock:?}")),
    }
    client.workload.records().lock.holder.take_if(|(_, token)| *token == lock.token());
    lock.release().await;
}

/// Waits for the lock, and retries after errors. Returns `None` once the guarantees no longer cover the client.
async fn acquire(client: &Client) -> Option<Lock> {
    while client.is_covered() {
        let attempt = client.workload.records().lock.begin_attempt(client);
        if is_forked(&client.cluster.world) {
            client.workload.records().lock.excuse_holders();
        }
        let result = client.control.state().lock(&format!("{PREFIX}lock/{}", client.era)).await;
        client.trace(format_args!("lock: {result:?}"));
        match result {
            Ok(lock) if client.is_covered() => {
                client.workload.records().lock.acquire(client, attempt, &lock);
                return Some(lock);
            }
            _ => sleep(POLL_INTERVAL).await,
        }
    }
    None
}
