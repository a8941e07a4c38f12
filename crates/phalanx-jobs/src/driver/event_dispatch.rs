//! Runs the control node's event handlers and stores their states between batches.

use std::any::{Any, TypeId};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, Generation, NodeId, Spawn, planted};
use tokio::sync::mpsc;

use super::name_records::NameRecords;
use super::now;
use super::shard::Input;
use crate::control::{BatchDetails, EventTraces, Handle, Naming};
use crate::counts::{ByClass, ControlCounts, Durations};
use crate::handler::EventContext;
use crate::observer::TaskObservation;
use crate::outcome::TaskEnd;
use crate::registry::{AnyState, Delivery, EventHandlers};
use crate::spans::{EventScopes, Tracer};
use crate::wire::{ClassId, OFFER_STATES_BYTES_MAX, Offer, TaskId, TaskState};

/// The number of class versions without a handler after which a shard logs no further one.
const UNHANDLED_MAX: usize = 64;

/// The parts of a control node that its event handlers use. The service and the names are created after the shards.
#[derive(Default)]
pub(super) struct Surroundings {
    /// The service that owns the shards. Its type is erased, because it depends on this module.
    pub(super) service: OnceLock<Weak<dyn Any + Send + Sync>>,
    pub(super) names: OnceLock<Arc<dyn NameRecords>>,
    pub(super) state_types: SortedMap<ClassId, TypeId>,
}

tokio::task_local! {
    /// The surroundings of the handler that is being polled. `EventContext` is released, and cannot gain a field.
    static SURROUNDINGS: Arc<Surroundings>;
}

/// Returns the service whose event handler is being polled.
pub(super) fn current_service() -> Option<Arc<dyn Any + Send + Sync>> {
    SURROUNDINGS.try_with(|surroundings| surroundings.service.get()?.upgrade()).ok()?
}

impl Surroundings {
    async fn name_of(&self, cx: &EventContext, naming: &Naming) -> Option<String> {
        match naming {
            Naming::Unnamed => None,
            Naming::Named(name) => Some(name.to_string()),
            Naming::Unknown => self.names.get()?.name_of(cx).await,
        }
    }

    /// Starts recording the end of a task if that has a name, and returns the wait for the record.
    fn record_end(
        &self,
        batch: &HandledBatch,
        is_named: bool,
        is_lost: bool,
    ) -> Option<BoxFuture<'static, ()>> {
        let names = self.names.get()?;
        let is_named = is_named || names.has_record(&batch.worker, &batch.task);
        is_named.then(|| names.record_end(&batch.worker, &batch.task, is_lost))
    }
}

/// The result of an event handler for one batch.
pub(super) struct HandledBatch {
    pub(super) worker: NodeId,
    pub(super) generation: Generation,
    pub(super) task: TaskId,
    pub(super) through: u64,
    pub(super) checkpoint: Option<Bytes>,
    /// The handler's state, or `None` if the task ended with this batch.
    pub(super) state: Option<StoredState>,
    /// The batch's sequence number within the shard.
    number: u64,
    /// The index of the histogram that records handler durations for the job class, and the time when the
    /// batch was dispatched. `None` if the job class has no event handler.
    timer: Option<(usize, Instant)>,
}

/// The event handler states of a shard's tasks, stored between batches.
pub(super) struct HandlerStates {
    control: Boot,
    handlers: EventHandlers,
    states: SortedMap<(NodeId, TaskId), StoredState>,
    surroundings: Arc<Surroundings>,
    latest_batches: LatestBatches,
    /// The running handlers, by the numbers of their batches.
    running: SortedMap<u64, RunningHandler>,
    durations: ByClass<Durations>,
    /// The classes whose handlers await the ends of their tasks.
    awaited: SortedSet<ClassId>,
    /// The class versions that have been logged for lack of a handler.
    unhandled: SortedSet<ClassId>,
    tracer: Option<Arc<dyn Tracer>>,
}

struct RunningHandler {
    worker: NodeId,
    generation: Generation,
    task: TaskId,
    abort: AbortHandle,
}

