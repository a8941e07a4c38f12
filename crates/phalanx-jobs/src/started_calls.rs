//! The worker's table of started calls, which makes a call run at most once however often it arrives.
//!
//! The worker checks the table first, even before the fence. A call that has already started gets its stored
//! outcome, or *unknown* if the outcome was evicted. Each caller's IDs increase, so the table keeps only the
//! highest evicted sequence number per caller, called the floor. A call at or below the floor never runs.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Generation, NodeId};

use crate::call_map::CallMap;
use crate::outcome::Outcome;
use crate::session::LinkNumber;
use crate::wire::CallId;

/// The number of finished calls that a worker remembers in order to deduplicate retries. It equals the number
/// of calls that a control node can have in flight when it loses its link to the worker.
pub const ENDED_CALLS_MAX: usize = 8_192;

/// The number of finished calls that never expire. Evicting a call also refuses the earlier ones that it has overtaken.
const ENDED_CALLS_MIN: usize = 256;

/// How long an outcome is kept after its call's deadline, at which the caller stops retrying.
const EXPIRY_DELAY: Duration = Duration::from_secs(60);

/// The maximum total size in bytes of the call outcomes that a worker keeps in case a caller retries.
pub const ENDED_BYTES_MAX: usize = 16 << 20;

/// The maximum number of callers that a worker tracks. Each control node counts once, however often it
/// restarts.
pub const CALLERS_MAX: usize = 1_024;

/// The number of generations that a worker remembers per caller. No call is in flight for that many restarts.
const GENERATIONS_MAX: usize = 256;

/// The link of an adopted call, for whose outcome no link waits.
const NO_LINK: LinkNumber = LinkNumber(u64::MAX);

/// The state of a call in a [`BegunTable`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Begun {
    /// The call has never started and may run.
    No,
    /// The call is running.
    Running,
    /// The call has finished with this outcome.
    Ended(Outcome),
    /// The call's record was evicted. The call may have run, so it must not run again.
    Forgotten,
    /// The table cannot track another caller, so the call must not run now.
    TooManyCallers,
}

#[derive(Debug)]
enum State {
    Running { reply_to: LinkNumber },
    Ended(Outcome),
}

#[derive(Debug)]
struct EndedCall {
    id: CallId,
    bytes: usize,
    deadline: Option<Instant>,
}

#[derive(Debug)]
struct Caller {
    generation: Generation,
    floor: Option<u64>,
}

/// A worker's record of the calls that it has started, used to run each call at most once.
#[derive(Debug, Default)]
pub struct BegunTable {
    calls: CallMap<State>,
    /// Each caller's generations, in the order of their first calls. A node that has lost its disk may return with
    /// a lower one.
    callers: SortedMap<NodeId, Vec<Caller>>,
    ended: VecDeque<EndedCall>,
    ended_bytes: usize,
    running: usize,
    next_expiry: Option<Instant>,
}

impl BegunTable {
    /// Returns the state of the call `id`.
    #[must_use]
    pub fn lookup(&self, id: &CallId) -> Begun {
        match self.calls.get(id) {
            Some(State::Running { .. }) => return Begun::Running,
            Some(State::Ended(outcome)) => return Begun::Ended(outcome.clone()),
            None => {}
        }
        match self.callers.get(&id.caller.node) {
            Some(known) => match known.iter().rfind(|caller| caller.generation == id.caller.generation) {
                Some(caller) if caller.floor >= Some(id.sequence) => Begun::Forgotten,
                _ => Begun::No,
            },
            None if self.callers.len() >= CALLERS_MAX => Begun::TooManyCallers,
            None => Begun::No,
        }
    }

    /// Replaces the caller's name in `id` with the table's shared copy, to save memory. Each call arrives
    /// with its own allocation of the name, and the table keeps thousands of calls.
    pub fn share_name(&self, id: &mut CallId) {
        if let Some((known, _)) = self.callers.get_key_value(&id.caller.node) {
            id.caller.node = known.clone();
        }
    }

    /// Returns the number of running calls.
    #[must_use]
    pub fn running(&self) -> usize {
        self.running
    }

