//! The promises, each a checker of its own that looks at one entry after the other and says which one broke it.
//!
//! The names are those of the promises: *always* must hold after every entry, *in the end* once the faults are over and
//! everything has had its time. What two processes of different versions do to each other, and how large a buffer is, no
//! history shows: recorded vectors and the tests of each cap do.

mod calls;
mod events;
mod job_lifecycle;
mod jobs;
mod ownership;
#[cfg(test)]
mod story;
mod tasks;
mod topics;

use std::time::Duration;

use calls::Calls;
use events::Events;
use jobs::Jobs;
use ownership::Grants;
use tasks::TaskEnds;
pub use topics::TopicCounts;
use topics::Topics;

use crate::history::Entry;
use crate::job_entry::JobEntry;
use crate::topic_entry::TopicEntry;

/// The names of the promises.
pub mod name {
    /// A worker begins nothing whose generation and fence are not the present ones.
    pub const PRESENT_FENCE: &str = "always: nothing begins but under the present fence";
    /// No fence of a worker's boot is granted twice.
    pub const FENCE_ONCE: &str = "always: no fence is granted twice";
    /// A call begins at most once, and its end says what is so.
    pub const CALL_ONCE: &str = "always: a call runs at most once, and its outcome is true";
    /// A call has one end.
    pub const ONE_OUTCOME: &str = "always: a call has exactly one outcome";
    /// A call ends in time.
    pub const CALL_IN_TIME: &str = "in the end: every call ends by its deadline and a second";
    /// A task starts at most once, and ends once.
    pub const TASK_ONCE: &str = "always: a task starts at most once, and its end never changes";
    /// The commands of a task come in order.
    pub const COMMANDS_IN_ORDER: &str = "always: commands come in order";
    /// The events of a task come in order, each missing one in a gap.
    pub const EVENTS_IN_ORDER: &str = "always: events come in order, and what is missing is in one gap";
    /// No event is handled twice where nothing has failed.
    pub const EVENT_ONCE: &str = "always: no event is handled twice without a failure";
    /// An event is acknowledged after its handler.
    pub const ACKNOWLEDGED_AFTER: &str = "always: an event is acknowledged after its handler";
    /// Who has handed a worker over does nothing more for it.
    pub const FORMER_HOLDER: &str = "always: nothing new of a former owner takes effect";
    /// Equal rosters give equal owners.
    pub const EQUAL_OWNERS: &str = "always: equal rosters give equal owners";
    /// One change of the roster moves not much more than it must.
    pub const FEW_MOVES: &str = "always: a change moves at most 1.15 times what it must";
    /// A node that is granted a worker is a control node of this cluster.
    pub const AUTHENTICATED: &str = "always: an owner is an authenticated control node";
    /// A transfer is whole.
    pub const WHOLE_TRANSFER: &str = "always: a transfer that has arrived is whole";
    /// No task of the framework panics.
    pub const NO_PANIC: &str = "always: nothing panics";
    /// All control nodes see the same.
    pub const VIEWS_AGREE: &str = "in the end: views agree within 30 s";
    /// Every worker has exactly one proxy that serves it.
    pub const ONE_PROXY: &str = "in the end: every worker has one serving proxy within 60 s";
    /// Every worker is at its owner by the ring.
    pub const AT_OWNER: &str = "in the end: every worker is at its owner by the ring";
    /// Every event arrives.
    pub const EVENTS_ARRIVE: &str = "in the end: every event or its gap arrives within 60 s";
    /// Where nothing happens, no worker moves.
    pub const QUIET: &str = "in the end: quiet time has no move";
    /// A worker runs one attempt of an instance at a time, and none after a later one.
    pub const ONE_ATTEMPT: &str =
        "always: a worker runs one attempt of an instance, and none after a later one";
    /// A job whose tasks end by themselves on a lost worker has none of them twice.
    pub const NEVER_TWICE: &str = "always: what a lost worker ends by itself never runs twice";
    /// While workers drain, a job has nearly all of its tasks.
    pub const FEW_MISSING: &str = "always: drains take no more tasks of a job away than its policy says";
    /// What is told of the end of a task is so.
    pub const TRUE_END: &str = "always: the end that is told of a job's task is its end";
    /// Every instance of every job runs once, and each control node says so.
    pub const JOB_KEPT: &str = "in the end: every instance of a job runs exactly once within 60 s";
    /// An instance whose task has succeeded does not start again, unless its worker stopped before any control node knew the outcome.
    pub const SUCCESS_IS_FINAL: &str = "always: a task that reported success never runs again";
    /// An unhealthy version does not spread.
    pub const UPDATE_IS_BOUNDED: &str =
        "always: an update replaces at most max-parallel instances while the new ones are unhealthy";
    /// Jobs that run once come to an end, and a healthy version is rolled out.
    pub const JOB_PROGRESSES: &str =
        "in the end: a finite job ends, and a healthy update completes, within 180 s";
    /// A change at any control node is accepted, and reaches all.
    pub const CHANGES_REACH_ALL: &str =
        "in the end: every control node accepts changes, and all know of one within 10 s";
    /// After the stop of a whole cluster a control node that is ready knows what was changed before.
    pub const READY_KNOWS: &str =
        "always: a control node that is ready knows what was confirmed before the cluster stopped";

