//! How tasks end at their handlers, and what a graceful shutdown finishes.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::TryStreamExt;
use phalanx::prelude::*;
use phalanx::{Bytes, Forgotten, Kept, OnDisconnect, Reason, TaskError, TaskHandle, TaskId, TransferError};
use phalanx_sim::{self as sim, Cluster, Effect, Fault, Sim};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const LOST_AFTER: Duration = Duration::from_secs(30);

/// The number of chunks in a fetch, which takes a second for each.
const CHUNKS: usize = 5;

job_class! {
    /// A request sleeps for a number of seconds. A task sends `(count, bytes)` events at its start, one for each command,
    /// and one when it is stopped.
    struct Room = "room", version 1 {
        request: u32 => (),
        task: (usize, usize) => (),
        command: () => (),
        event: String,
        error: String,
    }
}

async fn request(seconds: u32) -> Result<(), String> {
    sleep(seconds * SECOND).await;
    Ok(())
}

async fn room(cx: TaskContext<Room>, (count, bytes): (usize, usize)) -> Result<(), String> {
    for _ in 0..count {
        cx.send_event(" ".repeat(bytes)).await?;
    }

    loop {
        tokio::select! {
            biased;
            signal = cx.recv() => match signal {
                Some(Signal::Command((), reply)) => {
                    cx.send_event(String::new()).await?;
                    reply.send(Ok(())).await;
                }
                Some(Signal::Status(_)) => {}
                Some(Signal::Stop { .. }) | None => return Ok(cx.emit(String::new()).await?),
            },
            Some(mut transfer) = cx.outgoing() => {
                for _ in 0..CHUNKS {
                    transfer.send(Bytes::from_static(b"x")).await.map_err(|error| error.to_string())?;
                    sleep(SECOND).await;
                }
                transfer.finish().await.map_err(|error| error.to_string())?;
            }
        }
    }
}

/// A call of the handler, other than for an event. An end has the number of events in the handler's state.
#[derive(Debug, Clone, PartialEq)]
enum Call {
    Gap,
    StateLost,
    Ended(usize, Result<(), TaskError<String>>),
}

#[derive(Clone, Default)]
struct Billing {
    /// The time for each event, and for the end.
    delay: Duration,
    /// The size of the padding in the state.
    state_bytes: usize,
    /// The task to which the handler sends a command at the first event.
    commanded: Option<Arc<OnceLock<TaskHandle<Room>>>>,
    calls: Arc<Mutex<Vec<Call>>>,
}

impl Billing {
    fn calls(&self) -> Vec<Call> {
        self.calls.lock().unwrap().clone()
    }

    fn cluster(&self, controls: usize) -> Sim {
        let billing = self.clone();
        sim::cluster()
            .controls(controls)
            .workers(1)
            .seeds(1)
            .control(move |builder, _| builder.events::<Room>(billing.clone()))
            .worker(|builder, _| builder.job::<Room>(request_fn(request).with(task_fn(room))))
    }
}

impl EventHandler<Room> for Billing {
    type State = (usize, String);

    async fn event(&self, _: &EventContext, (events, padding): &mut Self::State, _: String) {
        sleep(self.delay).await;
        if let (Some(task), 0) = (&self.commanded, *events) {
            sleep(SECOND).await;
            task.get().unwrap().command(()).await.unwrap();
        }

        *events += 1;
        *padding = " ".repeat(self.state_bytes);
    }

    async fn gap(&self, _: &EventContext, _: &mut Self::State, _: RangeInclusive<u64>) {
        self.calls.lock().unwrap().push(Call::Gap);
    }

    async fn state_lost(&self, _: &EventContext, _: &mut Self::State) {
        self.calls.lock().unwrap().push(Call::StateLost);
    }

    async fn ended(&self, _: &EventContext, state: &mut Self::State, end: Result<(), TaskError<String>>) {
        sleep(self.delay).await;
        self.calls.lock().unwrap().push(Call::Ended(state.0, end));
    }

    fn lost_after(&self) -> Duration {
        LOST_AFTER
    }
}