/// The latest batch of events that was dispatched to a handler, for each task. If an earlier batch returns a
/// handler state, that state is stale, because it belongs to a worker proxy that has since been dropped.
#[derive(Debug, Default)]
struct LatestBatches {
    batches: SortedMap<(NodeId, TaskId), (Generation, u64)>,
    count: u64,
}

impl LatestBatches {
    fn begin(&mut self, worker: &NodeId, generation: Generation, task: &TaskId) -> u64 {
        self.count += 1;
        self.batches.insert((worker.clone(), task.clone()), (generation, self.count));
        self.count
    }

    /// Records that an event handler has finished the batch `number`. Returns whether that was the task's
    /// latest batch.
    fn end(&mut self, worker: &NodeId, task: &TaskId, number: u64) -> bool {
        let key = (worker.clone(), task.clone());
        let is_last = self.batches.get(&key).is_some_and(|(_, last)| *last == number);
        if is_last {
            self.batches.remove(&key);
        }
        is_last
    }

    /// Forgets the latest event batch of each of a worker's tasks, unless `follows` says that the task is
    /// still tracked. For example, a task from before a worker restart is tracked until its end has been
    /// handled.
    fn forget(&mut self, worker: &NodeId, follows: impl Fn(Generation, &TaskId) -> bool) {
        self.batches.retain(|(node, task), (generation, _)| node != worker || follows(*generation, task));
    }
}

/// The event handler's state for one task, with the task's job class.
pub(super) struct StoredState {
    class: ClassId,
    /// The generation of the worker process whose events the state reflects.
    generation: Generation,
    state: AnyState,
}

impl HandlerStates {
    pub(super) fn new(
        control: Boot,
        handlers: EventHandlers,
        surroundings: Arc<Surroundings>,
        tracer: Option<Arc<dyn Tracer>>,
    ) -> Self {
        let mut durations = ByClass::default();
        for class in handlers.names() {
            durations.index_of(&class.name);
        }
        Self {
            control,
            awaited: handlers.awaiting_ends().keys().cloned().collect(),
            handlers,
            surroundings,
            unhandled: SortedSet::new(),
            states: SortedMap::new(),
            latest_batches: LatestBatches::default(),
            running: SortedMap::new(),
            durations,
            tracer,
        }
    }

    /// Adds the event handlers' durations to `counts`.
    pub(super) fn collect_counts(&self, counts: &mut ControlCounts) {
        for (class, durations) in self.durations.iter() {
            counts.event_handlers.insert(class.to_owned(), durations.clone());
        }
    }

