//! Runs the control node's event handlers and stores their states between batches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use phalanx_base::{Generation, NodeId, Spawn};
use tokio::sync::mpsc;

use super::now;
use super::shard::Input;
use crate::control::{EventTraces, Handle};
use crate::counts::{ByClass, ControlCounts, Durations};
use crate::handler::EventContext;
use crate::registry::{AnyState, EventHandlers};
use crate::spans::{EventScopes, Tracer};
use crate::wire::{ClassId, EventBody, OFFER_STATES_BYTES_MAX, Offer, TaskId, TaskState};

/// The result of an event handler for one batch.
pub(super) struct Handled {
    pub(super) worker: NodeId,
    pub(super) generation: Generation,
    pub(super) task: TaskId,
    pub(super) through: u64,
    pub(super) checkpoint: Option<Bytes>,
    /// The handler's state, or `None` if the task ended with this batch.
    pub(super) state: Option<Kept>,
    /// The batch's sequence number within the shard.
    number: u64,
    /// The index of the class's duration histogram and the dispatch time, or `None` if the class has no
    /// handler.
    timed: Option<(usize, Instant)>,
}

/// The event handler states of a shard's tasks, stored between batches.
pub(super) struct States {
    handlers: EventHandlers,
    states: BTreeMap<(NodeId, TaskId), Kept>,
    in_hand: InHand,
    durations: ByClass<Durations>,
    tracer: Option<Arc<dyn Tracer>>,
}

/// The latest batch dispatched for each task. The state from any earlier batch belongs to a forgotten
/// incarnation of the worker's proxy and is stale.
#[derive(Debug, Default)]
struct InHand {
    batches: BTreeMap<(NodeId, TaskId), (Generation, u64)>,
    count: u64,
}

impl InHand {
    fn begin(&mut self, worker: &NodeId, generation: Generation, task: &TaskId) -> u64 {
        self.count += 1;
        self.batches.insert((worker.clone(), task.clone()), (generation, self.count));
        self.count
    }

    /// Records that a handler has returned. Returns whether its batch was the task's latest.
    fn end(&mut self, worker: &NodeId, task: &TaskId, number: u64) -> bool {
        let key = (worker.clone(), task.clone());
        let is_last = self.batches.get(&key).is_some_and(|(_, last)| *last == number);
        if is_last {
            self.batches.remove(&key);
        }
        is_last
    }

    /// Forgets a worker's batches, except for tasks that are still followed, such as those of an earlier boot
    /// that have not ended yet.
    fn forget(&mut self, worker: &NodeId, follows: impl Fn(Generation, &TaskId) -> bool) {
        self.batches.retain(|(of, task), (generation, _)| of != worker || follows(*generation, task));
    }
}

/// The event handler state of one task, with the class that it belongs to.
pub(super) struct Kept {
    pub(super) class: ClassId,
    pub(super) state: AnyState,
}

impl States {
    pub(super) fn new(handlers: EventHandlers, tracer: Option<Arc<dyn Tracer>>) -> Self {
        let mut durations = ByClass::default();
        for class in handlers.names() {
            durations.place(&class.name);
        }
        Self { handlers, states: BTreeMap::new(), in_hand: InHand::default(), durations, tracer }
    }

    /// Adds the event handlers' durations to `counts`.
    pub(super) fn tell_counts(&self, counts: &mut ControlCounts) {
        for (class, durations) in self.durations.iter() {
            counts.event_handlers.insert(class.to_owned(), durations.clone());
        }
    }

