//! The [`Probe`] job class, with its job handler for workers and its event handler for control nodes.

use std::ops::RangeInclusive;
use std::time::Duration;

use phalanx::{
    EventContext, EventHandler, JobClass, JobHandler, RequestContext, Signal, TaskContext, TaskError,
    Transfer,
};
use phalanx_base::Boot;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use crate::history::Entry;
use crate::world::NodeSeams;

/// The built-in job class whose calls, tasks, events and transfers are recorded in the history and checked.
#[derive(Debug)]
pub struct Probe;

/// A probe request: the worker replies with `number` after `after_ms` milliseconds.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Ask {
    pub(super) number: u64,
    pub(super) after_ms: u64,
}

/// A probe task: emits `events` events, one every `pause_ms` milliseconds.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Tell {
    pub(super) number: u64,
    pub(super) events: u64,
    pub(super) pause_ms: u64,
}

/// A probe command, with its position among the commands of its task.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Order {
    pub(super) number: u64,
    pub(super) place: u64,
}

impl JobClass for Probe {
    const NAME: &'static str = "phalanx-sim.probe";
    const VERSION: u32 = 1;
    type Request = Ask;
    type Reply = u64;
    type Task = Tell;
    type Output = u64;
    type Command = Order;
    type CommandReply = u64;
    type Event = u64;
    type Error = String;
}

/// The job handler of [`Probe`], which runs on workers.
pub struct ProbeJobs {
    seams: NodeSeams,
}

phalanx_base::opaque_debug!(ProbeJobs);

impl ProbeJobs {
    /// Creates the job handler for the node that `seams` describes.
    #[must_use]
    pub fn new(seams: &NodeSeams) -> Self {
        Self { seams: seams.clone() }
    }

    fn record_run(&self, number: u64) {
        let worker = self.seams.name.parse().expect("a machine name should be a valid node ID");
        self.seams.history.record(&Entry::Ran { number, worker });
    }
}

impl JobHandler<Probe> for ProbeJobs {
    async fn request(&self, _: RequestContext, request: Ask) -> Result<u64, String> {
        self.record_run(request.number);
        sleep(Duration::from_millis(request.after_ms)).await;
        Ok(request.number)
    }

    async fn task(&self, cx: TaskContext<Probe>, input: Tell) -> Result<u64, String> {
        self.record_run(input.number);
        let interval = Duration::from_millis(input.pause_ms);
        let (mut emitted, mut next) = (0, Instant::now() + interval);
        while emitted < input.events {
            tokio::select! {
                biased;
                signal = cx.recv() => match signal {
                    Some(Signal::Command(command, reply)) => {
                        self.record_run(command.number);
                        let Order { number, place } = command;
                        self.seams.history.record(&Entry::Commanded { task: input.number, command: place });
                        reply.send(Ok(number)).await;
                    }
                    Some(Signal::Stop { .. }) | None => return Err("stopped".to_owned()),
                    Some(Signal::Status(_)) => {}
                },
                Some(transfer) = cx.transfer() => self.receive(transfer).await,
                () = sleep_until(next) => {
                    emitted += 1;
                    cx.emit(emitted).await.map_err(|error| error.to_string())?;
                    let (worker, task) = (cx.worker().clone(), cx.id().clone());
                    self.seams.history.record(&Entry::Emitted { worker, task, sequence: emitted });
                    next += interval;
                }
            }
        }
        Ok(emitted)
    }
}

impl ProbeJobs {
    /// Receives a transfer and records whether it is intact. A transfer starts with its number and length,
    /// which determine the remaining bytes.
    async fn receive(&self, mut transfer: Transfer) {
        let mut bytes = Vec::new();
        while let Some(chunk) = transfer.next().await {
            match chunk {
                Ok(chunk) => bytes.extend_from_slice(&chunk),
                // A failed transfer is not recorded as received.
                Err(_) => return,
            }
        }
        let number = bytes.first_chunk().map_or(u64::MAX, |number| u64::from_le_bytes(*number));
        let length = bytes
            .get(8..)
            .and_then(|rest| rest.first_chunk())
            .map_or(0, |length| u64::from_le_bytes(*length));
        let is_intact = bytes == contents(number, length);
        self.seams.history.record(&Entry::Received { number, whole: is_intact });
    }
}

/// Maximum length of a transfer, in bytes.
pub(super) const TRANSFER_BYTES_MAX: u64 = 400_000;

/// Returns the bytes of the transfer with this number and length.
pub(super) fn contents(number: u64, length: u64) -> Vec<u8> {
    let length = length.min(TRANSFER_BYTES_MAX);
    let mut bytes = Vec::with_capacity(16 + length as usize);
    bytes.extend_from_slice(&number.to_le_bytes());
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend((0..length).map(|at| (at.wrapping_mul(31).wrapping_add(number)) as u8));
    bytes
}

/// The kind of item that the event handler received for a task.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ItemKind {
    Event,
    Gap,
    End,
}

/// The event handler of [`Probe`], which runs on control nodes. Its state for each task is the last sequence
/// number that it handled.
pub struct ProbeEvents {
    seams: NodeSeams,
}

phalanx_base::opaque_debug!(ProbeEvents);

impl ProbeEvents {
    /// Creates the event handler for the node that `seams` describes.
    #[must_use]
    pub fn new(seams: &NodeSeams) -> Self {
        Self { seams: seams.clone() }
    }

    fn record_handled(
        &self,
        cx: &EventContext,
        state: &mut u64,
        sequences: RangeInclusive<u64>,
        kind: ItemKind,
    ) {
        let Some(at) = self.seams.boot.get().cloned() else { return };
        let worker = Boot { node: cx.worker.clone(), generation: cx.generation };
        let (first, last) = sequences.into_inner();
        let task = cx.task.clone();
        let after = std::mem::replace(state, last);
        let (sequences, ends, gap) = ((first, last), kind == ItemKind::End, kind == ItemKind::Gap);
        self.seams.history.record(&Entry::Handled { at, worker, task, sequences, after, ends, gap });
    }
}

impl EventHandler<Probe> for ProbeEvents {
    type State = u64;

    async fn event(&self, cx: &EventContext, state: &mut u64, event: u64) {
        // Delay some events, so that a handover or a crash occurs while one is being handled.
        sleep(Duration::from_millis(event % 5 * 15)).await;
        if event != cx.sequence {
            let what = format!("event {event} of {} arrived with sequence number {}", cx.task, cx.sequence);
            self.seams.history.violated(crate::properties::name::EVENTS_IN_ORDER, what);
        }
        self.record_handled(cx, state, cx.sequence..=cx.sequence, ItemKind::Event);
    }

    async fn gap(&self, cx: &EventContext, state: &mut u64, missing: RangeInclusive<u64>) {
        self.record_handled(cx, state, missing, ItemKind::Gap);
    }

    async fn ended(&self, cx: &EventContext, state: &mut u64, _: Result<u64, TaskError<String>>) {
        self.record_handled(cx, state, cx.sequence..=cx.sequence, ItemKind::End);
    }
}