    /// A message that was acknowledged to its publisher is in the hands of the subscribers.
    pub const CONFIRMED_IS_THERE: &str =
        "always: an acknowledged message is with each subscriber whose control node is alive";
    /// No subscriber gets a message twice.
    pub const MESSAGE_ONCE: &str = "always: no subscriber gets a message twice";
    /// A subscriber gets the messages of a publisher in their order.
    pub const MESSAGES_IN_ORDER: &str = "always: the messages of a publisher come in order";
    /// What was acknowledged while a control node was away comes to its subscribers later.
    pub const MISSED_COMES: &str =
        "in the end: a control node that was away gets the messages that it has missed";
    /// All control nodes know who subscribes to what, and what is retained.
    pub const TOPICS_AGREE: &str =
        "in the end: control nodes agree on filters and retained messages within 10 s, and publish";

    /// Each part of a set of data has its copies again.
    pub const DATA_WHOLE: &str = "in the end: each part of a set has its copies, all equal, within 60 s";
    /// What the sums say of copies is so.
    pub const EQUAL_SUMS: &str = "in the end: copies with equal sums have equal entries";
    /// An acknowledged object is there.
    pub const DATA_KEPT: &str =
        "in the end: every control node reads what was acknowledged last, or something later";
    /// No clock locks a writer out.
    pub const DATA_WRITES: &str = "in the end: every control node writes every object";

    /// Damaged bytes are never served.
    pub const DATA_INTACT: &str = "always: a read returns the bytes that were written";
    /// A list that misses an object fails.
    pub const LIST_COMPLETE: &str = "always: a successful list has every acknowledged object";
    /// One intact replica is enough to restore the others.
    pub const DAMAGE_REPAIRED: &str =
        "always: damage is repaired within 90 s while one intact replica exists";

    /// Those about data, which [`ALL`] does not have.
    pub const OF_DATA: &[&str] =
        &[DATA_WHOLE, EQUAL_SUMS, DATA_KEPT, DATA_WRITES, DATA_INTACT, LIST_COMPLETE, DAMAGE_REPAIRED];

    /// Those about topics, which [`ALL`] does not have.
    pub const OF_TOPICS: &[&str] =
        &[CONFIRMED_IS_THERE, MESSAGE_ONCE, MESSAGES_IN_ORDER, MISSED_COMES, TOPICS_AGREE];

    /// Those about jobs, which [`ALL`] does not have.
    pub const OF_JOBS: &[&str] = &[
        ONE_ATTEMPT,
        NEVER_TWICE,
        FEW_MISSING,
        TRUE_END,
        JOB_KEPT,
        CHANGES_REACH_ALL,
        READY_KNOWS,
        SUCCESS_IS_FINAL,
        UPDATE_IS_BOUNDED,
        JOB_PROGRESSES,
    ];

    /// Those about ownership, calls, tasks and events.
    pub const ALL: [&str; 21] = [
        PRESENT_FENCE,
        FENCE_ONCE,
        CALL_ONCE,
        ONE_OUTCOME,
        CALL_IN_TIME,
        TASK_ONCE,
        COMMANDS_IN_ORDER,
        EVENTS_IN_ORDER,
        EVENT_ONCE,
        ACKNOWLEDGED_AFTER,
        FORMER_HOLDER,
        EQUAL_OWNERS,
        FEW_MOVES,
        AUTHENTICATED,
        WHOLE_TRANSFER,
        NO_PANIC,
        VIEWS_AGREE,
        ONE_PROXY,
        AT_OWNER,
        EVENTS_ARRIVE,
        QUIET,
    ];
}