/// The calls for a task that was lost after one event.
const LOST: [Call; 2] = [Call::Gap, Call::Ended(1, Err(TaskError::Lost))];

fn worker() -> NodeId {
    NodeId::new("worker-1").unwrap()
}

fn owner(cluster: &Cluster) -> String {
    cluster.worker(1).unwrap().owner().unwrap().to_string()
}

/// Returns a control node that is not the worker's owner.
fn bystander(cluster: &Cluster) -> Control {
    cluster.control(if owner(cluster) == "control-1" { 2 } else { 1 }).unwrap()
}

fn crash(node: &str, silent: bool) -> Fault {
    Fault::Crash { node: node.to_owned(), silent, wipe: false }
}

fn cut_worker_from(controls: &[&str]) -> Fault {
    let to = controls.iter().map(|control| (*control).to_owned()).collect();
    Fault::Network { effect: Effect::Cut, from: vec!["worker-1".to_owned()], to, both_ways: true }
}

const CONTROLS: [&str; 3] = ["control-1", "control-2", "control-3"];

/// Starts a task with one event, and lets the handler process it.
async fn open(control: &Control) -> TaskHandle<Room> {
    let task = control.worker(worker()).start::<Room>((1, 0)).await.unwrap();
    sleep(SECOND).await;
    task
}

#[test]
fn tasks_of_a_dead_worker_end_when_it_expires_or_is_forgotten() {
    for (silent, is_forgotten) in [(true, false), (false, false), (true, true)] {
        let billing = Billing::default();
        billing.cluster(3).run(async |cluster| {
            cluster.formed().await;
            let control = bystander(&cluster);
            open(&control).await;

            cluster.fault(crash("worker-1", silent), 3 * LOST_AFTER);
            cluster.sleep(LOST_AFTER - SECOND).await;
            assert_eq!(billing.calls(), []);

            if is_forgotten {
                assert_eq!(control.forget(&worker()).await, Forgotten::Dropped);
            }
            cluster.sleep(if is_forgotten { SECOND } else { LOST_AFTER }).await;
            assert_eq!(billing.calls(), LOST);
        });
        assert_eq!(billing.calls(), LOST, "the worker's restart ends nothing again");
    }
}

#[test]
fn lost_task_is_stopped_when_its_worker_returns_to_any_owner() {
    for returns_elsewhere in [false, true] {
        let billing = Billing::default();
        billing.cluster(3).run(async |cluster| {
            cluster.formed().await;
            let task = open(&bystander(&cluster)).await;

            if returns_elsewhere {
                cluster.fault(cut_worker_from(&[&owner(&cluster)]), 5 * LOST_AFTER);
            }
            cluster.during(cut_worker_from(&CONTROLS), 2 * LOST_AFTER).await;
            assert_eq!(billing.calls(), LOST);

            cluster.sleep(2 * LOST_AFTER).await;
            assert_eq!(task.output().await, Ok(()), "the task has had a stop signal");
        });
        assert_eq!(billing.calls(), LOST);
    }
}

#[test]
fn task_is_not_lost_while_another_control_node_hosts_its_worker() {
    let billing = Billing::default();
    billing.cluster(3).run(async |cluster| {
        cluster.formed().await;
        let task = open(&bystander(&cluster)).await;

        cluster.during(cut_worker_from(&[&owner(&cluster)]), 3 * LOST_AFTER).await;
        task.stop(SECOND).await.unwrap();
    });
    assert_eq!(billing.calls(), [Call::Ended(2, Ok(()))]);
}

/// A handler whose only task survives the restarts of its worker, until it is stopped.
#[derive(Clone, Default)]
struct Survivor(Arc<Mutex<Option<TaskId>>>);

impl JobHandler<Room> for Survivor {
    async fn task(&self, cx: TaskContext<Room>, input: (usize, usize)) -> Result<(), String> {
        cx.outlive_worker(true).await;
        *self.0.lock().unwrap() = Some(cx.id().clone());
        room(cx, input).await?;
        *self.0.lock().unwrap() = None;
        Ok(())
    }

