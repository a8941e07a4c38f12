//! Three control nodes with stores on disk, each in its own process, and writers of the cluster state.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use phalanx::{ClusterState, Control, Environment, FileStore, Secret, SystemEntropy, Transaction};
use tokio::time::{Instant, sleep};

use super::control_builder;
use crate::Failure;
use crate::client::{Caller, Client, reply, serve_orders};
use crate::helper::Helper;
use crate::order::{Measurement, Order};

pub(super) const VOTERS: usize = 3;

/// How long the nodes may take to reach quorum mode.
const QUORUM_MAX: Duration = Duration::from_secs(30);

/// The error with which the leader refuses to run writers.
const IS_LEADER: &str = "this node is the leader";

/// The order to commit a single transaction.
const ONE_WRITE: Order = Order::Calls { concurrency: 1, bytes: 1, duration_ms: 1 };

/// The processes of the cluster state benchmarks. The writers run in a follower, so that each write crosses the
/// network to the leader, as those of etcd's clients do.
pub(crate) struct Voters {
    leader: Helper,
    followers: Vec<Helper>,
}

impl Voters {
    /// Starts the processes, with their stores in `directory`, and waits until all three vote.
    pub(crate) fn start(directory: &Path) -> Result<Self, Failure> {
        std::fs::create_dir_all(directory)?;
        let (secret, mut nodes) = (Secret::generate(&SystemEntropy::new()).expose(), Vec::<Helper>::new());
        for name in (0..VOTERS).map(|number| format!("control-{number}")) {
            let peers = nodes.first().map(|first| first.greeting.clone()).unwrap_or_default();
            let store = directory.join(&name).to_string_lossy().into_owned();
            nodes.push(Helper::role("voter", &[&store, &secret, &name, &peers, &VOTERS.to_string()])?);
        }
        let (mut leader, mut followers) = (None, Vec::new());
        for mut node in nodes {
            match node.execute(&ONE_WRITE) {
                Ok(_) => followers.push(node),
                Err(error) if error.to_string().contains(IS_LEADER) => leader = Some(node),
                Err(error) => return Err(error),
            }
        }
        Ok(Self { leader: leader.ok_or("no node is the leader")?, followers })
    }

    /// Runs an order in a follower. The reported CPU time covers all nodes.
    pub(crate) fn measure(&mut self, order: &Order) -> Result<Measurement, Failure> {
        let before_us = self.cpu_us();
        let figures = self.followers[0].execute(order)?;
        Ok(Measurement { cpu_us: self.cpu_us() - before_us, ..figures })
    }

    fn cpu_us(&self) -> f64 {
        self.leader.cpu_us() + self.followers.iter().map(Helper::cpu_us).sum::<f64>()
    }

    /// Returns the leader's CPU time so far, in microseconds. It is the busiest node.
    pub(crate) fn leader_cpu_us(&self) -> f64 {
        self.leader.cpu_us()
    }

    /// Kills the leader, and returns the time until the next write has been committed.
    pub(crate) fn kill_leader(mut self) -> Result<Duration, Failure> {
        let killed_at = Instant::now();
        drop(self.leader);
        self.followers[0].execute(&ONE_WRITE)?;
        Ok(killed_at.elapsed())
    }
}

/// Starts a control node with a store at the path in the first argument, and executes orders.
pub(crate) async fn voter(arguments: &[&str]) -> Result<(), Failure> {
    let (store, arguments) = arguments.split_first().ok_or("a voter needs the path of its store")?;
    let environment = Environment::real()?.with_store(FileStore::open(store)?);
    let control = control_builder(arguments)?.0.environment(environment).start().await?;
    reply(&control.local_addr().to_string())?;
    serve_orders(Writers { control, next: Arc::default() }).await
}

pub(super) async fn wait_for_voters(control: &Control) -> Result<(), Failure> {
    let deadline = Instant::now() + QUORUM_MAX;
    while control.consensus().local_status().members.iter().filter(|member| member.is_voter).count() < VOTERS
    {
        if Instant::now() >= deadline {
            return Err("timed out waiting for three voters".into());
        }
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

struct Writers {
    control: Control,
    /// The counter that makes each key unique.
    next: Arc<AtomicU64>,
}

impl Client for Writers {
    type Caller = Writer;

    async fn callers(&self, count: usize) -> Result<Vec<Writer>, Failure> {
        wait_for_voters(&self.control).await?;
        if self.control.consensus().local_status().leader.as_ref() == Some(self.control.id()) {
            return Err(IS_LEADER.into());
        }
        Ok(vec![Writer { state: self.control.state(), next: self.next.clone() }; count])
    }
}

#[derive(Clone)]
struct Writer {
    state: ClusterState,
    next: Arc<AtomicU64>,
}

impl Caller for Writer {
    async fn call(&mut self, value: Bytes) -> Result<(), Failure> {
        let key = format!("records/{:016}", self.next.fetch_add(1, Ordering::Relaxed));
        self.state.commit(Transaction::new().put(key, value)).await?;
        Ok(())
    }
}
