//! Fencing of job instances on a worker. The worker runs one attempt of each instance at a time, and never an
//! earlier attempt after a later one.
//!
//! Two control nodes that consider each other dead may both start a replacement for the same instance. Call
//! IDs cannot detect this because the calls differ, but attempt numbers can. The table does not cover
//! attempts that this worker process has forgotten or that run on other workers. The job supervisor orders
//! those.

use std::collections::VecDeque;

use phalanx_base::sorted::SortedMap;

use crate::outcome::Reason;
use crate::wire::{Instance, TaskId};

/// The maximum number of job instances that no longer have a task but whose latest attempt number the worker
/// still remembers. The limit equals the number of finished tasks that a worker retains. Beyond it, the
/// oldest instances are forgotten, so a long-delayed stale start for one of them would be accepted.
pub const ENDED_INSTANCES_MAX: usize = 4_096;

/// A job's name and the name of one of its instances.
type Key = (String, String);

#[derive(Debug, Default)]
struct InstanceState {
    attempt: u64,
    /// The instance's unfinished tasks, the running one first. There are at most two: the second waits for
    /// the first.
    tasks: VecDeque<TaskId>,
    /// The instance's key in `InstanceTable::ended`, if it has no task.
    ended: Option<u64>,
}

/// Tracks the latest attempt of each job instance on a worker. It ensures that only one attempt of an
/// instance runs at a time, and that an older attempt never runs after a newer one.
#[derive(Debug, Default)]
pub struct InstanceTable {
    instances: SortedMap<Key, InstanceState>,
    by_task: SortedMap<TaskId, Key>,
    /// The instances without a task, ordered by when their last task ended.
    ended: SortedMap<u64, Key>,
    ends: u64,
}

/// The earlier attempts of an instance that are unfinished when a new attempt is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Predecessors {
    /// An earlier attempt that is running. The new attempt waits for it to end.
    pub running: Option<TaskId>,
    /// An earlier attempt that was waiting to start and is now obsolete.
    pub waiting: Option<TaskId>,
}

fn key(instance: &Instance) -> Key {
    (instance.job().to_owned(), instance.name().to_owned())
}

impl InstanceTable {
    /// Checks that an attempt is later than every remembered attempt of its instance.
    ///
    /// # Errors
    ///
    /// Returns [`Reason::Superseded`] if the same or a later attempt was already accepted.
    pub fn check(&self, instance: &Instance) -> Result<(), Reason> {
        match self.instances.get(&key(instance)) {
            Some(state) if state.attempt >= instance.attempt() => Err(Reason::Superseded),
            _ => Ok(()),
        }
    }

    /// Records an attempt that has passed [`InstanceTable::check`], and returns the instance's earlier
    /// attempts that are unfinished. The caller must end those attempts, and start the new task once none of
    /// them is running.
    pub fn accept(&mut self, instance: &Instance, task: TaskId) -> Predecessors {
        let key = key(instance);
        let state = self.instances.entry(key.clone()).or_default();
        state.attempt = instance.attempt();
        if let Some(position) = state.ended.take() {
            self.ended.remove(&position);
        }
        let found =
            Predecessors { running: state.tasks.front().cloned(), waiting: state.tasks.get(1).cloned() };
        state.tasks.push_back(task.clone());
        self.by_task.insert(task, key);
        found
    }