    async fn kept(&self) -> Vec<Kept<Room>> {
        let kept = |id| Kept { id, on_disconnect: OnDisconnect::Keep, instance: None, task: (1, 0) };
        self.0.lock().unwrap().clone().map(kept).into_iter().collect()
    }
}

#[test]
fn task_that_survives_a_restart_ends_once_whether_or_not_it_was_lost() {
    let resumed = vec![Call::StateLost, Call::Ended(2, Ok(()))];
    for (downtime, calls) in [(LOST_AFTER / 3, resumed), (2 * LOST_AFTER, LOST.to_vec())] {
        let billing = Billing::default();
        let survivor = Survivor::default();
        let sim = billing.cluster(1).worker(move |builder, _| builder.job::<Room>(survivor.clone()));
        sim.run(async |cluster| {
            cluster.formed().await;
            let task = open(&cluster.any_control()).await;

            cluster.during(crash("worker-1", false), downtime).await;
            cluster.sleep(20 * SECOND).await;
            assert_eq!(cluster.worker(1).unwrap().task_count(), usize::from(downtime < LOST_AFTER));
            task.stop(SECOND).await.unwrap();
        });
        assert_eq!(billing.calls(), calls);
    }
}

#[test]
fn frozen_owner_does_not_end_a_task_again_after_its_worker_has_restarted() {
    let billing = Billing::default();
    billing.cluster(3).run(async |cluster| {
        cluster.formed().await;
        let task = open(&bystander(&cluster)).await;

        cluster.fault(Fault::Pause { node: owner(&cluster) }, 40 * SECOND);
        cluster.sleep(20 * SECOND).await;
        task.stop(SECOND).await.unwrap();
        cluster.during(Fault::Leave { node: worker().to_string() }, 3 * SECOND).await;
    });
    assert_eq!(billing.calls(), [Call::Ended(2, Ok(()))]);
}

#[test]
fn end_is_not_repeated_after_its_acknowledgement_was_lost_for_minutes() {
    let billing = Billing { delay: SECOND / 2, ..Billing::default() };
    billing.cluster(1).run(async |cluster| {
        cluster.formed().await;
        open(&cluster.any_control()).await.stop(SECOND).await.unwrap();

        cluster.sleep(SECOND / 4).await;
        cluster.during(cut_worker_from(&["control-1"]), 200 * SECOND).await;
    });
    assert_eq!(billing.calls(), [Call::Ended(2, Ok(()))]);
}

#[test]
fn owner_that_shuts_down_first_ends_the_tasks_of_a_dead_worker() {
    let billing = Billing::default();
    billing.cluster(3).run(async |cluster| {
        cluster.formed().await;
        open(&bystander(&cluster)).await;
        let node = owner(&cluster);

        cluster.fault(crash("worker-1", true), 3 * LOST_AFTER);
        cluster.sleep(20 * SECOND).await;
        cluster.during(Fault::Leave { node }, 20 * SECOND).await;
        assert_eq!(billing.calls(), LOST);
    });
}

#[test]
fn slow_handler_of_a_crashed_worker_violates_no_property() {
    Billing { delay: SECOND / 5, ..Billing::default() }.cluster(1).run(async |cluster| {
        cluster.formed().await;
        cluster.any_control().worker(worker()).start::<Room>((1_000, 0)).await.unwrap();

        cluster.sleep(SECOND).await;
        cluster.during(crash("worker-1", false), SECOND).await;
    });
}