    /// Spawns the handler for a batch. If the class has no handler, returns the batch as already handled.
    pub(super) fn handle(
        &mut self,
        batch: Handle,
        details: BatchDetails,
        traces: EventTraces,
        spawn: &dyn Spawn,
        inbox: &mpsc::Sender<Input>,
    ) -> Option<HandledBatch> {
        let Handle { worker, generation, task, class, restore, entries } = batch;
        let end = entries.last().and_then(|(_, body)| body.end());
        let has_ended = end.is_some();
        let is_lost = end == Some(&TaskEnd::Lost);
        let is_named = matches!(details.naming, Naming::Named(_));
        let through = entries.last().map_or(details.handled, |(sequence, body)| body.through(*sequence));
        let key = (worker.clone(), task.clone());
        let before = self.states.remove(&key);
        let number = self.latest_batches.begin(&worker, generation, &task);
        let checkpoint = None;
        let state = None;
        let timer = None;
        let mut handled =
            HandledBatch { worker, generation, task, through, checkpoint, state, number, timer };
        let Some(handler) = self.handlers.class(&class) else {
            self.log_unhandled(&class);
            if has_ended {
                // No handler could get the end twice, so the acknowledgement need not wait.
                drop(self.surroundings.record_end(&handled, is_named, is_lost));
            }
            return Some(handled);
        };
        handled.timer = Some((self.durations.index_of(&class.name), now()));

        let first = entries.first().map_or(details.handled + 1, |(sequence, _)| *sequence);
        // A task that has survived a restart of its worker numbers its events from 1 again.
        let had_state = first > 1 || before.is_some() || details.notices.is_state_lost;
        let state = match restore {
            Some(checkpoint) => checkpoint.and_then(|checkpoint| handler.restore(&checkpoint)),
            None => before.map(|kept| kept.state),
        };
        let is_state_lost = had_state && state.is_none() && !planted!("state-loss-unreported");

        if let Some(observer) = &self.handlers.observer {
            observer.observe_task(TaskObservation::Dispatched {
                control: &self.control,
                worker: &Boot { node: handled.worker.clone(), generation },
                task: &handled.task,
                entries: &entries,
                first,
                has_state: state.is_some(),
                is_loss_reported: is_state_lost,
            });
        }

        let cx = EventContext {
            worker: handled.worker.clone(),
            generation,
            task: handled.task.clone(),
            sequence: first,
        };
        let inbox = inbox.clone();
        let scopes = (!traces.is_empty()).then(|| EventScopes {
            tracer: self.tracer.clone(),
            class: class.name.clone().into_owned(),
            traces,
        });
        let (abort, aborted) = AbortHandle::new_pair();
        let (worker, task) = key;
        self.running.insert(number, RunningHandler { worker, generation, task, abort });

        let surroundings = self.surroundings.clone();
        let handling = SURROUNDINGS.scope(surroundings.clone(), async move {
            let name = match state {
                Some(_) => None,
                None => SURROUNDINGS.get().name_of(&cx, &details.naming).await,
            };
            let notices = details.notices;
            handler.handle(Delivery { cx, state, is_state_lost, name, notices, entries, scopes }).await
        });

        spawn.spawn_user(Box::pin(async move {
            let Ok((state, checkpoint)) = Abortable::new(handling, aborted).await else { return };
            // This precedes the acknowledgement, after which only the record could show that the end was handled.
            if has_ended && let Some(recording) = surroundings.record_end(&handled, is_named, is_lost) {
                recording.await;
            }

            let state = (!has_ended).then_some(StoredState { class, generation, state });
            let handled = HandledBatch { checkpoint, state, ..handled };
            // A stopped shard no longer tracks its tasks.
            let _ = inbox.send(Input::Handled(handled)).await;
        }));
        None
    }

    pub(super) fn has_handler(&self, class: &ClassId) -> bool {
        self.handlers.class(class).is_some()
    }

    /// Logs that the events of `class` are discarded. That is a warning if another version of the class has a handler.
    fn log_unhandled(&mut self, class: &ClassId) {
        let version = class.version;
        if !self.handlers.names().any(|handled| handled.name == class.name) {
            tracing::debug!(class = %class.name, version, "events of a class have no handler here");
        } else if self.unhandled.len() < UNHANDLED_MAX && self.unhandled.insert(class.clone()) {
            tracing::warn!(
                class = %class.name, version,
                "discarding the events of a class version that has no handler here; register one with `.events::<…>(…)`"
            );
        }
    }

    /// Reports to the observer that this node follows a task, if the task's handler awaits its end.
    pub(super) fn observe_start(&self, worker: &Boot, task: &TaskId, class: &ClassId) {
        if let Some(observer) = &self.handlers.observer
            && self.awaited.contains(class)
        {
            observer.observe_task(TaskObservation::Followed { control: &self.control, worker, task });
        }
    }

    /// Stores the state that an event handler returned, so that it can be passed in with the task's next
    /// batch of events. The state is dropped if this node no longer handles the task's events (`follows` is
    /// false).
    pub(super) fn store(&mut self, handled: &mut HandledBatch, follows: bool) {
        let HandledBatch { worker, task, state, number, timer, .. } = handled;
        if let Some((index, since)) = timer.take()
            && let Some(durations) = self.durations.at(index)
        {
            durations.note(now().saturating_duration_since(since));
        }
        self.running.remove(number);
        let is_last = self.latest_batches.end(worker, task, *number);
        if let Some(state) = state.take()
            && is_last
            && follows
        {
            self.states.insert((worker.clone(), task.clone()), state);
        }
    }

