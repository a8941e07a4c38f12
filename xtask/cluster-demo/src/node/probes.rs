//! The small requests and tasks that each control node continuously sends to the workers. The tasks are the
//! source of the events that the demo checks.
//!
//! Requests are sent at a fixed rate, without waiting for earlier responses. Otherwise one unresponsive
//! worker would hide the latency of the others, and the requests that were due in the meantime would not be
//! counted.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_core::{
    CallError, CallOptions, Control, EventContext, EventHandler, JobHandler, NodeId, Ownership, Reason,
    RequestContext, TaskContext, TaskError,
};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::parent::notify;
use crate::AnyError;
use crate::protocol::{Handled, Notice};

/// The interval between a control node's requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// The deadline of each request.
const REQUEST_DEADLINE: Duration = Duration::from_secs(5);
/// The interval between latency reports to the parent.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of requests in flight. It is slightly above the number of requests that are sent during
/// one request timeout.
const IN_FLIGHT_MAX: usize = 300;

/// The number of events that a task emits.
const EVENTS_PER_TASK: u64 = 10;
/// The interval between a task's events.
const EVENT_INTERVAL: Duration = Duration::from_millis(20);

phalanx_core::job_class! {
    /// A request returns its number, and a task emits the given number of events.
    pub(crate) struct Probe = "probe", version 1 {
        request: u64 => u64,
        task: u64 => (),
        event: u64,
        error: String,
    }
}

/// The workers' handler of `Probe`.
pub(crate) struct Responder;

impl JobHandler<Probe> for Responder {
    async fn request(&self, _: RequestContext, number: u64) -> Result<u64, String> {
        Ok(number)
    }

    async fn task(&self, cx: TaskContext<Probe>, count: u64) -> Result<(), String> {
        for number in 0..count {
            cx.emit(number).await.map_err(|error| error.to_string())?;
            sleep(EVENT_INTERVAL).await;
        }
        Ok(())
    }
}

/// The control nodes' event handler. Reports each event to the parent before the event is acknowledged.
pub(crate) struct EventReporter;

impl EventHandler<Probe> for EventReporter {
    /// The number of the task's events handled so far, on any control node.
    type State = u64;

    async fn event(&self, cx: &EventContext, seen: &mut u64, _: u64) {
        *seen += 1;
        report_handled(cx, false);
    }

    async fn gap(&self, cx: &EventContext, _: &mut u64, missing: std::ops::RangeInclusive<u64>) {
        notify(&Notice::Gap {
            worker: cx.worker.to_string(),
            from: *missing.start(),
            through: *missing.end(),
        });
    }

    async fn ended(&self, cx: &EventContext, _: &mut u64, _: Result<(), TaskError<String>>) {
        report_handled(cx, true);
    }
}

fn report_handled(cx: &EventContext, ended: bool) {
    let (worker, task) = (cx.worker.to_string(), format!("{}/{}", cx.generation, cx.task));
    notify(&Notice::Handled(Handled { worker, task, sequence: cx.sequence, ended }));
}

/// Runs a task that emits events on `worker`, and reports its end to the parent.
pub(crate) async fn emit_events(control: Control, worker: String) {
    let run = async {
        let task = control.worker(&worker.parse::<NodeId>()?).start::<Probe>(EVENTS_PER_TASK).await?;
        Ok::<_, AnyError>(task.output().await?)
    };
    let is_done = matches!(timeout(REQUEST_DEADLINE, run).await, Ok(Ok(())));
    notify(&Notice::Emitted { worker, is_done });
}

/// The result of one request: its latency in microseconds, or the target worker and the error.
type ProbeResult = Result<u64, (NodeId, CallError<String>)>;

/// Sends requests to the workers in turn, and reports the latencies to the parent. Runs until it is aborted.
///
/// Starts once this node owns partitions. Before that, the node knows no workers, so its failures would say
/// nothing about the cluster. For the same reason, it skips a new worker until that has connected.
pub(crate) async fn probe_workers(control: Control, workers: watch::Receiver<Vec<NodeId>>) {
    let owns = |seen: &Ownership| seen.placement().owner_nodes().contains(control.id());
    if control.ownership().wait_for(owns).await.is_err() {
        return;
    }
    let mut ticks = interval(REQUEST_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut reports = interval(REPORT_INTERVAL);
    let (mut in_flight, mut latencies_us, mut turn) = (JoinSet::new(), Vec::new(), 0_u64);
    let mut connected = BTreeSet::new();

    loop {
        tokio::select! {
            biased;
            _ = reports.tick() => if !latencies_us.is_empty() {
                notify(&Notice::Probed { latencies_us: std::mem::take(&mut latencies_us) });
            },
            Some(answer) = in_flight.join_next() => match answer {
                Ok(Ok(latency_us)) => latencies_us.push(latency_us),
                Ok(Err((worker, error))) => report_failure(&worker, &error),
                Err(_) => {}
            },
            _ = ticks.tick(), if in_flight.len() < IN_FLIGHT_MAX => {
                turn += 1;
                let workers = workers.borrow();
                let Some(worker) = workers.get(turn as usize % workers.len().max(1)) else { continue };
                if connected.contains(worker) || control.location_of(worker).is_some() {
                    connected.insert(worker.clone());
                    in_flight.spawn(probe(control.clone(), worker.clone(), turn));
                }
            }
        }
    }
}

async fn probe(control: Control, worker: NodeId, number: u64) -> ProbeResult {
    let options = CallOptions { deadline: REQUEST_DEADLINE, ..CallOptions::default() };
    let begun = Instant::now();
    match control.worker(&worker).with(options).request::<Probe>(number).await {
        Ok(answer) if answer == number => {
            Ok(u64::try_from((Instant::now() - begun).as_micros()).unwrap_or(u64::MAX))
        }
        Ok(answer) => Err((worker, CallError::Failed(format!("expected reply {number}, got {answer}")))),
        Err(error) => Err((worker, error)),
    }
}

fn report_failure(worker: &NodeId, error: &CallError<String>) {
    let not_connected = error.reason() == Some(&Reason::NotConnected);
    notify(&Notice::Unanswered { worker: worker.to_string(), reason: error.to_string(), not_connected });
}
