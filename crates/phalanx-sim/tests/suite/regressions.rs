//! Regression tests for bugs that the simulator found, each reduced to a minimal scenario.

use std::time::Duration;

use phalanx::{
    EventContext, EventHandler, JobClass, JobHandler, NodeId, NodeStatus, Nothing, TaskContext, TaskError,
};
use phalanx_sim::{self as sim, Fault};

const SECOND: Duration = Duration::from_secs(1);

/// A job class whose task emits a number every half second, forever.
struct Clock;

impl JobClass for Clock {
    const NAME: &'static str = "clock";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = ();
    type Output = ();
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = u64;
    type Error = String;
}

struct Ticking;

impl JobHandler<Clock> for Ticking {
    async fn task(&self, cx: TaskContext<Clock>, (): ()) -> Result<(), String> {
        for tick in 1.. {
            tokio::time::sleep(SECOND / 2).await;
            cx.emit(tick).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// A slow event handler whose state is the last number of an unbroken sequence from 1.
struct SlowHandler {
    delay: Duration,
    ended_after: std::sync::Arc<std::sync::Mutex<Vec<u64>>>,
}

impl EventHandler<Clock> for SlowHandler {
    type State = u64;

    async fn event(&self, _: &EventContext, last: &mut u64, tick: u64) {
        tokio::time::sleep(self.delay).await;

        // A later event must not make up for a state that has been lost.
        if tick == *last + 1 {
            *last = tick;
        }
    }

    async fn ended(&self, _: &EventContext, last: &mut u64, _: Result<(), TaskError<String>>) {
        self.ended_after.lock().expect("the mutex should not be poisoned").push(*last);
    }
}

fn worker() -> NodeId {
    NodeId::new("worker-1").expect("the node ID should be valid")
}

fn crash(wipe: bool) -> Fault {
    Fault::Crash { node: "worker-1".to_owned(), silent: false, wipe }
}

/// A worker that loses its disk while its clock is behind restarts with a lower generation. The control nodes
/// must not refuse it forever.
#[test]
fn worker_rejoins_after_losing_its_disk_with_its_clock_behind() {
    sim::cluster().controls(2).workers(1).run(async |cluster| {
        cluster.formed().await;
        let behind = Fault::ClockJump { node: "worker-1".to_owned(), ahead_ms: -3_600_000 };
        cluster.fault(behind, 120 * SECOND);
        cluster.during(crash(true), 2 * SECOND).await;
        let is_ready = || cluster.worker(1).is_some_and(|worker| worker.status() == NodeStatus::Ready);
        cluster.wait_for("the worker is back", 30 * SECOND, is_ready).await;
    });
}

/// A caller that waits for a task on a lost worker must back off until its retry timeout expires. Retrying
/// without a delay would loop forever, because simulated time would not advance.
#[test]
fn waiting_for_a_task_on_a_lost_worker_ends() {
    // With one control node nothing is forwarded, so a retry takes no simulated time.
    let sim = sim::cluster().workers(1).worker(|builder, _| builder.job::<Clock>(Ticking));
    sim.run(async |cluster| {
        cluster.formed().await;
        let control = cluster.any_control();
        let task = control.worker(worker()).start::<Clock>(()).await.expect("the task should start");
        cluster.fault(crash(false), 200 * SECOND);
        let end = tokio::time::timeout(150 * SECOND, task.output())
            .await
            .expect("waiting for the output should end in time");
        assert!(matches!(end, Err(TaskError::Lost | TaskError::Unknown(_))), "{end:?}");
        cluster.sleep(100 * SECOND).await;
    });
}

/// The worker restarts while an event handler is processing an event. The handler must still have its state
/// when it is told that the task has ended.
#[test]
fn busy_event_handler_keeps_its_state_when_the_worker_restarts() {
    let ended_after = std::sync::Arc::<std::sync::Mutex<Vec<u64>>>::default();
    let seen = ended_after.clone();
    let sim = sim::cluster().workers(1).worker(|builder, _| builder.job::<Clock>(Ticking)).control(
        move |builder, _| {
            let ended_after = ended_after.clone();
            builder.events::<Clock>(SlowHandler { delay: 5 * SECOND, ended_after })
        },
    );
    sim.run(async |cluster| {
        cluster.formed().await;
        cluster.any_control().worker(worker()).start::<Clock>(()).await.expect("the task should start");
        // The handler is now processing the second event, and still is when the restarted worker connects.
        cluster.sleep(7 * SECOND).await;
        cluster.during(crash(false), SECOND / 2).await;
        cluster.sleep(60 * SECOND).await;
    });
    let ended = seen.lock().expect("the mutex should not be poisoned").clone();
    assert!(matches!(ended[..], [last] if last > 0), "{ended:?}");
}
