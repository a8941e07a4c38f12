//! When a framework task panics, the node shuts down gracefully, so that other nodes do not rely on a partly
//! working node.

use std::backtrace::Backtrace;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use phalanx::{Environment, Liveness, NodeStatus, SystemWallClock, WallClock};
use tests::{Cluster, soon, until};

/// A clock that panics once after `armed` is set. Nodes read the clock in their internal tasks, so this
/// injects a panic there.
#[derive(Clone, Default)]
struct PanickingClock {
    armed: Arc<AtomicBool>,
    /// Whether only a task that serves a peer gets the panic. Timers read the clock too, at any time.
    is_for_peer: Arc<AtomicBool>,
}

impl WallClock for PanickingClock {
    fn unix_ms(&self) -> u64 {
        if self.armed.load(Ordering::SeqCst) && (!self.is_for_peer.load(Ordering::SeqCst) || serves_peer()) {
            assert!(!self.armed.swap(false, Ordering::SeqCst), "injected clock panic");
        }
        SystemWallClock.unix_ms()
    }
}

/// Returns whether the current task serves a peer. Any task counts in an executable without symbols.
fn serves_peer() -> bool {
    let stack = Backtrace::force_capture().to_string();
    stack.contains("spawn_for_peer") || !stack.contains("PanickingClock")
}

impl PanickingClock {
    fn environment(&self) -> Environment {
        Environment { wall_clock: Arc::new(self.clone()), ..Environment::real().unwrap() }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_leaves_after_internal_task_panics() {
    let (clock, other_clock) = (PanickingClock::default(), PanickingClock::default());
    let mut cluster = Cluster::start(&["broken-c1"], &[]).await;
    let control = cluster.control_builder("broken-c2").environment(clock.environment()).start().await;
    cluster.adopt_control(control.unwrap());
    let worker = cluster.worker_builder("broken-w").environment(other_clock.environment()).start().await;
    cluster.adopt_worker(worker.unwrap());
    cluster.formed().await;
    let (first, broken) = (cluster.control("broken-c1"), cluster.control("broken-c2"));
    assert_eq!(broken.panic(), None);

    // A panic while handling a peer's message only closes that link, because the peer may have sent the same
    // message to every node.
    clock.is_for_peer.store(true, Ordering::SeqCst);
    clock.armed.store(true, Ordering::SeqCst);
    first.publish("news", "").unwrap();
    until("the broadcast triggers the panic", async || !clock.armed.load(Ordering::SeqCst)).await;
    until("the control nodes reconnect", async || {
        let view = broken.cluster().borrow().clone();
        view.members.iter().filter(|member| member.liveness == Liveness::Alive).count() == 2
    })
    .await;
    assert_eq!(broken.panic(), None);

    // The task that replicates metadata reads the clock on every change.
    clock.is_for_peer.store(false, Ordering::SeqCst);
    clock.armed.store(true, Ordering::SeqCst);
    first.set_labels(cluster.worker("broken-w").id(), "lame".parse().unwrap()).await.unwrap();
    soon("the control node stops itself", broken.stopped()).await;
    assert_eq!(broken.panic().as_deref(), Some("injected clock panic"));
    until("the other control node sees it leave", async || {
        let view = first.cluster().borrow().clone();
        view.members.iter().any(|member| member.boot == *broken.boot() && member.liveness == Liveness::Left)
    })
    .await;

    let worker = cluster.worker("broken-w");
    soon("the worker is ready", worker.wait_for(NodeStatus::Ready)).await;
    until("the first control node hosts the worker", async || worker.owner().as_ref() == Some(first.id()))
        .await;
    other_clock.armed.store(true, Ordering::SeqCst);
    // Persisting the new state makes the worker read the clock.
    worker.standby().await;
    soon("the worker stops itself", worker.stopped()).await;
    assert_eq!(worker.panic().as_deref(), Some("injected clock panic"));
    until("the control node sees the worker stop", async || {
        let workers = first.workers().await;
        workers.iter().any(|info| info.worker == *worker.id() && info.status == NodeStatus::Stopped)
    })
    .await;
    cluster.shutdown().await;
}
