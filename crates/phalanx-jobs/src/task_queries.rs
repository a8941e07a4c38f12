//! Queries about tasks that every worker supports in addition to [`Operations`](crate::Operations), whose
//! messages are frozen.
//!
//! This is a separate class, so an older worker refuses the query as an unknown class and the caller can
//! continue without the reply.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::attempt_lease::WorkerTime;
use crate::class::{JobClass, Nothing};
use crate::exit_status::TaskEnding;
use crate::extensions::{Extension, Extensions};
use crate::ledger::ResourceUsage;
use crate::named::{Progress, RecordedStart};
use crate::outcome::truncate_to;
use crate::program_exit::ProgramExit;
use crate::task_usage::TaskUsage;
use crate::wire::{Instance, TaskId};

/// The built-in job class for [`TaskQuestion`] queries.
#[derive(Debug)]
pub enum TaskQuestions {}

impl JobClass for TaskQuestions {
    const NAME: &'static str = "phalanx.task";
    const VERSION: u32 = 1;
    type Request = TaskQuestion;
    type Reply = TaskAnswer;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

/// The built-in job class for querying the health that a task's handler has reported. It is a separate class so
/// that a scheduler can see in a worker's class list whether the worker supports it. Workers of version 0.1.0
/// do not.
#[derive(Debug)]
pub enum HealthQuestions {}

impl JobClass for HealthQuestions {
    const NAME: &'static str = "phalanx.health";
    const VERSION: u32 = 1;
    /// The task to query.
    type Request = TaskId;
    /// Whether the task passed its latest health check. `None` before the first result, or if the task is not
    /// running on the worker.
    type Reply = Option<bool>;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

/// A query to a worker about its tasks.
///
/// The variant order defines the wire format, so add new variants at the end. A worker that does not know a
/// variant replies with [`Reason::Malformed`](crate::Reason::Malformed).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TaskQuestion {
    /// Gets the exit code or signal of a task's program.
    Exit(TaskId),
    /// Gets a task's [`TaskNote`]: the program that it runs and its exit status.
    Note(TaskId),
    /// Gets one page of task notes, ordered by task ID.
    Notes {
        /// Whether to list finished tasks rather than unfinished ones.
        ended: bool,
        /// The last task of the previous page, or `None` for the first page.
        after: Option<TaskId>,
    },
    /// Sets the time that a task gets between the request to stop and being killed, when the worker itself decides to stop it.
    #[doc(hidden)]
    SetStopGrace { task: TaskId, grace_ms: u64 },
    /// Stops the worker's tasks. Each gets its own stop grace, or the default if it has none.
    #[doc(hidden)]
    StopGracefully { default_grace_ms: u64 },
    /// Gets the extension list of a task's end.
    #[doc(hidden)]
    EndExtensions(TaskId),
    /// Grants each of `attempts` a lease that counts from `from`, if given, and reads the worker's clock.
    #[doc(hidden)]
    GrantLeases { from: Option<WorkerTime>, attempts: Vec<Instance> },
    /// Gets the worker's total and reserved resources.
    Resources,
    /// Gets the CPU and memory usage of these tasks.
    #[doc(hidden)]
    Usage(Vec<TaskId>),
    /// Sets the time between the withdrawal of a task's endpoint and its stop signal.
    #[doc(hidden)]
    SetShutdownDelay { task: TaskId, delay_ms: u64 },
    /// Sets the backoff of the attempt that follows `ended`. `None` frees the resources that are retained for it.
    #[doc(hidden)]
    SetSuccessor { ended: Instance, backoff_ms: Option<u64> },
    /// Gets the users who own these tasks.
    #[doc(hidden)]
    Users(Vec<TaskId>),
    /// Counts what a stopped worker has yet to finish.
    #[doc(hidden)]
    Unfinished,
    /// Gets the state of a task's event handler, once that has handled the task's events so far.
    #[doc(hidden)]
    State(TaskId),
    /// Gets the progress of named tasks, and grants the running ones a lease that counts from `from`, if given.
    #[doc(hidden)]
    CheckNamed { from: Option<WorkerTime>, starts: Vec<RecordedStart> },
    /// Gets the names of these tasks.
    #[doc(hidden)]
    Names(Vec<TaskId>),
}

/// The reply to a [`TaskQuestion`]. The variant order defines the wire format, so add new variants at the
/// end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TaskAnswer {
    /// The reply to [`TaskQuestion::Exit`]. `None` if the task has no program, its program is still running,
    /// or the task is unknown or already forgotten.
    Exit(Option<ProgramExit>),
    /// The reply to [`TaskQuestion::Note`]. `None` if the task is unknown or already forgotten.
    Note(Option<TaskNote>),
    /// The reply to [`TaskQuestion::Notes`].
    Notes {
        /// One page of task notes, ordered by task ID.
        notes: Vec<TaskNote>,
        /// Whether more pages of task notes follow.
        more: bool,
    },
    /// The reply to [`TaskQuestion::SetStopGrace`] and to the other queries that set a time.
    #[doc(hidden)]
    StopGraceSet,
    /// The reply to [`TaskQuestion::StopGracefully`], with the longest grace period that any task was given
    /// to stop.
    #[doc(hidden)]
    Stopping { longest_grace_ms: u64 },
    /// The reply to [`TaskQuestion::EndExtensions`]: the encoded list. `None` if the task has not ended, or is
    /// unknown or already forgotten.
    #[doc(hidden)]
    EndExtensions(Option<Bytes>),
    /// The reply to [`TaskQuestion::GrantLeases`].
    #[doc(hidden)]
    Time(WorkerTime),
    /// The reply to [`TaskQuestion::Resources`].
    Resources(ResourceUsage),
    /// The reply to [`TaskQuestion::Usage`], for those of the tasks that are running and have been measured.
    #[doc(hidden)]
    Usage(Vec<(TaskId, TaskUsage)>),
    /// The reply to [`TaskQuestion::Users`], for those of the tasks that have one.
    #[doc(hidden)]
    Users(Vec<(TaskId, String)>),
    /// The reply to [`TaskQuestion::Unfinished`].
    #[doc(hidden)]
    Unfinished(u64),
    /// The reply to [`TaskQuestion::State`].
    #[doc(hidden)]
    State(StoredState),
    /// The reply to [`TaskQuestion::CheckNamed`], in the order of its starts.
    #[doc(hidden)]
    Named { time: WorkerTime, progress: Vec<Progress> },
    /// The reply to [`TaskQuestion::Names`], for those of the tasks that have one.
    #[doc(hidden)]
    Names(Vec<(TaskId, String)>),
}

