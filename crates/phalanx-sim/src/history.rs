//! The history of a run. Each entry is checked against the properties as it is recorded.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx::Instance;
use phalanx_base::{Boot, Fence, NodeId};
use phalanx_jobs::internal::TaskObservation;
use phalanx_jobs::wire::{CallId, TaskId};
use phalanx_jobs::{Observation, Observer};

use crate::job_entry::{JobEntry, WantedJob};
use crate::properties::{Properties, TopicCounts, Violated};
use crate::topic_entry::TopicEntry;
use crate::trace::Trace;
use crate::world::clock::Clock;

/// The outcome of a call, in the detail that the property checkers need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The call ran, and the caller received the handler's reply or error.
    Done,
    /// The call started, but was aborted without a reply.
    Aborted,
    /// The call did not start and never will.
    NotExecuted,
    /// The caller cannot know whether the call ran.
    Unknown,
    /// The caller's node stopped before the call ended.
    Abandoned,
}

/// An event in the history of a run.
///
/// The simulator records node starts and stops, faults, and the decisions of workers:
/// [`Granted`](Self::Granted), [`Orphaned`](Self::Orphaned), [`Begun`](Self::Begun) and
/// [`Acknowledged`](Self::Acknowledged). A job class records the other entries to have its calls, tasks and
/// events checked, as the built-in [`Probe`](crate::Probe) does. Take the identifying numbers from
/// [`Cluster::number`](crate::Cluster::number), and record each entry at the moment the event occurs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// A node started.
    Started {
        /// The node and generation of the process that started.
        boot: Boot,
        /// Whether the node is a control node.
        is_control: bool,
    },
    /// A node's process ended.
    Stopped {
        /// The node and generation of the process that ended.
        boot: Boot,
        /// Whether the process was killed instead of shutting down gracefully.
        killed: bool,
    },
    /// A fault started. Holds the fault's description.
    FaultBegan(String),
    /// A fault ended. Holds the fault's description.
    FaultEnded(String),
    /// All faults have ended. The final, fault-free period of the run starts.
    Quiet,
    /// A worker accepted a control node as its owner.
    Granted {
        /// The worker that accepted an owner.
        worker: Boot,
        /// The worker's new owner.
        control: Boot,
        /// The fencing token that the worker issued to the new owner.
        fence: Fence,
        /// Whether the previous owner handed the worker over.
        given: bool,
    },
    /// A worker lost its owner, the control node that hosted it.
    Orphaned {
        /// The worker that has no owner now.
        worker: Boot,
    },
    /// A worker started to execute a call.
    Begun {
        /// The worker and generation that the call was addressed to.
        worker: Boot,
        /// The ID of the call.
        call: CallId,
        /// The fencing token that the call carried.
        fence: Fence,
    },
    /// A worker received the acknowledgement that a task's events were handled.
    Acknowledged {
        /// The worker that received the acknowledgement.
        worker: Boot,
        /// The task that emitted the events.
        task: TaskId,
        /// The highest acknowledged sequence number.
        through: u64,
    },
    /// A caller made a call.
    Called {
        /// The number that identifies the call within the run.
        number: u64,
        /// The control node on which the caller runs.
        at: Boot,
        /// The worker that is called.
        worker: NodeId,
        /// Whether the call starts a task. Such a call can succeed before the task's handler has run.
        starts: bool,
        /// The call's deadline, measured from the start of the run.
        deadline: Duration,
    },
    /// A caller received the outcome of its call.
    Answered {
        /// The number of the call, as in [`Called`](Self::Called).
        number: u64,
        /// The outcome of the call.
        end: End,
        /// Whether the caller's node was slowed down or paused during the call.
        hindered: bool,
    },
    /// A handler started to run a call.
    Ran {
        /// The number of the call, as in [`Called`](Self::Called).
        number: u64,
        /// The worker on which the handler runs.
        worker: NodeId,
    },
    /// A task received a command.
    Commanded {
        /// The number of the call that started the task.
        task: u64,
        /// The command's position among the task's commands. Later commands have higher numbers.
        command: u64,
    },
    /// A task emitted an event.
    Emitted {
        /// The worker that runs the task. The entry refers to the worker's current process.
        worker: NodeId,
        /// The task that emitted the event.
        task: TaskId,
        /// The event's sequence number, starting at 1.
        sequence: u64,
    },
    /// An event handler processed an event, a gap (a range of lost events), or the end of a task.
    Handled {
        /// The control node on which the event handler runs.
        at: Boot,
        /// The worker that runs the task.
        worker: Boot,
        /// The task that the events belong to.
        task: TaskId,
        /// The first and last sequence number that were handled.
        sequences: (u64, u64),
        /// The highest sequence number that the handler had seen before these events, according to its
        /// checkpoint.
        after: u64,
        /// Whether the handler processed the end of the task.
        ends: bool,
        /// Whether `sequences` is a range of lost events.
        gap: bool,
    },
    /// A caller learned how a task ended.
    TaskEnded {
        /// The task, identified by the number of the call that started it.
        task: u64,
        /// The task's outcome as text. If the end of a task is recorded more than once, the text must be the
        /// same each time.
        how: String,
    },
    /// A receiver read a transfer to its end.
    Received {
        /// The number that the sender gave the transfer.
        number: u64,
        /// Whether the received bytes equal the sent bytes.
        whole: bool,
    },
    /// An async task of a node panicked.
    Panicked {
        /// The name of the node on which the panic occurred.
        node: String,
        /// The panic message.
        words: String,
    },
}

/// A violation of a property.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the violated property.
    pub property: &'static str,
    /// The time of the violation, measured from the start of the run.
    pub at: Duration,
    /// A description of the violation.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: at {:.3} s: {}", self.property, self.at.as_secs_f64(), self.what)
    }
}