    /// Records that a call has started and that its outcome goes to `reply_to`. Call this only after
    /// [`BegunTable::lookup`] returned [`Begun::No`].
    pub fn begin(&mut self, id: CallId, reply_to: LinkNumber) {
        let known = self.callers.entry(id.caller.node.clone()).or_default();
        let generation = id.caller.generation;
        if !known.iter().rev().any(|caller| caller.generation == generation) {
            // The caller has restarted, so delayed calls of its earlier processes must not run. An adopted call is
            // old itself, and does not show which process is the current one.
            let earlier =
                known.iter_mut().filter(|caller| caller.generation < generation && reply_to != NO_LINK);
            for caller in earlier {
                caller.floor = Some(u64::MAX);
            }
            known.push(Caller { generation, floor: None });
            known.drain(..known.len().saturating_sub(GENERATIONS_MAX));
        }
        self.calls.insert(id, State::Running { reply_to });
        self.running += 1;
    }

    /// Records the outcome of a call made before the worker restarted, so that a retry gets that outcome.
    pub fn adopt(&mut self, id: &CallId, outcome: Outcome) {
        self.begin(id.clone(), NO_LINK);
        self.end(id, outcome);
    }

    /// Redirects a running call's outcome to `link`, over which a retry has arrived.
    pub fn redirect(&mut self, id: &CallId, link: LinkNumber) {
        if let Some(State::Running { reply_to }) = self.calls.get_mut(id) {
            *reply_to = link;
        }
    }

    /// Records a call's outcome. Returns the link to reply on and the stored outcome, or `None` if the call
    /// is not running.
    pub fn end(&mut self, id: &CallId, outcome: Outcome) -> Option<(LinkNumber, &Outcome)> {
        self.end_with_deadline(id, outcome, None)
    }

    /// Like [`end`](Self::end), but lets the outcome [expire](Self::expire) after the call's deadline.
    pub(crate) fn end_with_deadline(
        &mut self,
        id: &CallId,
        outcome: Outcome,
        deadline: Option<Instant>,
    ) -> Option<(LinkNumber, &Outcome)> {
        let bytes = match &outcome {
            Outcome::Done(body) | Outcome::Failed(body) => body.len(),
            _ => 0,
        };

        // The newest outcome is always kept, even if it exceeds the byte limit.
        while self.ended.len() >= ENDED_CALLS_MAX
            || (self.ended_bytes + bytes > ENDED_BYTES_MAX && !self.ended.is_empty())
        {
            self.forget_oldest();
        }

        let state = self.calls.get_mut(id)?;
        let State::Running { reply_to } = *state else { return None };
        self.running -= 1;
        self.ended.push_back(EndedCall { id: id.clone(), bytes, deadline });
        self.ended_bytes += bytes;
        *state = State::Ended(outcome);

        match state {
            State::Ended(outcome) => Some((reply_to, outcome)),
            State::Running { .. } => None,
        }
    }

    /// Evicts the outcomes that no caller waits for, so that the table's size follows the rate of calls.
    pub(crate) fn expire(&mut self, now: Instant) {
        if self.next_expiry > Some(now) {
            return;
        }
        self.next_expiry = Some(now + EXPIRY_DELAY / 4);
        for newer in (0..self.ended.len()).rev() {
            let Some(call) = self.ended.pop_front() else { break };
            if newer >= ENDED_CALLS_MIN && call.deadline.is_some_and(|at| at + EXPIRY_DELAY <= now) {
                self.forget(call);
            } else {
                self.ended.push_back(call);
            }
        }
    }

    fn forget_oldest(&mut self) {
        if let Some(call) = self.ended.pop_front() {
            self.forget(call);
        }
    }