/// A worker's reply to a read of an event handler's state. The variant order defines the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredState {
    /// The encoded state.
    Stored(Bytes),
    /// The owner has no handler for the class, or could not store the state.
    Missing,
    /// The task has ended, or is unknown.
    Ended,
}

/// The user who owns a task. A job's supervisor adds this extension to each start. So does a gateway, which
/// replaces any that its client has sent.
#[derive(Serialize, Deserialize)]
pub struct TaskUser(pub String);

phalanx_base::opaque_debug!(TaskUser);

impl Extension for TaskUser {
    const TAG: u16 = 7;
    const IS_CRITICAL: bool = false;
}

impl TaskUser {
    pub(crate) fn in_list(extensions: &Extensions) -> Option<String> {
        extensions.get().ok()?.map(|Self(user)| user)
    }
}

/// The maximum size in bytes of the command line that a worker records for a task. This fits a typical
/// command line, but not an inline script.
pub const PROGRAM_BYTES_MAX: usize = 4 << 10;

/// The size in bytes at which a page of `TaskNote` summaries is full. The last summary may take the page over
/// this size.
pub(crate) const NOTES_PAGE_BYTES_MAX: usize = 256 << 10;

/// A summary of a task: the program that it runs and its exit status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskNote {
    /// The task's ID.
    pub task: TaskId,
    /// The task's program and arguments, if its handler reported them. A command line longer than
    /// [`PROGRAM_BYTES_MAX`] is truncated and ends with `…`.
    pub program: Vec<String>,
    /// The task's exit status, if it has ended.
    pub ending: Option<TaskEnding>,
}

