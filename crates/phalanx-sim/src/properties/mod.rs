//! The properties that a simulation checks. Each checker examines the history entry by entry and reports the
//! entries that violate its properties.
//!
//! A property whose name starts with *always* must hold after every entry. One that starts with *eventually*
//! must hold within its deadline after the faults end. A history cannot show compatibility between versions
//! or buffer sizes. Recorded test vectors and the tests of each limit cover those.

mod calls;
mod contract;
mod events;
mod job_lifecycle;
mod jobs;
#[cfg(feature = "cluster-state")]
pub(crate) mod linearizability;
mod ownership;
pub(crate) mod register;
mod tasks;
#[cfg(test)]
mod test_history;
mod topics;

use std::time::Duration;

use calls::Calls;
use contract::Contract;
use events::Events;
use jobs::Jobs;
use ownership::Grants;
use phalanx_jobs::internal::TaskObservation;
use tasks::TaskEnds;
pub use topics::TopicCounts;
use topics::Topics;

use crate::history::Entry;
use crate::job_entry::JobEntry;
use crate::topic_entry::TopicEntry;

/// The names of the properties, as they appear in [`Violation::property`](crate::Violation::property).
pub mod name {
    /// A worker starts a call only if the call carries the worker's current generation and fencing token.
    pub const PRESENT_FENCE: &str = "always: a call starts only under the current fence";
    /// A worker never issues the same fencing token twice between two restarts.
    pub const FENCE_ONCE: &str = "always: no fence is granted twice";
    /// A call runs at most once, and its reported outcome matches what happened.
    pub const CALL_ONCE: &str = "always: a call runs at most once, and its reported outcome is accurate";
    /// A caller receives exactly one outcome for each call.
    pub const ONE_OUTCOME: &str = "always: a call has exactly one outcome";
    /// A call ends at most one second after its deadline.
    pub const CALL_IN_TIME: &str = "eventually: every call ends within 1 s of its deadline";
    /// A task starts at most once, and its outcome never changes.
    pub const TASK_ONCE: &str = "always: a task starts at most once, and its outcome never changes";
    /// A task receives its commands in the order in which they were sent.
    pub const COMMANDS_IN_ORDER: &str = "always: commands arrive in order";
    /// A task's events are handled in order. Each event that is lost is covered by a notice of lost events (a
    /// gap), which the handler receives instead.
    pub const EVENTS_IN_ORDER: &str =
        "always: events arrive in order, and each lost event is in exactly one gap";
    /// An event is handled a second time only after a failure.
    pub const EVENT_ONCE: &str = "always: no event is handled twice without a failure";
    /// An event is acknowledged only after its handler has run.
    pub const ACKNOWLEDGED_AFTER: &str = "always: an event is acknowledged only after it is handled";
    /// A control node that has handed a worker over handles no more of the worker's events.
    pub const FORMER_HOLDER: &str = "always: a former owner handles no events after a handover";
    /// Control nodes with equal rosters assign each partition to the same owner.
    pub const EQUAL_OWNERS: &str = "always: equal rosters give equal owners";
    /// A roster change moves at most 15% more partitions than necessary.
    pub const FEW_MOVES: &str = "always: a roster change moves at most 1.15 times the necessary partitions";
    /// A worker's owner is always a control node of this cluster.
    pub const AUTHENTICATED: &str = "always: an owner is an authenticated control node";
    /// A transfer that completes delivers exactly the bytes that were sent.
    pub const WHOLE_TRANSFER: &str = "always: a completed transfer is intact";
    /// No async task of a node panics.
    pub const NO_PANIC: &str = "always: nothing panics";
    /// After the faults, all control nodes see each other alive and have the same roster.
    pub const VIEWS_AGREE: &str = "eventually: membership views agree within 30 s";
    /// Every worker has exactly one proxy that serves it.
    pub const ONE_PROXY: &str = "eventually: every worker has one serving proxy within 60 s";
    /// Every worker is hosted by the owner that the ring assigns.
    pub const AT_OWNER: &str = "eventually: every worker is hosted by the owner that the ring assigns";
    /// Every emitted event reaches its handler, or the handler is told that the event was lost.
    pub const EVENTS_ARRIVE: &str = "eventually: every event or its gap arrives within 60 s";
    /// No worker changes its owner once the cluster has settled after the last fault.
    pub const QUIET: &str = "eventually: no worker moves in a settled cluster";
    /// The tasks of a worker that has stopped end at their handlers, unless the worker's last owner has stopped too.
    pub const TASK_ENDS: &str = "eventually: every task of a stopped worker ends at its handler within 90 s";
    /// A control node that has ended a task as lost does not call its handler again.
    pub const LOST_IS_FINAL: &str = "always: a handler is not called after its task was lost";
    /// A node that shuts down abandons no call, transfer or event before its deadline.
    pub const SHUTDOWN_FINISHES: &str = "always: a graceful shutdown finishes what it has accepted";
    /// A handler that continues without its state is notified first.
    pub const STATE_LOSS_REPORTED: &str = "always: a handler's state is never reset silently";
    /// A command is out of order only if an earlier one has failed.
    pub const COMMAND_FAILS_ALONE: &str = "always: a command fails only for its own reasons";
    /// No gap covers an event from `TaskContext::send_event`, unless the task is lost.
    pub const SENT_EVENT_KEPT: &str = "always: an event that was sent without loss is in no gap";
    /// A worker runs one attempt of an instance at a time, and never starts an earlier attempt after a later
    /// one.
    pub const ONE_ATTEMPT: &str =
        "always: a worker runs the attempts of an instance one at a time and in order";
    /// An instance of a job with `LostPolicy::StopAfter` never runs on two workers at once.
    pub const NEVER_TWICE: &str =
        "always: an instance with the stop-after policy never runs on two workers at once";
    /// While workers drain, a job is missing at most `max_parallel` tasks.
    pub const FEW_MISSING: &str = "always: drains remove at most max-parallel tasks of a job at a time";
    /// The outcome that a control node reports for a job's task matches what happened.
    pub const TRUE_END: &str = "always: the reported outcome of a job's task is accurate";
    /// Every instance of every job has exactly one running task, and every control node reports that.
    pub const JOB_KEPT: &str = "eventually: every instance of a job has exactly one task within 60 s";
    /// An instance whose task has succeeded does not start again, unless its worker stopped before any control node knew the outcome.
    pub const SUCCESS_IS_FINAL: &str = "always: a task that reported success never runs again";
    /// A rolling update replaces at most `max_parallel` instances with a version that is not healthy.
    pub const UPDATE_IS_BOUNDED: &str =
        "always: an update replaces at most max-parallel instances while the new ones are unhealthy";
    /// A finite job ends, and a rolling update to a healthy version completes.
    pub const JOB_PROGRESSES: &str =
        "eventually: a finite job ends, and a healthy update completes, within 180 s";
    /// Every control node accepts changes and replicates them to all others.
    pub const CHANGES_REACH_ALL: &str =
        "eventually: every control node accepts changes and replicates them within 10 s";
    /// After a restart of the whole cluster, a control node that reports ready knows every change that was
    /// confirmed before the cluster stopped.
    pub const READY_KNOWS: &str =
        "always: a control node that is ready knows what was confirmed before the cluster stopped";
    /// A control node that catches up with a quorum has every acknowledged change to a job or to labels.
    pub const CHANGE_KEPT: &str = "always: no acknowledged change is lost in quorum mode";
    /// Of concurrent changes to a job, each acknowledged one applies exactly once, and no refused one applies.
    pub const EDITS_COUNT: &str = "always: concurrent changes to a job all count in quorum mode";
    /// An attempt of an instance starts on at most one worker.
    pub const ATTEMPT_ONCE: &str = "always: an attempt starts on at most one worker in quorum mode";
    /// An attempt starts only after the record that places it on its worker is committed.
    pub const COMMIT_BEFORE_START: &str =
        "always: an attempt starts only after its record is committed in quorum mode";
    /// A later attempt of an instance has a greater fencing token.
    pub const ATTEMPT_TOKENS_RISE: &str = "always: the fencing tokens of an instance rise in quorum mode";