/// A promise that an entry breaks, and how.
pub(crate) type Broken = (&'static str, String);

/// How much has happened in a run: a history in which nothing does proves nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Calls, whatever became of them.
    pub calls: u64,
    /// Calls with an answer.
    pub calls_done: u64,
    /// Calls whose outcome the caller cannot know.
    pub calls_unknown: u64,
    /// Tasks that began.
    pub tasks: u64,
    /// Events that were handled.
    pub events: u64,
    /// Events that were handled once more after a failure.
    pub events_again: u64,
    /// Gaps.
    pub gaps: u64,
    /// How often a worker was granted.
    pub grants: u64,
    /// How often by a handover.
    pub handovers: u64,
    /// Transfers that arrived.
    pub transfers: u64,
}

/// All checkers.
#[derive(Debug, Default)]
pub(crate) struct Properties {
    grants: Grants,
    calls: Calls,
    tasks: TaskEnds,
    events: Events,
    jobs: Jobs,
    topics: Topics,
    transfers: u64,
}

impl Properties {
    /// What an entry breaks.
    pub(crate) fn check(&mut self, at: Duration, entry: &Entry) -> Vec<Broken> {
        let mut broken = Vec::new();
        self.grants.check(at, entry, &mut broken);
        self.calls.check(at, entry, &mut broken);
        self.tasks.check(entry, &mut broken);
        self.events.check(at, entry, &mut broken);
        self.jobs.check(entry, &mut broken);
        self.topics.check(entry);
        match entry {
            Entry::Received { number, whole } => {
                self.transfers += 1;
                if !whole {
                    broken.push((name::WHOLE_TRANSFER, format!("transfer {number} is not what was sent")));
                }
            }
            Entry::Panicked { node, words } => broken.push((name::NO_PANIC, format!("on {node}: {words}"))),
            _ => {}
        }
        broken
    }

    /// What an entry about a job breaks.
    pub(crate) fn check_job(&mut self, entry: &JobEntry) -> Vec<Broken> {
        let mut broken = Vec::new();
        self.jobs.check_job(entry, &mut broken);
        broken
    }

    /// What an entry about a topic breaks.
    pub(crate) fn check_topic(&mut self, entry: &TopicEntry) -> Vec<Broken> {
        let mut broken = Vec::new();
        self.topics.check_topic(entry, &mut broken);
        broken
    }

    pub(crate) fn topic_counts(&self) -> TopicCounts {
        self.topics.counts()
    }

    /// The jobs, for those who compare them with what control nodes say.
    pub(crate) fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// What the end breaks.
    pub(crate) fn finish(&mut self, at: Duration) -> Vec<Broken> {
        let mut broken = self.calls.finish(at);
        broken.extend(self.events.finish(at));
        broken
    }

    pub(crate) fn counts(&self) -> Counts {
        let mut counts = Counts { transfers: self.transfers, ..Counts::default() };
        self.grants.count(&mut counts);
        self.calls.count(&mut counts);
        self.events.count(&mut counts);
        self.tasks.count(&mut counts);
        counts
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::story::Story;
    use super::*;

    #[test]
    fn a_transfer_that_is_not_whole_breaks_its_promise() {
        let received = |whole| Entry::Received { number: 1, whole };
        let story = Story::begin().then(&received(true));
        assert_eq!(story.counts().transfers, 1);
        story.breaks_nothing();
        Story::begin().then(&received(false)).breaks(&[name::WHOLE_TRANSFER]);
    }

    #[test]
    fn a_panic_breaks_its_promise() {
        let panicked = Entry::Panicked { node: "worker-1".to_owned(), words: "no way".to_owned() };
        Story::begin().then(&panicked).breaks(&[name::NO_PANIC]);
    }

    #[test]
    fn each_promise_has_a_name_of_its_own() {
        assert_eq!(name::ALL.iter().collect::<BTreeSet<_>>().len(), name::ALL.len());
    }
}