#[test]
fn last_control_node_waits_for_its_handlers_and_for_a_stopping_worker() {
    for stops_worker in [false, true] {
        let billing = Billing { delay: SECOND / 2, ..Billing::default() };
        billing.cluster(1).run(async |cluster| {
            cluster.formed().await;
            let control = cluster.any_control();
            let task = open(&control).await;

            if stops_worker {
                // The worker stops its tasks only after this request.
                let handle = control.worker(worker());
                cluster.run_on("control-1", async move { drop(handle.request::<Room>(2).await) });
                cluster.sleep(SECOND / 10).await;
                cluster.fault(Fault::Leave { node: worker().to_string() }, 20 * SECOND);
            } else {
                task.stop(SECOND).await.unwrap();
            }

            cluster.sleep(SECOND / 10).await;
            control.shutdown().await;
            assert_eq!(billing.calls(), [Call::Ended(2, Ok(()))]);
            cluster.during(crash("control-1", false), SECOND).await;
        });
    }
}

#[test]
fn shutdown_of_a_worker_outlasts_the_failover_from_a_silent_owner() {
    let billing = Billing::default();
    billing.cluster(3).run(async |cluster| {
        cluster.formed().await;
        open(&bystander(&cluster)).await;

        cluster.fault(cut_worker_from(&[&owner(&cluster)]), 2 * LOST_AFTER);
        cluster.during(Fault::Leave { node: worker().to_string() }, 2 * LOST_AFTER).await;
    });
    assert_eq!(billing.calls(), [Call::Ended(2, Ok(()))]);
}

#[test]
fn limit_of_a_shutdown_bounds_the_handovers() {
    for delay in [Duration::ZERO, 100 * SECOND] {
        Billing { delay, ..Billing::default() }.cluster(3).run(async |cluster| {
            cluster.formed().await;
            let caller = bystander(&cluster);
            let handle = caller.worker(worker());
            cluster.run_on(caller.id().as_str(), async move { drop(handle.request::<Room>(20).await) });
            open(&caller).await;

            let node = owner(&cluster);
            let control = (1..=3)
                .filter_map(|number| cluster.control(number))
                .find(|control| control.id().as_str() == node);

            timeout(5 * SECOND, control.unwrap().shutdown_within(2 * SECOND)).await.unwrap();
            cluster.during(crash(&node, false), SECOND).await;
        });
    }
}

#[test]
fn stopped_worker_counts_its_earlier_requests_and_its_events_as_unfinished() {
    Billing { delay: SECOND, ..Billing::default() }.cluster(1).run(async |cluster| {
        cluster.formed().await;
        let handle = cluster.any_control().worker(worker());
        handle.start::<Room>((2, 0)).await.unwrap();

        let stop = async {
            cluster.sleep(SECOND / 10).await;
            handle.stop_tasks(SECOND).await.unwrap();
            cluster.sleep(SECOND / 10).await;
            assert_eq!(handle.unfinished().await, Ok(5), "a request, three events and the end");

            cluster.sleep(5 * SECOND).await;
            assert_eq!(handle.unfinished().await, Ok(1));
        };
        assert_eq!(tokio::join!(handle.request::<Room>(8), stop).0, Ok(()));
        assert_eq!(handle.unfinished().await, Ok(0));
        cluster.during(crash("worker-1", false), SECOND).await;
    });
}

#[test]
fn shutdown_of_a_worker_delivers_the_backlog_and_the_ends() {
    let billing = Billing { delay: SECOND / 20, ..Billing::default() };
    billing.cluster(1).run(async |cluster| {
        cluster.formed().await;
        for _ in 0..20 {
            cluster.any_control().worker(worker()).start::<Room>((200, 10)).await.unwrap();
        }

        cluster.worker(1).unwrap().shutdown().await;
        assert_eq!(billing.calls(), vec![Call::Ended(201, Ok(())); 20]);
        cluster.during(crash("worker-1", false), SECOND).await;
    });
}

async fn fetch(task: &TaskHandle<Room>) -> Result<usize, TransferError> {
    let chunks: Vec<Bytes> = task.fetch("").await?.try_collect().await?;
    Ok(chunks.len())
}