    /// When a publisher gets its acknowledgement, the message has reached every subscriber on a live control
    /// node.
    pub const CONFIRMED_IS_THERE: &str =
        "always: an acknowledged message has reached each subscriber whose control node is alive";
    /// No subscriber gets a message twice.
    pub const MESSAGE_ONCE: &str = "always: no subscriber gets a message twice";
    /// A subscriber receives each publisher's messages in the order in which they were published.
    pub const MESSAGES_IN_ORDER: &str = "always: the messages of a publisher arrive in order";
    /// If a message is acknowledged while a control node is unreachable, the message reaches that node's
    /// subscribers later.
    pub const MISSED_COMES: &str =
        "eventually: a control node that was unreachable receives the messages that it missed";
    /// All control nodes agree on the subscriptions and retained messages, and can publish.
    pub const TOPICS_AGREE: &str =
        "eventually: control nodes agree on filters and retained messages within 10 s, and can publish";

    /// After the faults have ended, every shard of a data set regains all its replicas.
    pub const DATA_WHOLE: &str = "eventually: every shard of a set has all its replicas in sync within 60 s";
    /// The property that two replicas with the same checksum hold the same entries.
    pub const EQUAL_SUMS: &str = "eventually: replicas with equal checksums have equal entries";
    /// A read returns the last acknowledged write of an object, or a later one.
    pub const DATA_KEPT: &str =
        "eventually: every control node reads the last acknowledged write or a later one";
    /// Every control node can overwrite every object, whatever its clock shows.
    pub const DATA_WRITES: &str = "eventually: every control node can write every object";