/// Maximum number of violations kept per run. The first one is usually the cause of the rest.
const VIOLATIONS_MAX: usize = 32;

struct State {
    properties: Properties,
    violations: Vec<Violation>,
    entries: u64,
}

impl State {
    fn add(&mut self, at: Duration, violated: Vec<Violated>) {
        for (property, what) in violated {
            tracing::error!(property, what, "property violated");
            if self.violations.len() < VIOLATIONS_MAX {
                self.violations.push(Violation { property, at, what });
            }
        }
    }
}

/// The history of one run. Keeps the checkers' state but not the entries. Set `PHALANX_SIM_TRACE` to write
/// the entries to a file.
pub struct History {
    state: Mutex<State>,
    clock: Clock,
    trace: Arc<Trace>,
}

phalanx_base::opaque_debug!(History);

impl History {
    pub(crate) fn new(clock: Clock, trace: Arc<Trace>) -> Arc<Self> {
        let state = State { properties: Properties::default(), violations: Vec::new(), entries: 0 };
        Arc::new(Self { state: Mutex::new(state), clock, trace })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an entry at the current time and checks it against the properties. A violation is added to
    /// [`violations`](Self::violations) and fails the run, but recording continues.
    pub fn record(&self, entry: &Entry) {
        let at = self.clock.elapsed();
        self.trace.add(at, format_args!("{entry:?}"));
        let mut state = self.lock();
        state.entries += 1;
        let violated = state.properties.check(at, entry);
        state.add(at, violated);
    }

    /// Records and checks a job entry, like [`record`](Self::record).
    pub fn record_job(&self, entry: &JobEntry) {
        let at = self.clock.elapsed();
        self.trace.add(at, format_args!("{entry:?}"));
        let mut state = self.lock();
        state.entries += 1;
        let violated = state.properties.check_job(entry);
        state.add(at, violated);
    }

    /// Records and checks a topic entry, like [`record`](Self::record).
    pub fn record_topic(&self, entry: &TopicEntry) {
        let at = self.clock.elapsed();
        self.trace.add(at, format_args!("{entry:?}"));
        let mut state = self.lock();
        state.entries += 1;
        let violated = state.properties.check_topic(entry);
        state.add(at, violated);
    }

    /// Records a violation that was not detected from an entry, for example of a property that the scenario
    /// defines. The run fails, but the scenario continues.
    pub fn violated(&self, property: &'static str, what: String) {
        let at = self.clock.elapsed();
        self.trace.add(at, format_args!("violated {property}: {what}"));
        let mut state = self.lock();
        if state.violations.len() < VIOLATIONS_MAX {
            state.violations.push(Violation { property, at, what });
        }
    }

    /// Checks the properties that can only be decided at the end of the run.
    pub(crate) fn finish(&self) {
        let at = self.clock.elapsed();
        let mut state = self.lock();
        let violated = state.properties.finish(at);
        let violations = violated.into_iter().map(|(property, what)| Violation { property, at, what });
        let capacity = VIOLATIONS_MAX.saturating_sub(state.violations.len());
        state.violations.extend(violations.take(capacity));
    }

    /// Returns the violations so far, oldest first. At most 32 are kept.
    #[must_use]
    pub fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
    }

    /// Returns the counts of topic messages so far.
    #[must_use]
    pub fn topic_counts(&self) -> TopicCounts {
        self.lock().properties.topic_counts()
    }

    /// Returns the worker and instance of each running task of a job.
    pub(crate) fn running_tasks(&self) -> Vec<(NodeId, Instance)> {
        self.lock().properties.jobs().running()
    }

    /// Returns whether any fault has started so far.
    pub(crate) fn has_had_fault(&self) -> bool {
        self.lock().properties.jobs().has_had_fault()
    }

    /// Returns the jobs that the cluster must keep running.
    pub(crate) fn wanted_jobs(&self) -> Vec<WantedJob> {
        self.lock().properties.jobs().wanted()
    }

    /// Describes a mismatch between the wanted jobs and the running tasks, if there is one. `workers` maps
    /// each running worker to whether it accepts tasks.
    pub(crate) fn job_mismatch(&self, workers: &BTreeMap<NodeId, bool>) -> Option<String> {
        self.lock().properties.jobs().job_mismatch(workers)
    }

    /// Returns the counts of calls, tasks, events, grants and transfers so far.
    pub(crate) fn counts(&self) -> crate::properties::Counts {
        self.lock().properties.counts()
    }
}

/// An observer that records the decisions of workers in the history.
pub(crate) struct Recorder(pub(crate) Arc<History>);

impl Observer for Recorder {
    fn observe_task(&self, observation: TaskObservation<'_>) {
        let at = self.0.clock.elapsed();
        let mut state = self.0.lock();
        let violated = state.properties.check_task(at, observation);
        state.add(at, violated);
    }

    fn observe(&self, observation: Observation<'_>) {
        self.0.record(&match observation {
            Observation::Granted { worker, control, fence, given } => {
                Entry::Granted { worker: worker.clone(), control: control.clone(), fence, given }
            }
            Observation::Orphaned { worker } => Entry::Orphaned { worker: worker.clone() },
            // Record the worker generation that the call was addressed to. If another generation runs the
            // call, the checker reports that the addressed one has no current fencing token.
            Observation::Begun { worker, call, generation, fence } => {
                let worker = Boot { node: worker.node.clone(), generation };
                Entry::Begun { worker, call: call.clone(), fence }
            }
            Observation::Acknowledged { worker, task, through } => {
                Entry::Acknowledged { worker: worker.clone(), task: task.clone(), through }
            }
        });
    }
}