#[test]
fn shutdown_of_any_node_finishes_requests_and_transfers() {
    for role in ["worker", "owner", "caller"] {
        Billing::default().cluster(3).run(async |cluster| {
            cluster.formed().await;
            let control = bystander(&cluster);
            let task = open(&control).await;
            let node = match role {
                "worker" => worker().to_string(),
                "owner" => owner(&cluster),
                _ => control.id().to_string(),
            };

            let handle = control.worker(worker());
            let leave = async {
                cluster.sleep(SECOND).await;
                cluster.fault(Fault::Leave { node }, 20 * SECOND);
            };
            let (reply, chunks, ()) = tokio::join!(handle.request::<Room>(8), fetch(&task), leave);
            assert_eq!((reply, chunks), (Ok(()), Ok(CHUNKS)), "the {role} has left");
        });
    }
}

#[test]
fn shutdown_refuses_new_requests_and_keeps_its_limit() {
    Billing::default().cluster(1).run(async |cluster| {
        cluster.formed().await;
        let handle = cluster.any_control().worker(worker());
        let shutdown = async {
            cluster.sleep(SECOND).await;
            let began = cluster.elapsed();
            let worker = cluster.worker(1).unwrap();
            assert!(timeout(SECOND, worker.shutdown()).await.is_err());
            worker.shutdown_within(5 * SECOND).await;
            cluster.elapsed() - began
        };
        let late = async {
            cluster.sleep(2 * SECOND).await;
            handle.request::<Room>(0).await
        };

        let (endless, late, duration) = tokio::join!(handle.request::<Room>(1_000), late, shutdown);
        assert!(matches!(endless, Err(CallError::Unknown(_))), "{endless:?}");
        assert_eq!(late, Err(CallError::NotExecuted(Reason::ShuttingDown)));
        assert!((6 * SECOND..7 * SECOND).contains(&duration), "{duration:?}");
        cluster.during(crash("worker-1", false), SECOND).await;
    });
}

#[test]
fn idle_worker_stops_at_once() {
    Billing::default().cluster(1).run(async |cluster| {
        cluster.formed().await;
        let began = cluster.elapsed();
        cluster.worker(1).unwrap().shutdown().await;

        assert!(cluster.elapsed() - began < SECOND);
        cluster.during(crash("worker-1", false), SECOND).await;
    });
}

#[test]
fn handler_learns_of_a_state_that_a_failover_has_lost() {
    let kept = vec![Call::Ended(2, Ok(()))];
    let lost = vec![Call::StateLost, Call::Ended(1, Ok(()))];
    for (state_bytes, calls) in [(60_000, kept), (70_000, lost)] {
        let billing = Billing { state_bytes, ..Billing::default() };
        billing.cluster(3).run(async |cluster| {
            cluster.formed().await;
            let task = open(&bystander(&cluster)).await;

            cluster.during(crash(&owner(&cluster), false), 20 * SECOND).await;
            task.stop(SECOND).await.unwrap();
        });
        assert_eq!(billing.calls(), calls);
    }
}

#[test]
fn sent_events_survive_a_slow_handler_and_a_lost_link() {
    let billing = Billing { delay: SECOND / 10, ..Billing::default() };
    billing.cluster(1).run(async |cluster| {
        cluster.formed().await;
        // This is more than the outbox holds.
        let task = cluster.any_control().worker(worker()).start::<Room>((100, 200_000)).await.unwrap();

        cluster.during(cut_worker_from(&["control-1"]), LOST_AFTER / 2).await;
        cluster.sleep(LOST_AFTER).await;
        task.stop(SECOND).await.unwrap();
    });
    assert_eq!(billing.calls(), [Call::Ended(101, Ok(()))]);
}

#[test]
fn handler_can_command_a_task_that_waits_to_send() {
    let commanded = Arc::<OnceLock<_>>::default();
    let billing = Billing { commanded: Some(commanded.clone()), ..Billing::default() };
    billing.cluster(1).run(async |cluster| {
        cluster.formed().await;
        let task = cluster.any_control().worker(worker()).start::<Room>((40, 100_000)).await.unwrap();
        commanded.set(task.clone()).unwrap();

        cluster.sleep(10 * SECOND).await;
        task.stop(SECOND).await.unwrap();
    });
    assert_eq!(billing.calls(), [Call::Ended(42, Ok(()))]);
}
