//! The workload of the scenario `tasks`: conference rooms, written as an application would write them. It records
//! nothing in the history, so only the checks that cover every job class apply.

use std::ops::RangeInclusive;
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{TaskError, TaskHandle};
use phalanx_sim::{Cluster, Sim};
use tokio::time::{Instant, sleep, sleep_until, timeout};

job_class! {
    /// A task's input is its number of events. A request sleeps for a number of milliseconds.
    struct Room = "room", version 1 {
        request: u64 => (),
        task: u64 => (),
        command: () => (),
        event: u64,
        error: String,
    }
}

/// A state that exceeds the limit of a checkpoint.
const LARGE_STATE_BYTES: usize = 70_000;

/// More handles than a task keeps streams of commands for.
const HANDLES: usize = 70;

async fn room(cx: TaskContext<Room>, events: u64) -> Result<(), String> {
    let mut due = Instant::now();
    let mut sent = 0;
    while sent < events {
        let send = async {
            sleep_until(due).await;
            cx.send_event(sent).await
        };

        tokio::select! {
            biased;
            signal = cx.recv() => match signal {
                Some(Signal::Command((), reply)) => reply.send(Ok(())).await,
                Some(Signal::Status(_)) => {}
                Some(Signal::Stop { .. }) | None => return Ok(cx.emit(sent).await?),
            },
            result = send => {
                result?;
                sent += 1;
                // The events come in bursts, some with one that may be dropped.
                if sent.is_multiple_of(10) {
                    cx.emit(sent).await?;
                    due = Instant::now() + Duration::from_secs(5);
                }
            }
        }
    }
    Ok(())
}

/// A slow handler. The state of every third room cannot be stored.
struct Billing;

impl EventHandler<Room> for Billing {
    type State = String;

    async fn event(&self, cx: &EventContext, state: &mut String, event: u64) {
        sleep(Duration::from_millis(event % 4 * 100)).await;
        if cx.task.0.sequence.is_multiple_of(3) && state.is_empty() {
            *state = " ".repeat(LARGE_STATE_BYTES);
        }
    }

    async fn gap(&self, _: &EventContext, _: &mut String, _: RangeInclusive<u64>) {
        sleep(Duration::from_millis(100)).await;
    }

    async fn ended(&self, _: &EventContext, _: &mut String, _: Result<(), TaskError<String>>) {
        sleep(Duration::from_millis(500)).await;
    }

    fn lost_after(&self) -> Duration {
        Duration::from_secs(10)
    }
}

/// Registers the handlers of the workload.
pub(crate) fn serve(sim: Sim) -> Sim {
    let request = async |milliseconds| {
        sleep(Duration::from_millis(milliseconds)).await;
        Ok(())
    };
    sim.control(|builder, _| builder.events::<Room>(Billing))
        .worker(move |builder, _| builder.job::<Room>(request_fn(request).with(task_fn(room))))
}

/// Opens a room each second until `end`, at each pair of a control node and a worker in turn.
pub(crate) async fn run(cluster: &Cluster, controls: usize, workers: usize, end: Duration) {
    let mut round = 0;
    while cluster.elapsed() < end {
        cluster.sleep(Duration::from_secs(1)).await;
        round += 1;

        let Some(control) = cluster.control(1 + round / workers % controls) else { continue };
        let worker: NodeId = format!("worker-{}", 1 + round % workers).parse().expect("a valid name");
        let node = control.id().to_string();
        cluster.run_on(&node, visit(control, worker, round as u64));
    }
}

/// Uses one room. Any call may fail because of a fault.
async fn visit(control: Control, worker: NodeId, round: u64) {
    // An operator forgets a missing worker, which may return.
    if round.is_multiple_of(5) && control.missing_worker(&worker).is_some() {
        control.forget(&worker).await;
    }

    let worker = control.worker(&worker);
    let Ok(task) = worker.start::<Room>(20 + round % 7 * 20).await else { return };
    let _ = task.command(()).await;
    let _ = worker.request::<Room>(round % 4 * 1_000).await;

    if round.is_multiple_of(20) {
        for _ in 0..HANDLES {
            let Ok(other): Result<TaskHandle<Room>, _> = worker.task(task.id()).await else { return };
            let _ = other.command(()).await;
        }
    }

    let _ = timeout(Duration::ZERO, task.command(())).await;
    let _ = task.command(()).await;
}
