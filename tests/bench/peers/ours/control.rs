//! The control node process, which is the client in Phalanx's benchmarks.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::Either;
use futures_util::{FutureExt, stream};
use phalanx::{ClusterEvent, Config, Control, EventContext, EventHandler, NodeId, TaskHandle, WorkerHandle};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::class::{Delegated, FILLER, Load, Work};
use super::{WORKER, control_builder, files, pages, programs, records, stores};
use crate::Failure;
use crate::client::{Caller, Client, closed_loop, each_millisecond, reply, serve_orders};
use crate::content::Content;
use crate::order::{Measurement, Order};

/// How long the worker may take to become reachable.
const WORKER_MAX: Duration = Duration::from_secs(30);

/// The grace period for stopping a task.
const GRACE: Duration = Duration::from_secs(5);

/// The size of the requests sent during a bulk transfer.
const CALL_BYTES: usize = 64;

/// The runtime on which callers run, and the handler that they call.
#[derive(Clone, Copy)]
pub(crate) enum Callers {
    /// Callers run on Phalanx's own thread, through `Control::spawn`.
    Framework,
    /// Callers run on the application's own tokio runtime.
    Elsewhere,
    /// Callers run on the framework's runtime. The handler that they call waits for another async task before
    /// it replies.
    Delegating,
}

/// Starts a control node, prints its address as the greeting, and executes orders.
pub(crate) async fn control(arguments: &[&str], config: Config, callers: Callers) -> Result<(), Failure> {
    let (control, _) = control_builder(arguments)?;
    let tracker = EventTracker::default();
    let control = control.config(config).events::<Load>(tracker.clone()).start().await?;
    let worker = control.worker(WORKER.parse::<NodeId>()?);
    // Allocate the buffer before the greeting, so that it does not count towards the memory per worker.
    let content = Content::new();
    reply(&control.local_addr().to_string())?;
    serve_orders(ControlClient { worker, tracker, content, callers, control }).await
}

/// An event handler that wakes the caller that waits for a task's last event.
#[derive(Clone, Default)]
struct EventTracker {
    /// The callers that are waiting for their task's last event. The key is the value that this event will
    /// carry.
    waiting: Arc<Mutex<BTreeMap<u64, oneshot::Sender<()>>>>,
    /// Whether any event was lost.
    has_missed: Arc<AtomicBool>,
}

impl EventTracker {
    fn wait(&self, number: u64) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).insert(number, sender);
        receiver
    }
}

impl EventHandler<Load> for EventTracker {
    type State = ();

    async fn event(&self, _: &EventContext, (): &mut (), number: u64) {
        if number == FILLER {
            return;
        }
        let waiter = self.waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&number);
        if let Some(waiter) = waiter {
            // The caller may have stopped waiting.
            let _ = waiter.send(());
        }
    }

    async fn gap(&self, _: &EventContext, (): &mut (), _: RangeInclusive<u64>) {
        self.has_missed.store(true, Ordering::Relaxed);
    }
}

#[derive(Clone)]
struct ControlClient {
    worker: WorkerHandle,
    tracker: EventTracker,
    content: Content,
    callers: Callers,
    /// The control node, which stops when dropped.
    control: Control,
}

