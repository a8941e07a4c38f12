//! Drains and shuts down a node: hands over its workers, stops its tasks and services, and leaves the
//! cluster. A panic in the framework also triggers this.

use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::internal::TaskObservation;
use phalanx_jobs::{Drain, DrainOptions, Spawn};
use tokio::time::{Instant, timeout};

use crate::peering::node::{Node, Running};
use crate::runtime::shutdown::ShutdownStage;
use crate::service::StopPhase;
#[cfg(feature = "control")]
use crate::{peering::control_side::ControlSide, shared::cluster::Ownership};

/// The default time in which a shutdown finishes its calls, stops its tasks and delivers their events.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(30);

/// The cap on that time, which prevents clock overflow.
const SHUTDOWN_LIMIT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// How long a task without a grace period of its own may take to stop when its node shuts down.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

/// The time that is reserved after the tasks' grace period for the delivery of their last events.
const DELIVERY_TIME: Duration = Duration::from_secs(5);

/// The time after the deadline of the handovers, in which the remaining workers are released.
const RELEASE_TIME: Duration = Duration::from_secs(1);

/// The division of a shutdown's time among its steps. A step that ends early leaves its time to the later ones.
#[derive(Debug, Clone, Copy)]
struct Schedule {
    /// When the tasks are asked to stop, even if requests and transfers are still running.
    stop_tasks_at: Instant,
    grace: Duration,
    delivery: Duration,
    deadline: Instant,
}

impl Schedule {
    fn new(now: Instant, limit: Duration) -> Self {
        let grace = SHUTDOWN_GRACE.min(limit / 3);
        let delivery = DELIVERY_TIME.min(limit / 6);
        let deadline = now + limit;
        Self { stop_tasks_at: deadline - grace - delivery, grace, delivery, deadline }
    }

    /// Returns the deadline for a step that begins now. A job's own grace period, or the handover of workers, may have
    /// taken longer than the whole schedule.
    fn deadline_from_now(&self) -> std::time::Instant {
        self.deadline.max(Instant::now() + self.delivery).into_std()
    }
}

/// How long shutdown waits for the discovery strategies to withdraw the node's announcements.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The time limit for a shutdown after a panic. It is twice the tasks' stop grace period: one half for
/// stopping tasks, and one half for the other steps. Without a limit, a step that waits for the panicked task
/// would hang forever.
const PANIC_TIMEOUT: Duration = Duration::from_secs(20);

#[cfg(feature = "control")]
impl ControlSide {
    /// Starts handing all of this node's workers over to other control nodes. Returns once those have been
    /// notified.
    pub async fn drain(&self, options: DrainOptions) -> Drain {
        let _changing = self.signals.changing_drain.lock().await;
        // If membership has stopped, there is no node to notify and no worker left to hand over.
        if self.membership.drain().await.is_ok() {
            // Wait until the ownership shows this node as leaving. The proxy shards get the new ownership
            // before this watch does, so every later request to them sees it too.
            let _ = self.ownership.clone().wait_for(Ownership::is_leaving).await;
        }
        self.service.drain(options)
    }

    /// Makes this node host workers again. Returns `false` if it is shutting down or has stopped.
    pub async fn cancel_drain(&self) -> bool {
        let _changing = self.signals.changing_drain.lock().await;
        !self.signals.withdraw.is_cancelled()
            && self.membership.cancel_drain().await.is_ok()
            && self.ownership.clone().wait_for(|ownership| !ownership.is_leaving()).await.is_ok()
    }
}

impl Node {
    /// Stops the node gracefully. If the future is dropped, call this again to finish.
    pub async fn shutdown(&self) {
        self.shut_down(SHUTDOWN_LIMIT, DrainOptions::default()).await;
    }

    /// Like [`shutdown`](Self::shutdown), with one time limit for handovers, calls, tasks and events.
    pub async fn shutdown_within(&self, limit: Duration) {
        let limit = limit.min(SHUTDOWN_LIMIT_MAX);
        self.shut_down(limit, DrainOptions { deadline: limit }).await;
    }

    async fn shut_down(&self, limit: Duration, handovers: DrainOptions) {
        self.stop_services(StopPhase::Begin).await;
        let schedule = Schedule::new(Instant::now(), limit);
        self.environment.observer.observe_task(TaskObservation::Leaving { node: &self.boot, limit });

        match self.is_control() {
            #[cfg(feature = "control")]
            true => self.leave_cluster(self.control(), schedule, handovers).await,
            _ => {
                self.finish_work(schedule, true).await;
                self.stop_services(StopPhase::HandOver).await;
            }
        }

        // The application may have written more during shutdown, and acknowledged writes must survive a
        // restart.
        self.flush().await;
        self.stop_services(StopPhase::Close).await;
        #[cfg(feature = "control")]
        if let Some(control) = &self.control {
            ShutdownStage::Store.run(&self.boot.node, control.state.close()).await;
        }

        self.report_unfinished(self.worker.leave().await);
        self.stop().await;
    }