    /// Damaged bytes are never served.
    pub const DATA_INTACT: &str = "always: a read returns the bytes that were written";
    /// A listing either contains every acknowledged object or fails.
    pub const LIST_COMPLETE: &str = "always: a successful list has every acknowledged object";
    /// One intact replica is enough to restore the others.
    pub const DAMAGE_REPAIRED: &str =
        "always: damage is repaired within 90 s while one intact replica exists";

    /// The reads and transactions on each key of the cluster state are linearizable in quorum mode.
    pub const STATE_LINEARIZABLE: &str = "always: the cluster state is linearizable in quorum mode";
    /// Two clients never believe that they hold the same lock, unless one was paused or slowed down.
    pub const LOCK_EXCLUSIVE: &str = "always: a lock has at most one holder";
    /// Each holder of a lock has a greater fencing token than all earlier holders.
    pub const LOCK_TOKENS_RISE: &str = "always: the fencing tokens of a lock rise";
    /// After the faults have ended, the cluster state has three voters again, and every control node can write.
    pub const STATE_WRITABLE: &str =
        "eventually: the cluster state has three voters, and every control node can write, within 60 s";

    /// A finished batch has exactly one result for each item.
    pub const ONE_RESULT: &str = "always: each item of a batch gets exactly one result in quorum mode";
    /// An item's result is what one of its executions returned, or reports the loss of their workers.
    pub const RESULT_IS_REAL: &str = "always: an item's result comes from one of its executions";
    /// An accepted batch stays readable, and a result that was read never changes.
    pub const RESULT_KEPT: &str = "always: no accepted batch or recorded result is lost in quorum mode";
    /// The needs of the items that run on a worker never exceed its resources.
    pub const NOT_OVERBOOKED: &str = "always: no worker runs more items than its resources allow";
    /// After the faults have ended, a new batch is accepted, and all batches finish.
    pub const BATCH_FINISHES: &str = "eventually: every batch finishes within 180 s";

