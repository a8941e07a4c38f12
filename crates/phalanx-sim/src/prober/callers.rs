//! The call workload: every running control node sends requests, tasks, commands and transfers to random
//! workers.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use phalanx::{CallError, CallOptions, Control, NodeId, TaskError, TaskHandle};
use phalanx_base::Role;
use tokio::time::sleep;

use super::jobs::{Ask, Order, Probe, TRANSFER_BYTES_MAX, Tell, contents};
use super::on_each_control;
use crate::cluster::Cluster;
use crate::history::{End, Entry};
use crate::world::random::stream;
use crate::world::{Process, World};

/// Runs a caller on every control node, for as long as the simulation runs.
pub(crate) async fn run_callers(cluster: Cluster) {
    let workers = cluster.world.machines.iter().filter(|(_, machine)| machine.role == Role::Worker);
    let workers: Arc<[NodeId]> =
        workers.map(|(name, _)| name.parse().expect("a machine name should be a valid node ID")).collect();
    on_each_control(&cluster, |process, control| {
        let caller =
            Caller { cluster: cluster.clone(), process: process.clone(), control, workers: workers.clone() };
        World::run_in(&process, Box::pin(caller.clone().send_requests()));
        World::run_in(&process, Box::pin(caller.run_tasks()));
    })
    .await;
}

/// The details of a call that are recorded in the history.
struct CallInfo<'a> {
    number: u64,
    /// Whether the call starts a task.
    starts_task: bool,
    worker: &'a NodeId,
    deadline: Duration,
}

#[derive(Clone)]
struct Caller {
    cluster: Cluster,
    process: Process,
    control: Control,
    workers: Arc<[NodeId]>,
}

impl Caller {
    fn random(&self, purpose: &str) -> fastrand::Rng {
        stream(self.cluster.world.seed, &format!("{purpose} {}", self.process.boot))
    }

    fn any_worker(&self, random: &mut fastrand::Rng) -> NodeId {
        self.workers[random.usize(..self.workers.len())].clone()
    }

    /// Awaits a call, and records its start and its outcome in the history.
    async fn record_call<T, E>(
        &self,
        info: CallInfo<'_>,
        call: impl Future<Output = Result<T, CallError<E>>> + Send,
    ) -> Result<T, CallError<E>> {
        let CallInfo { number, starts_task, worker, deadline } = info;
        let gate = &self.process.gate;
        let history = self.cluster.history();
        let at = self.process.boot.clone();
        let (worker, by) = (worker.clone(), self.cluster.elapsed() + deadline);
        history.record(&Entry::Called { number, at, worker, starts: starts_task, deadline: by });
        let (before, slow) = (gate.disruptions(), gate.is_slow());
        let outcome = call.await;
        let end = match &outcome {
            Ok(_) | Err(CallError::Failed(_)) => End::Done,
            Err(CallError::Aborted(_)) => End::Aborted,
            Err(CallError::NotExecuted(_)) => End::NotExecuted,
            Err(CallError::Unknown(_)) => End::Unknown,
        };
        let hindered = slow || gate.is_slow() || gate.disruptions() != before;
        history.record(&Entry::Answered { number, end, hindered });
        outcome
    }

    async fn send_requests(self) {
        let mut random = self.random("requests");
        loop {
            sleep(Duration::from_millis(random.u64(100..900))).await;
            let worker = self.any_worker(&mut random);
            let deadline = Duration::from_millis(random.u64(500..8_000));
            let after_ms = if random.u8(..5) == 0 { random.u64(..3_000) } else { random.u64(..10) };
            let options = CallOptions { deadline, ..CallOptions::default() };
            let caller = self.clone();
            let request = async move {
                let (handle, number) =
                    (caller.control.worker(&worker).with(options), caller.cluster.number());
                let call = handle.request::<Probe>(Ask { number, after_ms });
                let info = CallInfo { number, starts_task: false, worker: &worker, deadline };
                if let Ok(reply) = caller.record_call(info, call).await {
                    assert_eq!(reply, number, "received the reply to a different request");
                }
            };
            World::run_in(&self.process, Box::pin(request));
        }
    }

    async fn run_tasks(self) {
        let mut random = self.random("tasks");
        loop {
            sleep(Duration::from_millis(random.u64(1_000..6_000))).await;
            let worker = self.any_worker(&mut random);
            let seeded = fastrand::Rng::with_seed(random.u64(..));
            let asker = self.clone();
            World::run_in(&self.process, Box::pin(async move { asker.run_task(worker, seeded).await }));
        }
    }

    async fn run_task(&self, worker: NodeId, mut random: fastrand::Rng) {
        let deadline = Duration::from_secs(10);
        let handle = self.control.worker(&worker).with(CallOptions { deadline, ..CallOptions::default() });
        let (events, pause_ms) = (random.u64(1..40), random.u64(20..800));
        let task_number = self.cluster.number();
        let start = handle.start::<Probe>(Tell { number: task_number, events, pause_ms });
        let info = CallInfo { number: task_number, starts_task: true, worker: &worker, deadline };
        let Ok(task) = self.record_call(info, start).await else { return };
        for position in 1..=random.u64(..6) {
            sleep(Duration::from_millis(random.u64(..3_000))).await;
            let number = self.cluster.number();
            let info = CallInfo { number, starts_task: false, worker: &worker, deadline };
            if let Ok(reply) = self.record_call(info, task.command(Order { number, place: position })).await {
                assert_eq!(reply, number, "received the reply to a different command");
            }
            if random.u8(..4) == 0 {
                self.transfer(&task, random.u64(..TRANSFER_BYTES_MAX)).await;
            }
        }
        if random.u8(..6) == 0 {
            let _ = task.stop(Duration::from_secs(2)).await;
        }
        // Query the output twice to check that it never changes.
        for _ in 0..2 {
            let how = match task.output().await {
                Err(TaskError::Lost | TaskError::Unknown(_)) => return,
                end => format!("{end:?}"),
            };
            self.cluster.history().record(&Entry::TaskEnded { task: task_number, how });
        }
    }

    async fn transfer(&self, task: &TaskHandle<Probe>, length: u64) {
        // The transfer may fail with its link. If it arrives, the receiver records whether it is intact.
        let _ = task.send_bytes(contents(self.cluster.number(), length)).await;
    }
}