    /// Finishes the local worker's calls, stops its tasks, and waits until their ends are known. `has_peers` says
    /// whether a control node remains that can restart the tasks of jobs.
    async fn finish_work(&self, schedule: Schedule, has_peers: bool) {
        let me = &self.boot.node;
        let calls_finished = self.worker.finish_calls(schedule.stop_tasks_at.into_std());
        ShutdownStage::Tasks
            .run_with_grace(me, schedule.stop_tasks_at - Instant::now(), calls_finished)
            .await;

        let grace = self.request_task_stops(schedule.grace).await;
        ShutdownStage::Tasks.run_with_grace(me, grace, self.stop_tasks(grace)).await;

        let ends_heard = async {
            if has_peers {
                self.worker.ends_heard().await;
            }
        };
        let delivered = async {
            tokio::join!(self.worker.finish_events(schedule.deadline_from_now()), ends_heard);
        };
        ShutdownStage::Tasks.run_with_grace(me, schedule.deadline - Instant::now(), delivered).await;
    }

    fn report_unfinished(&self, unfinished: usize) {
        self.environment.observer.observe_task(TaskObservation::Left { node: &self.boot, unfinished });
        if unfinished > 0 {
            tracing::warn!(
                node = %self.boot.node, unfinished,
                "the shutdown has reached its time limit, and abandons the remaining calls, transfers and events"
            );
        }
    }

    #[cfg(feature = "control")]
    async fn leave_cluster(&self, control: &ControlSide, schedule: Schedule, handovers: DrainOptions) {
        let me = &self.boot.node;
        control.signals.withdraw.cancel();
        // A drain also waits for the calls on the old links, which their callers can retry at the new owners.
        let handed_over = async {
            let limit = handovers.deadline + RELEASE_TIME;
            let _ = timeout(limit, control.drain(handovers).await.finished()).await;
        };
        let view = control.membership.view().borrow().clone();
        let has_peers = view.members.iter().filter(|member| member.liveness.is_alive()).count() > 1;
        tokio::join!(ShutdownStage::Workers.run(me, handed_over), self.finish_work(schedule, has_peers));
        self.stop_services(StopPhase::HandOver).await;

        // The services have made their last calls. Transfers still use the old links of the workers that have moved.
        let finished =
            async { self.report_unfinished(control.service.finish(schedule.deadline_from_now()).await) };
        ShutdownStage::Tasks.run_with_grace(me, schedule.deadline - Instant::now(), finished).await;

        ShutdownStage::Membership.run(me, control.state.depart()).await;
        control.signals.stop_dialling.cancel();
        self.flush().await;
        let left = async {
            // If membership has stopped, no node can be notified.
            let _ = control.membership.leave().await;
        };
        ShutdownStage::Membership.run(me, left).await;
        if timeout(WITHDRAWAL_TIMEOUT, control.signals.is_withdrawn.cancelled()).await.is_err() {
            tracing::warn!(
                "timed out withdrawing this node's discovery announcements; they will expire later"
            );
        }
    }

    /// Asks each task to stop within its own grace period, and returns the longest of these.
    async fn request_task_stops(&self, default_grace: Duration) -> Duration {
        let mut longest = default_grace;
        let request_stop = async { longest = self.worker.stop_tasks_gracefully(default_grace).await };
        ShutdownStage::Tasks.run(&self.boot.node, request_stop).await;
        longest
    }

    /// Flushes the metadata and the state of the services to the node's store.
    async fn flush(&self) {
        #[cfg(feature = "control")]
        if let Some(control) = &self.control {
            ShutdownStage::Store.run(&self.boot.node, async { _ = control.metadata.store().await }).await;
        }
        self.stop_services(StopPhase::Flush).await;
    }
}

impl Running {
    /// Starts a task that shuts the node down if a framework task panics.
    ///
    /// Without the panicked task the node would still appear healthy, and peers would keep relying on it. So
    /// it stops as gracefully as it still can, for a service manager or the application to restart it.
    pub(crate) fn shut_down_on_panic(self: &Arc<Self>) {
        // The task holds the node only weakly, because the node must stop when its last handle is dropped.
        let (running, panicked) = (Arc::downgrade(self), self.spawn.panicked());
        self.spawn.spawn(Box::pin(async move {
            panicked.await;
            let Some(running) = running.upgrade() else { return };
            // A second owning handle stops the node when it is dropped, even if the shutdown panics too.
            let node = Running(running.0.clone());
            if timeout(PANIC_TIMEOUT, node.shutdown()).await.is_err() {
                tracing::error!(
                    "graceful shutdown after a panic timed out; other nodes will see this node as crashed"
                );
            }
        }));
    }
}