    /// An MQTT client receives only well-formed packets, and only messages that were published.
    pub const MQTT_PROTOCOL: &str = "always: an MQTT client receives only valid packets";
    /// Once a client has had a persistent session, every CONNACK reports that the session is present.
    pub const MQTT_SESSION_KEPT: &str = "always: a persistent MQTT session survives";
    /// A subscriber passes a QoS 2 message to its application at most once.
    pub const MQTT_EXACTLY_ONCE: &str = "always: no QoS 2 message arrives twice";
    /// The messages of one MQTT publisher on one topic first arrive in the order in which they were published.
    pub const MQTT_IN_ORDER: &str = "always: the messages of an MQTT publisher on a topic arrive in order";
    /// After the faults have ended, every MQTT client is connected and has all its acknowledgements.
    pub const MQTT_SERVES: &str = "eventually: every MQTT client is served within 60 s";
    /// Every acknowledged QoS 1 or QoS 2 message reaches every persistent session that was subscribed.
    pub const MQTT_ARRIVES: &str =
        "eventually: an acknowledged message reaches every persistent session within 60 s";
    /// A subscriber with a clean session receives every message that is acknowledged while it stays connected.
    pub const MQTT_NO_SILENT_LOSS: &str =
        "eventually: a connected MQTT subscriber has every acknowledged message within 60 s";
    /// Every control node retains the last acknowledged retained message of each topic, and every connected
    /// subscriber has received it last.
    pub const MQTT_RETAINED: &str =
        "eventually: every control node has each acknowledged retained message within 60 s";
    /// The retained will of a connected client does not replace its birth message.
    pub const MQTT_ONLINE: &str = "eventually: no connected device is retained as offline after 60 s";

    /// The properties of MQTT clients. Not included in [`ALL`].
    pub const OF_MQTT: &[&str] = &[
        MQTT_PROTOCOL,
        MQTT_SESSION_KEPT,
        MQTT_EXACTLY_ONCE,
        MQTT_IN_ORDER,
        MQTT_SERVES,
        MQTT_ARRIVES,
        MQTT_NO_SILENT_LOSS,
        MQTT_RETAINED,
        MQTT_ONLINE,
    ];

    /// The properties of batches. Not included in [`ALL`].
    pub const OF_BATCHES: &[&str] =
        &[ONE_RESULT, RESULT_IS_REAL, RESULT_KEPT, NOT_OVERBOOKED, BATCH_FINISHES];

    /// The properties of the cluster state. Not included in [`ALL`].
    pub const OF_STATE: &[&str] = &[STATE_LINEARIZABLE, LOCK_EXCLUSIVE, LOCK_TOKENS_RISE, STATE_WRITABLE];

    /// The properties of replicated object storage. Not included in [`ALL`].
    pub const OF_DATA: &[&str] =
        &[DATA_WHOLE, EQUAL_SUMS, DATA_KEPT, DATA_WRITES, DATA_INTACT, LIST_COMPLETE, DAMAGE_REPAIRED];

    /// The properties of topics. Not included in [`ALL`].
    pub const OF_TOPICS: &[&str] =
        &[CONFIRMED_IS_THERE, MESSAGE_ONCE, MESSAGES_IN_ORDER, MISSED_COMES, TOPICS_AGREE];

    /// The properties of jobs. Not included in [`ALL`].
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
        CHANGE_KEPT,
        EDITS_COUNT,
        ATTEMPT_ONCE,
        COMMIT_BEFORE_START,
        ATTEMPT_TOKENS_RISE,
    ];

    /// The properties of the ends of tasks, which every run checks for every job class. Not included in [`ALL`].
    pub const OF_TASKS: &[&str] = &[
        TASK_ENDS,
        LOST_IS_FINAL,
        SHUTDOWN_FINISHES,
        STATE_LOSS_REPORTED,
        COMMAND_FAILS_ALONE,
        SENT_EVENT_KEPT,
    ];

    /// The properties of ownership, calls, tasks and events.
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