impl ControlClient {
    /// Waits until the worker responds to a request.
    async fn wait_for_worker(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + WORKER_MAX;
        while let Err(error) = self.worker.request::<Load>(Bytes::new()).await {
            if Instant::now() >= deadline {
                return Err(error.into());
            }
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    async fn start_receiver(&self) -> Result<TaskHandle<Load>, Failure> {
        self.wait_for_worker().await?;
        Ok(self.worker.start::<Load>(Work::Receive).await?)
    }

    async fn bulk(&self, bytes: u64) -> Result<Measurement, Failure> {
        let task = self.start_receiver().await?;
        let begin = Instant::now();
        let receipt = task.send(stream::iter(self.content.chunks(bytes).map(Ok::<_, !>))).await?;
        let seconds = begin.elapsed().as_secs_f64();
        task.stop(GRACE).await?;
        if receipt.bytes != bytes {
            return Err(format!("only {} of {bytes} bytes arrived", receipt.bytes).into());
        }
        Ok(Measurement { bytes: bytes as f64, seconds, ..Measurement::default() })
    }

    /// Measures calls during a bulk transfer. Fails if the worker's status changes meanwhile, for example
    /// because it is disconnected.
    async fn calls_during_bulk(&self, bytes: u64, duration: Duration) -> Result<Measurement, Failure> {
        self.wait_for_worker().await?;
        let mut events = self.control.subscribe();
        let caller = Requests::new(self, self.worker.clone());
        let me = self.clone();
        let sending = tokio::spawn(async move { me.bulk(bytes).await });
        let calls = each_millisecond(self, caller, CALL_BYTES, duration).await;
        let bulk = sending.await??;
        while let Some(Some(event)) = events.next().now_or_never() {
            if let ClusterEvent::Worker { status, .. } = event {
                return Err(format!("the worker became {status:?} during the transfer").into());
            }
        }
        Ok(Measurement { bytes: bulk.bytes, seconds: bulk.seconds, ..calls })
    }

    async fn cycles(
        &self,
        concurrency: usize,
        events: u64,
        duration: Duration,
    ) -> Result<Measurement, Failure> {
        self.wait_for_worker().await?;
        let next = Arc::new(AtomicU64::new(0));
        let cycles = Cycles { worker: self.worker.clone(), tracker: self.tracker.clone(), events, next };
        Ok(closed_loop(self, vec![cycles; concurrency], 0, duration).await)
    }
}

impl Client for ControlClient {
    type Caller = Requests;

    async fn callers(&self, count: usize) -> Result<Vec<Requests>, Failure> {
        self.wait_for_worker().await?;
        Ok(vec![Requests::new(self, self.worker.clone()); count])
    }

    fn start<F>(&self, task: F) -> impl Future<Output = Option<F::Output>> + Send
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        match self.callers {
            Callers::Framework | Callers::Delegating => Either::Left(self.control.spawn(task)),
            Callers::Elsewhere => {
                let task = tokio::spawn(task);
                Either::Right(async move { task.await.ok() })
            }
        }
    }

    async fn execute(&self, order: &Order) -> Result<Measurement, Failure> {
        match order {
            Order::Bulk { bytes } => self.bulk(*bytes).await,
            Order::CallsDuringBulk { bytes, duration_ms } => {
                self.calls_during_bulk(*bytes, Duration::from_millis(*duration_ms)).await
            }
            Order::Cycles { concurrency, events, duration_ms } => {
                self.cycles(*concurrency, *events, Duration::from_millis(*duration_ms)).await
            }
            Order::Starts { count } => {
                self.wait_for_worker().await?;
                programs::run_each(&self.worker, *count).await
            }
            Order::Sweep { workers, duration_ms } => {
                let names = (0..*workers).map(|number| format!("worker-{number}").parse::<NodeId>());
                let names: Vec<NodeId> = names.collect::<Result<_, _>>()?;
                let workers = names.into_iter().map(|name| self.control.worker(name)).collect();
                let sweep = Sweep { workers, next: Arc::default() };
                Ok(each_millisecond(self, sweep, CALL_BYTES, Duration::from_millis(*duration_ms)).await)
            }
            Order::Pages { duration_ms } => {
                pages::load(&self.control, Duration::from_millis(*duration_ms)).await
            }
            Order::Watch { duration_ms } => {
                pages::watch(&self.control, Duration::from_millis(*duration_ms)).await
            }
            Order::PutDirectory { from, to } => {
                self.wait_for_worker().await?;
                files::put_directory(&self.worker, from, to).await
            }
            Order::PutEach { from, to } => {
                self.wait_for_worker().await?;
                files::put_each(&self.worker, from, to).await
            }
            Order::PutObjects { from, to } => stores::put_objects(&self.control, from, to).await,
            Order::Records { concurrency, bytes, duration_ms } => {
                let callers = vec![records::Writer::new(&self.control).await?; *concurrency];
                Ok(closed_loop(self, callers, *bytes, Duration::from_millis(*duration_ms)).await)
            }
            Order::FanOut { from, to } => stores::fan_out(&self.control, from, to).await,
            _ => Err(format!("a control node does not support the order `{order}`").into()),
        }
    }
}

/// A caller that sends typed requests through the full framework, including deadlines and fencing-token
/// checks.
#[derive(Clone)]
struct Requests {
    worker: WorkerHandle,
    is_delegated: bool,
}

impl Requests {
    fn new(client: &ControlClient, worker: WorkerHandle) -> Self {
        Self { worker, is_delegated: matches!(client.callers, Callers::Delegating) }
    }
}

impl Caller for Requests {
    async fn call(&mut self, payload: Bytes) -> Result<(), Failure> {
        let answer = match self.is_delegated {
            true => self.worker.request::<Delegated>(payload.clone()).await?,
            false => self.worker.request::<Load>(payload.clone()).await?,
        };
        if answer == payload { Ok(()) } else { Err("the response differs from the request".into()) }
    }
}

/// A caller that sends each call to the next worker in turn. Consecutive workers are usually owned by
/// different control nodes.
#[derive(Clone)]
struct Sweep {
    workers: Arc<[WorkerHandle]>,
    next: Arc<AtomicU64>,
}

impl Caller for Sweep {
    async fn call(&mut self, payload: Bytes) -> Result<(), Failure> {
        let turn = usize::try_from(self.next.fetch_add(1, Ordering::Relaxed))?;
        let worker = self.workers[turn % self.workers.len()].clone();
        Requests { worker, is_delegated: false }.call(payload).await
    }
}

/// A benchmark caller for which one operation is to start a task, wait for the task's last event and stop the
/// task.
#[derive(Clone)]
struct Cycles {
    worker: WorkerHandle,
    tracker: EventTracker,
    events: u64,
    next: Arc<AtomicU64>,
}

impl Caller for Cycles {
    async fn call(&mut self, _: Bytes) -> Result<(), Failure> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let last_event = self.tracker.wait(number);
        let task = self.worker.start::<Load>(Work::Emit { events: self.events, number }).await?;
        last_event.await?;
        if self.tracker.has_missed.load(Ordering::Relaxed) {
            return Err("events were lost because the worker's outbox overflowed".into());
        }
        Ok(task.stop(GRACE).await?)
    }
}