    fn forget(&mut self, EndedCall { id, bytes, .. }: EndedCall) {
        self.ended_bytes -= bytes;
        self.calls.remove(&id);
        if let Some(known) = self.callers.get_mut(&id.caller.node)
            && let Some(caller) = known.iter_mut().rfind(|caller| caller.generation == id.caller.generation)
        {
            caller.floor = caller.floor.max(Some(id.sequence));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use bytes::Bytes;
    use phalanx_base::Boot;
    use proptest::prelude::*;

    fn id(caller: &str, generation: u64, sequence: u64) -> CallId {
        let node = NodeId::new(caller).unwrap();
        CallId { caller: Boot { node, generation: Generation::from_u64(generation) }, sequence }
    }

    #[test]
    fn caller_that_returns_with_a_lower_generation_runs_each_call_once() {
        let mut table = BegunTable::default();
        table.begin(id("a", 9, 1), LinkNumber(1));
        assert_eq!(table.lookup(&id("a", 5, 1)), Begun::No);
        table.begin(id("a", 5, 1), LinkNumber(1));
        table.end(&id("a", 5, 1), Outcome::Done(Bytes::new()));
        table.forget_oldest();
        table.adopt(&id("a", 8, 1), Outcome::Done(Bytes::new()));
        let states = [(9, 1), (5, 1), (5, 2)].map(|(generation, at)| table.lookup(&id("a", generation, at)));
        assert_eq!(states, [Begun::Running, Begun::Forgotten, Begun::No]);
    }

    #[test]
    fn retry_gets_outcome_of_first_attempt() {
        let mut table = BegunTable::default();
        let call = id("a", 1, 1);
        assert_eq!(table.lookup(&call), Begun::No);
        table.begin(call.clone(), LinkNumber(1));
        assert_eq!(table.lookup(&call), Begun::Running);
        table.redirect(&call, LinkNumber(2));
        let done = Outcome::Done(Bytes::from_static(b"x"));
        assert_eq!(table.end(&call, done.clone()), Some((LinkNumber(2), &done)));
        assert_eq!(table.end(&call, Outcome::Done(Bytes::new())), None);
        assert_eq!(table.lookup(&call), Begun::Ended(done));
    }

    #[test]
    fn evicted_call_never_runs_again() {
        let mut table = BegunTable::default();
        for sequence in 1..=ENDED_CALLS_MAX as u64 + 2 {
            table.begin(id("a", 1, sequence), LinkNumber(1));
            table.end(&id("a", 1, sequence), Outcome::Done(Bytes::new()));
        }
        assert_eq!(table.lookup(&id("a", 1, 2)), Begun::Forgotten);
        assert_eq!(table.lookup(&id("a", 1, 0)), Begun::Forgotten);
        assert!(matches!(table.lookup(&id("a", 1, 3)), Begun::Ended(_)));
        assert_eq!(table.lookup(&id("a", 2, 1)), Begun::No);
        table.begin(id("a", 2, 1), LinkNumber(1));
        assert_eq!(table.lookup(&id("a", 1, 99_999)), Begun::Forgotten);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn outcome_expires_only_after_its_deadline_and_its_call_never_runs_again() {
        let mut table = BegunTable::default();
        let start = Instant::now();
        let done = Outcome::Done("x".into());
        let deadlines = [None, Some(start + EXPIRY_DELAY)].into_iter().chain([Some(start); 1_000]);
        for (sequence, deadline) in (0..).zip(deadlines) {
            table.begin(id("a", 1, sequence), LinkNumber(1));
            table.end_with_deadline(&id("a", 1, sequence), done.clone(), deadline);
        }
        table.expire(start);
        assert_eq!(table.calls.len(), 1_002);
        table.expire(start + EXPIRY_DELAY);
        assert_eq!([table.calls.len(), table.ended_bytes], [ENDED_CALLS_MIN + 2; 2]);
        let states = [0, 1, 2, 1_001, 1_002].map(|at| table.lookup(&id("a", 1, at)));
        let kept = Begun::Ended(done);
        assert_eq!(states, [kept.clone(), kept.clone(), Begun::Forgotten, kept, Begun::No]);
    }

    #[test]
    fn outcomes_stay_within_byte_limit() {
        let mut table = BegunTable::default();
        let large = Bytes::from(vec![0; 1 << 20]);
        for sequence in 0..64 {
            table.begin(id("a", 1, sequence), LinkNumber(1));
            table.end(&id("a", 1, sequence), Outcome::Done(large.clone()));
        }
        assert!(table.ended_bytes <= ENDED_BYTES_MAX);
        assert_eq!(table.lookup(&id("a", 1, 0)), Begun::Forgotten);
    }

    proptest! {
        /// No call ID may start twice, even after the table has evicted entries. The test compares the table
        /// with a set of all started calls.
        #[test]
        fn no_call_starts_twice(steps in prop::collection::vec((0usize..2, 1u64..3, 0u64..30, any::<bool>()), 1..200)) {
            let mut table = BegunTable::default();
            let mut begun = BTreeSet::new();
            for (caller, generation, sequence, end) in steps {
                let call = id(["a", "b"][caller], generation, sequence);
                if table.lookup(&call) == Begun::No {
                    prop_assert!(begun.insert(call.clone()));
                    table.begin(call.clone(), LinkNumber(1));
                }
                if end {
                    table.end(&call, Outcome::Done(Bytes::new()));
                }
            }
        }
    }
}