/// The name of a violated property and a description of the violation.
pub(crate) type Violated = (&'static str, String);

/// Counts of the activity in a run. Use them to check that a passing run did exercise the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// The number of calls, whatever their outcome.
    pub calls: u64,
    /// The number of calls that returned the handler's reply or error.
    pub calls_done: u64,
    /// The number of calls whose outcome the caller cannot know.
    pub calls_unknown: u64,
    /// The number of tasks whose outcome a caller received.
    pub tasks: u64,
    /// The number of events, gaps and task ends that were handled.
    pub events: u64,
    /// The number of events that were handled again after a failure.
    pub events_again: u64,
    /// The number of notices of lost events.
    pub gaps: u64,
    /// The number of times that a worker accepted an owner.
    pub grants: u64,
    /// The number of times that a worker's new owner took over through a handover.
    pub handovers: u64,
    /// The number of transfers that were received to their end.
    pub transfers: u64,
}

/// The state of all property checkers.
#[derive(Debug, Default)]
pub(crate) struct Properties {
    grants: Grants,
    calls: Calls,
    tasks: TaskEnds,
    events: Events,
    contract: Contract,
    jobs: Jobs,
    topics: Topics,
    transfers: u64,
}

impl Properties {
    /// Checks an entry and returns the properties that it violates.
    pub(crate) fn check(&mut self, at: Duration, entry: &Entry) -> Vec<Violated> {
        let mut violated = Vec::new();
        self.grants.check(at, entry, &mut violated);
        self.calls.check(at, entry, &mut violated);
        self.tasks.check(entry, &mut violated);
        self.events.check(at, entry, &mut violated);
        self.contract.check(at, entry);
        self.jobs.check(entry, &mut violated);
        self.topics.check(entry);
        match entry {
            Entry::Received { number, whole } => {
                self.transfers += 1;
                if !whole {
                    violated.push((
                        name::WHOLE_TRANSFER,
                        format!("transfer {number} differs from what was sent"),
                    ));
                }
            }
            Entry::Panicked { node, words } => violated.push((name::NO_PANIC, format!("on {node}: {words}"))),
            _ => {}
        }
        violated
    }

    /// Checks a step in the life of a task and returns the properties that it violates.
    pub(crate) fn check_task(&mut self, at: Duration, observation: TaskObservation<'_>) -> Vec<Violated> {
        self.contract.observe(at, observation)
    }

    /// Checks a job entry and returns the properties that it violates.
    pub(crate) fn check_job(&mut self, entry: &JobEntry) -> Vec<Violated> {
        let mut violated = Vec::new();
        self.jobs.check_job(entry, &mut violated);
        violated
    }

    /// Checks a topic entry and returns the properties that it violates.
    pub(crate) fn check_topic(&mut self, entry: &TopicEntry) -> Vec<Violated> {
        let mut violated = Vec::new();
        self.topics.check_topic(entry, &mut violated);
        violated
    }

    pub(crate) fn topic_counts(&self) -> TopicCounts {
        self.topics.counts()
    }

    /// Returns the job checker, whose state is compared with what the control nodes report.
    pub(crate) fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Returns the violations that can only be detected at the end of the run.
    pub(crate) fn finish(&mut self, at: Duration) -> Vec<Violated> {
        let mut violated = self.calls.finish(at);
        violated.extend(self.events.finish(at));
        violated.extend(self.contract.finish(at));
        violated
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

    use super::test_history::TestHistory;
    use super::*;

    #[test]
    fn corrupt_transfer_is_a_violation() {
        let received = |is_intact| Entry::Received { number: 1, whole: is_intact };
        let history = TestHistory::begin().then(&received(true));
        assert_eq!(history.counts().transfers, 1);
        history.assert_no_violations();
        TestHistory::begin().then(&received(false)).assert_violates(&[name::WHOLE_TRANSFER]);
    }

    #[test]
    fn panic_is_a_violation() {
        let panicked = Entry::Panicked { node: "worker-1".to_owned(), words: "no way".to_owned() };
        TestHistory::begin().then(&panicked).assert_violates(&[name::NO_PANIC]);
    }

    #[test]
    fn property_names_are_unique() {
        assert_eq!(name::ALL.iter().collect::<BTreeSet<_>>().len(), name::ALL.len());
    }
}
