//! The history of a test, and the properties that it is checked against.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use phalanx_base::{Boot, Fence, Generation};
use phalanx_jobs::wire::{Ack, Attached, Call, CallId, EventBody, OutcomeOf, TaskId, TaskState};
use phalanx_jobs::{Handle, LinkNumber, Outcome};

type Log = (Generation, TaskId);

/// Records what the cores do. The recording methods panic if a property is violated.
#[derive(Debug, Default)]
pub(crate) struct History {
    granted: BTreeSet<(Generation, Fence)>,
    last_granted: Option<(LinkNumber, Fence)>,
    current: Option<(LinkNumber, Fence)>,
    delivering: Option<(LinkNumber, Call)>,
    begun: BTreeSet<CallId>,
    outcomes: BTreeMap<CallId, Outcome>,
    /// The events that each task has emitted. `None` is the task's end.
    emitted: BTreeMap<Log, Vec<Option<Bytes>>>,
    handled: BTreeMap<Log, BTreeSet<u64>>,
    dispatched: BTreeMap<Log, BTreeSet<u64>>,
    cursors: BTreeMap<(Boot, Log), u64>,
    pub(crate) gaps: BTreeMap<Log, Vec<(u64, u64)>>,
    /// Whether a link was cut or a node crashed. Only then may an event be handled twice.
    pub(crate) faulty: bool,
}

fn through(first: u64, body: &EventBody) -> u64 {
    match body {
        EventBody::Gap { through } => *through,
        EventBody::Emitted(_) | EventBody::Ended(_) => first,
    }
}

/// Returns the last sequence number of a batch.
pub(crate) fn last(batch: &Handle) -> u64 {
    batch.entries.last().map_or(0, |(first, body)| through(*first, body))
}

impl History {
    /// Records that the worker accepted a control node as its owner. Asserts that this worker process has not
    /// issued the same fencing token before.
    pub(crate) fn granted(&mut self, generation: Generation, link: LinkNumber, attached: &Attached) {
        assert!(
            self.granted.insert((generation, attached.fence)),
            "fence {} was granted twice",
            attached.fence
        );
        self.last_granted = Some((link, attached.fence));
    }

    pub(crate) fn owned(&mut self) {
        self.current = self.last_granted;
    }

    pub(crate) fn orphaned(&mut self) {
        self.current = None;
    }

    pub(crate) fn delivering(&mut self, call: Option<(LinkNumber, Call)>) {
        self.delivering = call;
    }

    /// Records the start of a call. Asserts that the call starts only once, on the current link, with the
    /// current fencing token, and in the worker process that it was addressed to.
    pub(crate) fn begun(&mut self, generation: Generation, id: &CallId) {
        assert!(self.begun.insert(id.clone()), "{id} started twice");
        let (link, call) =
            self.delivering.as_ref().expect("a call should start only while it is being delivered");
        assert_eq!(call.id, *id);
        assert_eq!(call.generation, generation, "{id} runs in another boot");
        assert_eq!(self.current, Some((*link, call.fence)), "{id} runs under a stale fence");
    }

    /// Records an outcome that the worker sent. Asserts that a call reported as not executed never started,
    /// and that an outcome never changes.
    pub(crate) fn record_outcome(&mut self, sent: &OutcomeOf) {
        match &sent.outcome {
            Outcome::NotExecuted(_) => assert!(
                !self.begun.contains(&sent.id),
                "{} was reported as not executed after it started",
                sent.id
            ),
            Outcome::Unknown(_) => {}
            outcome => {
                let before = self.outcomes.entry(sent.id.clone()).or_insert_with(|| outcome.clone());
                assert_eq!(before, outcome, "the outcome of {} changed", sent.id);
            }
        }
    }

    pub(crate) fn record_emit(&mut self, generation: Generation, task: &TaskId, body: Option<Bytes>) {
        self.emitted.entry((generation, task.clone())).or_default().push(body);
    }