/// Truncates a program and its arguments to [`PROGRAM_BYTES_MAX`].
pub(crate) fn truncate_command_line(args: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut kept = Vec::new();
    let mut left = PROGRAM_BYTES_MAX;
    for arg in args {
        // Count a separator, so that empty arguments also count toward the limit.
        let bytes = arg.len() + 1;
        if bytes > left {
            kept.push(format!("{}…", truncate_to(&arg, left.saturating_sub("…".len()))));
            break;
        }
        left -= bytes;
        kept.push(arg);
    }
    kept
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Generation, NodeId};

    use super::*;
    use crate::attempt_lease::{FencingToken, WorkerTime};
    use crate::ledger::{Needs, TasksMax};
    use crate::lifecycle::EndSummary;
    use crate::secrets::SecretValues;
    use crate::wire::CallId;
    use crate::wire::Changes;

    /// The wire encodings of task queries and their replies must never change. New enum variants must be
    /// added after the existing ones.
    #[test]
    fn the_wire_format_is_pinned() {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(7) };
        let query = TaskQuestion::Exit(TaskId(CallId { caller: caller.clone(), sequence: 300 }));
        assert_eq!(postcard::to_vec(&query).unwrap(), [0, 1, b'c', 7, 0xac, 0x02]);
        for (exit, bytes) in [
            (None, &[0, 0][..]),
            (Some(ProgramExit::Code(4)), &[0, 1, 0, 8]),
            (Some(ProgramExit::Signal(9)), &[0, 1, 1, 18]),
        ] {
            assert_eq!(postcard::to_vec(&TaskAnswer::Exit(exit)).unwrap(), bytes);
            assert_eq!(postcard::from_bytes(bytes), Ok(TaskAnswer::Exit(exit)));
        }
        let task = TaskId(CallId { caller, sequence: 300 });
        let query = TaskQuestion::Note(task.clone());
        assert_eq!(postcard::to_vec(&query).unwrap(), [1, 1, b'c', 7, 0xac, 0x02]);
        let query = TaskQuestion::SetStopGrace { task: task.clone(), grace_ms: 9 };
        assert_eq!(postcard::to_vec(&query).unwrap(), [3, 1, b'c', 7, 0xac, 0x02, 9]);
        assert_eq!(postcard::to_vec(&TaskAnswer::StopGraceSet).unwrap(), [3]);
        assert_eq!(postcard::to_vec(&TaskQuestion::StopGracefully { default_grace_ms: 9 }).unwrap(), [4, 9]);
        assert_eq!(postcard::to_vec(&TaskAnswer::Stopping { longest_grace_ms: 9 }).unwrap(), [4, 9]);
        let query = TaskQuestion::EndExtensions(task.clone());
        assert_eq!(postcard::to_vec(&query).unwrap(), [5, 1, b'c', 7, 0xac, 0x02]);
        let answer = TaskAnswer::EndExtensions(Some(Bytes::from_static(&[2, 0, 2, 0, 8])));
        assert_eq!(postcard::to_vec(&answer).unwrap(), [5, 1, 5, 2, 0, 2, 0, 8]);
        let time = WorkerTime { generation: Generation::from_u64(7), milliseconds: 9 };
        let attempts = vec![Instance::new("j", "i", 2).unwrap()];
        let query = TaskQuestion::GrantLeases { from: Some(time), attempts };
        assert_eq!(postcard::to_vec(&query).unwrap(), [6, 1, 7, 9, 1, 1, b'j', 1, b'i', 2]);
        assert_eq!(postcard::to_vec(&TaskAnswer::Time(time)).unwrap(), [6, 7, 9]);
        let query = TaskQuestion::Usage(vec![task.clone()]);
        assert_eq!(postcard::to_vec(&query).unwrap(), [8, 1, 1, b'c', 7, 0xac, 0x02]);
        let usage = TaskUsage { cpu_ms: 3, millicores: Some(4), memory_bytes: 5 };
        let answer = TaskAnswer::Usage(vec![(task.clone(), usage)]);
        assert_eq!(postcard::to_vec(&answer).unwrap(), [8, 1, 1, b'c', 7, 0xac, 0x02, 3, 1, 4, 5]);
        let query = TaskQuestion::Notes { ended: true, after: None };
        assert_eq!(postcard::to_vec(&query).unwrap(), [2, 1, 0]);
        let status = TaskEnding::new(&EndSummary::Done, Some(ProgramExit::Signal(9)), None);
        let note = TaskNote { task, program: vec!["a".to_owned()], ending: Some(status) };
        let bytes =
            [&[1, b'c', 7, 0xac, 0x02, 1, 1, b'a', 1, 4, 17][..], b"killed by SIGKILL", &[1, 1, 18]].concat();
        let one = TaskAnswer::Note(Some(note.clone()));
        assert_eq!(postcard::to_vec(&one).unwrap(), [&[1, 1][..], &bytes].concat());
        let page = TaskAnswer::Notes { notes: vec![note], more: false };
        assert_eq!(postcard::to_vec(&page).unwrap(), [&[2, 1][..], &bytes, &[0]].concat());
    }

    #[test]
    fn the_queries_about_names_and_states_are_pinned() {
        fn bytes(value: &impl Serialize) -> Vec<u8> {
            postcard::to_vec(value).unwrap()
        }
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(7) };
        let task = TaskId(CallId { caller, sequence: 3 });
        let time = WorkerTime { generation: Generation::from_u64(8), milliseconds: 9 };

        assert_eq!(bytes(&TaskQuestion::State(task.clone())), [13, 1, b'c', 7, 3]);
        let states = [StoredState::Stored("s".into()), StoredState::Missing, StoredState::Ended];
        assert_eq!(bytes(&states.map(TaskAnswer::State)), [11, 0, 1, b's', 11, 1, 11, 2]);

        let starts = vec![RecordedStart { task: task.clone(), leased_from: time }];
        let query = TaskQuestion::CheckNamed { from: Some(time), starts };
        assert_eq!(bytes(&query), [14, 1, 8, 9, 1, 1, b'c', 7, 3, 8, 9]);
        let progress =
            vec![Progress::Expected, Progress::Running, Progress::Stopping, Progress::Ended, Progress::Gone];
        assert_eq!(bytes(&TaskAnswer::Named { time, progress }), [12, 8, 9, 5, 0, 1, 2, 3, 4]);

        assert_eq!(bytes(&TaskQuestion::Names(vec![task.clone()])), [15, 1, 1, b'c', 7, 3]);
        assert_eq!(bytes(&TaskAnswer::Names(vec![(task, "n".to_owned())])), [13, 1, 1, b'c', 7, 3, 1, b'n']);
        let list = Extensions::default().with(&crate::named::TaskName("n".to_owned())).unwrap();
        assert_eq!(list.as_bytes(), [8, 1, 2, 1, b'n']);
    }

    #[test]
    fn long_command_line_is_truncated() {
        let args = |lengths: &[usize]| lengths.iter().map(|length| "ä".repeat(*length)).collect::<Vec<_>>();
        assert_eq!(truncate_command_line(args(&[1, 0, 9])), args(&[1, 0, 9]));
        for long in [args(&[PROGRAM_BYTES_MAX]), args(&[2_000, 47, 1, 9, 9]), vec![String::new(); 9_999]] {
            let kept = truncate_command_line(long);
            assert!(kept.last().unwrap().ends_with('…'), "{kept:?}");
            assert!(kept.iter().map(String::len).sum::<usize>() + kept.len() <= PROGRAM_BYTES_MAX + 4);
        }
    }

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("wire-8":
            TaskQuestion, TaskAnswer, Changes, FencingToken, WorkerTime, Needs, TasksMax, SecretValues
        );
        test_kit::check_extension_vectors!("start-extensions": TaskUser);
    }
}