    /// Drops the futures of the handlers that run for one boot of a worker, unless this node still `follows` their
    /// tasks. Their batches never count as handled.
    pub(super) fn cancel(
        &mut self,
        worker: &NodeId,
        generation: Generation,
        follows: impl Fn(&TaskId) -> bool,
    ) {
        let cancelled = self.running.extract_if(|_, running| {
            running.worker == *worker && running.generation == generation && !follows(&running.task)
        });
        for (_, running) in cancelled {
            running.abort.abort();
        }
        self.latest_batches.forget(worker, |boot, task| boot != generation || follows(task));
    }

    /// Adds the event handler state of each of `tasks` to a handover offer, as long as the offer has space.
    /// If a state does not fit, the worker's next owner starts that handler without it.
    pub(super) fn add(&self, offer: &mut Offer, tasks: &[TaskId]) {
        let mut remaining = remaining_state_bytes(offer);
        for task in tasks {
            let key = (offer.worker.clone(), task.clone());
            let Some(kept) = self.states.get(&key) else { continue };
            match self.handlers.class(&kept.class).and_then(|handler| handler.save(&kept.state)) {
                Some(state) if state.len() <= remaining => {
                    remaining -= state.len();
                    offer.states.push(TaskState { task: task.clone(), state });
                }
                _ => tracing::warn!(
                    worker = %offer.worker, %task, class = %kept.class.name,
                    "cannot move the state of an event handler: the next owner starts without it"
                ),
            }
        }
    }

    /// Drops the event handlers' stored states for the tasks of a worker that this node no longer `follows`.
    pub(super) fn forget(&mut self, worker: &NodeId, follows: impl Fn(Generation, &TaskId) -> bool) {
        self.states.retain(|(node, task), kept| node != worker || follows(kept.generation, task));
        self.latest_batches.forget(worker, follows);
    }
}

/// Returns how many more bytes of event handler state fit in the handover offer. `offer` may already hold
/// states that no handler has seen.
fn remaining_state_bytes(offer: &Offer) -> usize {
    let taken = offer.states.iter().map(|state| state.state.len()).sum();
    OFFER_STATES_BYTES_MAX.saturating_sub(taken)
}

#[cfg(test)]
mod tests {
    use phalanx_base::Fence;

    use super::*;
    use crate::wire::{CallId, Message, rule};

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn task(sequence: u64) -> TaskId {
        TaskId(CallId { caller: Boot { node: node("a"), generation: Generation::from_u64(1) }, sequence })
    }

    #[test]
    fn an_offer_with_all_states_fits_its_frame() {
        let state = TaskState { task: task(1), state: vec![0; 600 << 10].into() };
        let mut offer = Offer {
            worker: node("w"),
            generation: Generation::from_u64(1),
            fence: Fence(1),
            number: 1,
            valid_ms: 1_000,
            token: Bytes::new(),
            states: vec![state.clone()],
        };
        let remaining = remaining_state_bytes(&offer);
        assert_eq!(remaining, OFFER_STATES_BYTES_MAX - (600 << 10));
        offer.states.push(TaskState { state: vec![0; remaining].into(), ..state });
        assert_eq!(remaining_state_bytes(&offer), 0);
        let frame = Message::from(offer).to_frame();
        assert!(frame.body.len() <= rule(frame.kind).unwrap().bytes_max);
    }

    #[test]
    fn result_from_forgotten_proxy_is_discarded() {
        let mut latest = LatestBatches::default();
        let worker = node("w");
        let task = task(1);
        let generation = Generation::from_u64(1);
        let first = latest.begin(&worker, generation, &task);
        latest.forget(&worker, |_, _| false);
        assert!(!latest.end(&worker, &task, first));
        let second = latest.begin(&worker, generation, &task);
        latest.forget(&worker, |boot, _| boot == generation);
        assert!(!latest.end(&worker, &task, first));
        assert!(latest.end(&worker, &task, second));
        assert!(latest.batches.is_empty());
    }
}