    /// Records a batch passed to an event handler. Asserts that the events are in order and unchanged, that
    /// none is skipped, and that none is repeated without a fault.
    pub(crate) fn record_dispatch(&mut self, control: &Boot, batch: &Handle) {
        let log = (batch.generation, batch.task.clone());
        let emitted = self.emitted.get(&log).map_or(&[][..], Vec::as_slice);
        let cursor = self.cursors.entry((control.clone(), log.clone())).or_default();
        let dispatched = self.dispatched.entry(log.clone()).or_default();
        let handled = self.handled.entry(log.clone()).or_default();
        let first = batch.entries.first().expect("a batch should not be empty").0;
        assert!(
            (1..first).all(|number| handled.contains(&number)),
            "events before {first} were skipped: {handled:?}"
        );
        assert!(first == *cursor + 1 || (batch.restore.is_some() && first > *cursor), "{cursor} {batch:?}");
        if let Some(Some(checkpoint)) = &batch.restore {
            assert_eq!(
                checkpoint,
                &state_after(first - 1),
                "the restored checkpoint is not the state before event {first}"
            );
        }
        *cursor = first - 1;
        for entry in &batch.entries {
            assert_eq!(entry.0, *cursor + 1, "out of order: {batch:?}");
            *cursor = through(entry.0, &entry.1);
            for number in entry.0..=*cursor {
                assert!(
                    dispatched.insert(number) || self.faulty,
                    "event {number} was dispatched twice without a fault"
                );
            }
            let index =
                |number: u64| usize::try_from(number - 1).expect("the sequence number should fit a usize");
            match &entry.1 {
                EventBody::Emitted(body) => assert_eq!(emitted[index(entry.0)].as_ref(), Some(body)),
                EventBody::Ended(_) => assert_eq!(emitted[index(entry.0)..], [None]),
                EventBody::Gap { through } => {
                    assert!(emitted[index(*through)].is_some(), "a gap covers the task's end");
                    self.gaps.entry(log.clone()).or_default().push((entry.0, *through));
                }
            }
        }
    }

    /// Records that a control node has stopped tracking the worker's events.
    pub(crate) fn forgotten(&mut self, control: &Boot) {
        self.cursors.retain(|(boot, _), _| boot != control);
    }

    /// Records that a handler has finished a batch.
    pub(crate) fn returned(&mut self, batch: &Handle) {
        let handled = self.handled.entry((batch.generation, batch.task.clone())).or_default();
        handled.extend(batch.entries.iter().flat_map(|(first, body)| *first..=through(*first, body)));
    }

    /// Asserts that an acknowledgement covers only handled events, and that its checkpoint is the state after
    /// them.
    pub(crate) fn acknowledged(&self, generation: Generation, ack: &Ack) {
        let handled = self.handled.get(&(generation, ack.task.clone()));
        let all = (1..=ack.through).all(|number| handled.is_some_and(|handled| handled.contains(&number)));
        assert!(all, "{ack:?} covers unhandled events; handled: {handled:?}");
        if let Some(checkpoint) = &ack.checkpoint {
            assert_eq!(checkpoint, &state_after(ack.through));
        }
    }

    /// Returns the event handler's state for a task, as the control node would hold it after the last event
    /// that it handled.
    pub(crate) fn state(&self, generation: Generation, task: TaskId) -> Option<TaskState> {
        let through = self.handled.get(&(generation, task.clone()))?.last()?;
        Some(TaskState { task, state: state_after(*through) })
    }

    /// Returns the task and sequence number of each unhandled event from the worker process with this
    /// generation.
    pub(crate) fn missing(&self, generation: Generation) -> Vec<(TaskId, u64)> {
        let of_boot = self.emitted.iter().filter(|((log_generation, _), _)| *log_generation == generation);
        of_boot
            .flat_map(|(log, emitted)| (1..=emitted.len() as u64).map(move |number| (log, number)))
            .filter(|(log, number)| !self.handled.get(*log).is_some_and(|handled| handled.contains(number)))
            .map(|(log, number)| (log.1.clone(), number))
            .collect()
    }

    /// Returns the handled sequence numbers of a task, in order.
    pub(crate) fn handled(&self, generation: Generation, task: &TaskId) -> Vec<u64> {
        let handled = self.handled.get(&(generation, task.clone()));
        handled.into_iter().flatten().copied().collect()
    }
}

/// Returns the handler state used in these tests: the last handled sequence number, as text.
pub(crate) fn state_after(number: u64) -> Bytes {
    Bytes::from(number.to_string())
}