    /// Spawns the handler for a batch. If the class has no handler, returns the batch as already handled.
    pub(super) fn handle(
        &mut self,
        batch: Handle,
        traces: EventTraces,
        spawn: &dyn Spawn,
        inbox: &mpsc::Sender<Input>,
    ) -> Option<Handled> {
        let Handle { worker, generation, task, class, restore, entries } = batch;
        let ended = matches!(entries.last(), Some((_, EventBody::Ended(_))));
        let through = entries.last().map_or(0, |(sequence, body)| match body {
            EventBody::Gap { through } => *through,
            EventBody::Emitted(_) | EventBody::Ended(_) => *sequence,
        });
        let key = (worker.clone(), task.clone());
        let before = self.states.remove(&key);
        let number = self.in_hand.begin(&worker, generation, &task);
        let (checkpoint, state, timed) = (None, None, None);
        let mut handled = Handled { worker, generation, task, through, checkpoint, state, number, timed };
        let Some(handler) = self.handlers.class(&class) else {
            tracing::debug!(class = %class.name, version = class.version, "events of a class have no handler here");
            return Some(handled);
        };
        handled.timed = Some((self.durations.place(&class.name), now()));
        let state = match (restore, before) {
            (Some(checkpoint), _) => handler.restore(checkpoint.as_deref()),
            (None, Some(kept)) => kept.state,
            (None, None) => handler.restore(None),
        };
        let cx = EventContext {
            worker: handled.worker.clone(),
            generation,
            task: handled.task.clone(),
            sequence: 0,
        };
        let inbox = inbox.clone();
        let scopes = (!traces.is_empty()).then(|| EventScopes {
            tracer: self.tracer.clone(),
            class: class.name.clone().into_owned(),
            traces,
        });
        spawn.spawn_user(Box::pin(async move {
            let (state, checkpoint) = handler.handle(cx, state, entries, scopes).await;
            let state = (!ended).then_some(Kept { class, state });
            let handled = Handled { checkpoint, state, ..handled };
            // A stopped shard no longer tracks its tasks.
            let _ = inbox.send(Input::Handled(handled)).await;
        }));
        None
    }

    /// Stores the state that a handler returned for the next batch, unless the task is no longer followed.
    pub(super) fn take_back(&mut self, handled: &mut Handled, follows: bool) {
        let Handled { worker, task, state, number, timed, .. } = handled;
        if let Some((place, since)) = timed.take()
            && let Some(durations) = self.durations.at(place)
        {
            durations.note(now().saturating_duration_since(since));
        }
        let is_last = self.in_hand.end(worker, task, *number);
        if let Some(state) = state.take().filter(|_| is_last && follows) {
            self.states.insert((worker.clone(), task.clone()), state);
        }
    }

    /// Adds the states of `tasks` to a handover offer as far as they fit. The handler of a state that does
    /// not fit restarts without it at the next owner.
    pub(super) fn add(&self, offer: &mut Offer, tasks: &[TaskId]) {
        let mut room = room_for_states(offer);
        for task in tasks {
            let key = (offer.worker.clone(), task.clone());
            let Some(kept) = self.states.get(&key) else { continue };
            match self.handlers.class(&kept.class).and_then(|handler| handler.save(&kept.state)) {
                Some(state) if state.len() <= room => {
                    room -= state.len();
                    offer.states.push(TaskState { task: task.clone(), state });
                }
                _ => tracing::warn!(
                    worker = %offer.worker, %task, class = %kept.class.name,
                    "the state of an event handler is too large to move: the next owner starts without it"
                ),
            }
        }
    }

    /// Drops the states of all tasks of a worker.
    pub(super) fn forget(&mut self, worker: &NodeId, follows: impl Fn(Generation, &TaskId) -> bool) {
        self.states.retain(|(of, _), _| of != worker);
        self.in_hand.forget(worker, follows);
    }
}

/// Returns how many more bytes of states fit in `offer`, which may already hold states that no handler has
/// seen.
fn room_for_states(offer: &Offer) -> usize {
    let taken = offer.states.iter().map(|state| state.state.len()).sum();
    OFFER_STATES_BYTES_MAX.saturating_sub(taken)
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Fence};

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
        let room = room_for_states(&offer);
        assert_eq!(room, OFFER_STATES_BYTES_MAX - (600 << 10));
        offer.states.push(TaskState { state: vec![0; room].into(), ..state });
        assert_eq!(room_for_states(&offer), 0);
        let frame = Message::from(offer).to_frame();
        assert!(frame.body.len() <= rule(frame.kind).unwrap().bytes_max);
    }

    #[test]
    fn what_a_handler_of_a_forgotten_life_leaves_is_not_kept() {
        let (mut in_hand, worker, task) = (InHand::default(), node("w"), task(1));
        let generation = Generation::from_u64(1);
        let first = in_hand.begin(&worker, generation, &task);
        in_hand.forget(&worker, |_, _| false);
        assert!(!in_hand.end(&worker, &task, first));
        let second = in_hand.begin(&worker, generation, &task);
        in_hand.forget(&worker, |of, _| of == generation);
        assert!(!in_hand.end(&worker, &task, first));
        assert!(in_hand.end(&worker, &task, second));
        assert!(in_hand.batches.is_empty());
    }
}