    /// Records that a task has ended, whether or not it belongs to a job instance. Returns the task of the
    /// instance's next attempt, if one was waiting for this end and can now start.
    pub fn end(&mut self, task: &TaskId) -> Option<TaskId> {
        let key = self.by_task.remove(task)?;
        let state = self.instances.get_mut(&key)?;
        let was_running = state.tasks.front() == Some(task);
        state.tasks.retain(|other| other != task);
        let next = if was_running { state.tasks.front().cloned() } else { None };
        if state.tasks.is_empty() {
            self.ends += 1;
            state.ended = Some(self.ends);
            self.ended.insert(self.ends, key);
        }
        if self.ended.len() > ENDED_INSTANCES_MAX
            && let Some((_, oldest)) = self.ended.pop_first()
        {
            self.instances.remove(&oldest);
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::CallId;
    use phalanx_base::{Boot, Generation, NodeId};
    use proptest::prelude::*;

    fn task(sequence: u64) -> TaskId {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(1) };
        TaskId(CallId { caller, sequence })
    }

    fn attempt(name: usize, attempt: u64) -> Instance {
        Instance::new("job", name.to_string(), attempt).unwrap()
    }

    #[test]
    fn later_attempt_waits_for_running_one_and_replaces_waiting_one() {
        let mut table = InstanceTable::default();
        assert_eq!(table.accept(&attempt(0, 1), task(1)), Predecessors::default());
        assert_eq!(table.check(&attempt(0, 1)), Err(Reason::Superseded));
        let found = table.accept(&attempt(0, 2), task(2));
        assert_eq!(found, Predecessors { running: Some(task(1)), waiting: None });
        let found = table.accept(&attempt(0, 5), task(3));
        assert_eq!(found, Predecessors { running: Some(task(1)), waiting: Some(task(2)) });
        assert_eq!(table.end(&task(2)), None, "the waiting attempt never ran");
        assert_eq!(table.end(&task(1)), Some(task(3)));
        assert_eq!(table.check(&attempt(0, 4)), Err(Reason::Superseded));
        assert_eq!(table.end(&task(3)), None);
        assert_eq!(
            table.check(&attempt(0, 5)),
            Err(Reason::Superseded),
            "a finished attempt must not start again"
        );
        assert_eq!(table.check(&attempt(1, 1)), Ok(()), "other instances are unaffected");
    }

    proptest! {
        /// Compares the table with a reference model that never forgets an attempt. An instance's attempts
        /// must be accepted in increasing order and run one at a time, and the waiting attempt must run next.
        #[test]
        fn one_attempt_runs_at_a_time_and_none_after_a_later_one(
            steps in prop::collection::vec((0usize..3, 0u64..8, any::<bool>()), 1..120),
        ) {
            let mut table = InstanceTable::default();
            let (mut greatest, mut alive) = ([None; 3], [(); 3].map(|()| Vec::new()));
            for (sequence, (name, number, end)) in steps.into_iter().enumerate() {
                let live: &mut Vec<TaskId> = &mut alive[name];
                if end && !live.is_empty() {
                    // End either the running attempt, which is first, or the waiting one.
                    let at = usize::try_from(number).unwrap() % live.len();
                    let ended = live.remove(at);
                    let next = live.first().cloned().filter(|_| at == 0);
                    prop_assert_eq!(table.end(&ended), next);
                    continue;
                }
                let instance = attempt(name, number);
                let is_later = greatest[name].is_none_or(|before| number > before);
                prop_assert_eq!(table.check(&instance).is_ok(), is_later);
                if is_later {
                    greatest[name] = Some(number);
                    let new = task(u64::try_from(sequence).unwrap());
                    let found = table.accept(&instance, new.clone());
                    let expected = Predecessors { running: live.first().cloned(), waiting: live.get(1).cloned() };
                    prop_assert_eq!(&found, &expected);
                    if let Some(between) = found.waiting {
                        prop_assert_eq!(table.end(&between), None);
                        live.retain(|other| *other != between);
                    }
                    live.push(new);
                }
                prop_assert!(live.len() <= 2);
                prop_assert_eq!(table.by_task.len(), alive.iter().map(Vec::len).sum::<usize>());
            }
        }

        /// The table stays within its limit however many instances end, and never forgets a running instance.
        #[test]
        fn the_table_is_bounded(again in prop::collection::vec(0usize..64, 0..40)) {
            let mut table = InstanceTable::default();
            table.accept(&attempt(usize::MAX, 9), task(0));
            let mut sequence = 0;
            for name in again.iter().copied().chain(0..ENDED_INSTANCES_MAX + 10) {
                sequence += 1;
                let instance = attempt(name, sequence);
                prop_assert!(table.check(&instance).is_ok());
                table.accept(&instance, task(sequence));
                table.end(&task(sequence));
                prop_assert!(table.ended.len() <= ENDED_INSTANCES_MAX);
                prop_assert!(table.instances.len() <= ENDED_INSTANCES_MAX + 1);
            }
            prop_assert_eq!(table.check(&attempt(usize::MAX, 9)), Err(Reason::Superseded));
            prop_assert!(table.check(&attempt(5, 1)).is_ok(), "the oldest instance should be forgotten");
        }
    }
}
