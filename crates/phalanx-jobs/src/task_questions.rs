//! What every worker can be asked about its tasks beyond [`Operations`](crate::Operations), whose messages are frozen.
//!
//! A class of its own, so that a worker of an earlier version refuses the question by name, and its caller does without.

use serde::{Deserialize, Serialize};

use crate::class::{JobClass, Nothing};
use crate::ending::TaskEnding;
use crate::outcome::shortened_to;
use crate::program_exit::ProgramExit;
use crate::wire::TaskId;

/// The built-in job class of these questions.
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

/// Something to ask a worker about a task. The order of the variants is the wire form: add at the end. A worker that does not
/// know one says [`Reason::Malformed`](crate::Reason::Malformed).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TaskQuestion {
    /// How its program has ended.
    Exit(TaskId),
    /// What it runs, and how it has ended.
    Note(TaskId),
    /// The same of many tasks, in the order of their ids.
    Notes {
        /// Of those that have ended; else of those that have not.
        ended: bool,
        /// The last task of the page before.
        after: Option<TaskId>,
    },
    /// Sets the time that a task gets between the request to stop and being killed, when the worker itself decides to stop it.
    #[doc(hidden)]
    SetStopGrace { task: TaskId, grace_ms: u64 },
    /// Stops the worker's tasks. Each gets its own stop grace, or the default if it has none.
    #[doc(hidden)]
    StopGracefully { default_grace_ms: u64 },
}

/// The answer to a [`TaskQuestion`]. The order of the variants is the wire form: add at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TaskAnswer {
    /// To [`TaskQuestion::Exit`]; `None` where the task has no program, its program runs, or there is no such task (any more).
    Exit(Option<ProgramExit>),
    /// To [`TaskQuestion::Note`]; `None` where there is no such task (any more).
    Note(Option<TaskNote>),
    /// To [`TaskQuestion::Notes`].
    Notes {
        /// The notes.
        notes: Vec<TaskNote>,
        /// Whether more follow after the last one.
        more: bool,
    },
    /// To [`TaskQuestion::SetStopGrace`].
    #[doc(hidden)]
    StopGraceSet,
    /// To [`TaskQuestion::StopGracefully`], with the longest grace that a task was given.
    #[doc(hidden)]
    Stopping { longest_grace_ms: u64 },
}

/// The longest program with its arguments that a worker notes of a task, in bytes: a command line, and no script.
pub const PROGRAM_BYTES_MAX: usize = 4 << 10;

/// How many bytes of notes one answer has, but for the note that goes over it.
pub(crate) const NOTES_PAGE_BYTES_MAX: usize = 256 << 10;

/// What a worker has noted of a task for its operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskNote {
    /// Which task.
    pub task: TaskId,
    /// The program that it runs and its arguments, where its handler has said so. One that is longer than [`PROGRAM_BYTES_MAX`] ends
    /// with `…`.
    pub program: Vec<String>,
    /// How it has ended, if it has.
    pub ending: Option<TaskEnding>,
}

/// A program with its arguments, as far as a worker keeps it.
pub(crate) fn program_of(words: impl IntoIterator<Item = String>) -> Vec<String> {
    let (mut kept, mut left) = (Vec::new(), PROGRAM_BYTES_MAX);
    for word in words {
        // An empty word takes room too.
        let bytes = word.len() + 1;
        if bytes > left {
            kept.push(format!("{}…", shortened_to(&word, left.saturating_sub("…".len()))));
            break;
        }
        left -= bytes;
        kept.push(word);
    }
    kept
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Generation, NodeId};

    use super::*;
    use crate::lifecycle::EndSummary;
    use crate::wire::CallId;

    /// What is added comes behind these, and these never change.
    #[test]
    fn the_wire_format_is_pinned() {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(7) };
        let question = TaskQuestion::Exit(TaskId(CallId { caller: caller.clone(), sequence: 300 }));
        assert_eq!(postcard::to_stdvec(&question).unwrap(), [0, 1, b'c', 7, 0xac, 0x02]);
        for (exit, bytes) in [
            (None, &[0, 0][..]),
            (Some(ProgramExit::Code(4)), &[0, 1, 0, 8]),
            (Some(ProgramExit::Signal(9)), &[0, 1, 1, 18]),
        ] {
            assert_eq!(postcard::to_stdvec(&TaskAnswer::Exit(exit)).unwrap(), bytes);
            assert_eq!(postcard::from_bytes(bytes), Ok(TaskAnswer::Exit(exit)));
        }
        let task = TaskId(CallId { caller, sequence: 300 });
        let question = TaskQuestion::Note(task.clone());
        assert_eq!(postcard::to_stdvec(&question).unwrap(), [1, 1, b'c', 7, 0xac, 0x02]);
        let question = TaskQuestion::SetStopGrace { task: task.clone(), grace_ms: 9 };
        assert_eq!(postcard::to_stdvec(&question).unwrap(), [3, 1, b'c', 7, 0xac, 0x02, 9]);
        assert_eq!(postcard::to_stdvec(&TaskAnswer::StopGraceSet).unwrap(), [3]);
        assert_eq!(
            postcard::to_stdvec(&TaskQuestion::StopGracefully { default_grace_ms: 9 }).unwrap(),
            [4, 9]
        );
        assert_eq!(postcard::to_stdvec(&TaskAnswer::Stopping { longest_grace_ms: 9 }).unwrap(), [4, 9]);
        let question = TaskQuestion::Notes { ended: true, after: None };
        assert_eq!(postcard::to_stdvec(&question).unwrap(), [2, 1, 0]);
        let ending = TaskEnding::new(&EndSummary::Done, Some(ProgramExit::Signal(9)), None);
        let note = TaskNote { task, program: vec!["a".to_owned()], ending: Some(ending) };
        let bytes =
            [&[1, b'c', 7, 0xac, 0x02, 1, 1, b'a', 1, 4, 17][..], b"killed by SIGKILL", &[1, 1, 18]].concat();
        let one = TaskAnswer::Note(Some(note.clone()));
        assert_eq!(postcard::to_stdvec(&one).unwrap(), [&[1, 1][..], &bytes].concat());
        let page = TaskAnswer::Notes { notes: vec![note], more: false };
        assert_eq!(postcard::to_stdvec(&page).unwrap(), [&[2, 1][..], &bytes, &[0]].concat());
    }

    #[test]
    fn of_a_long_program_the_begin_is_kept() {
        let words = |lengths: &[usize]| lengths.iter().map(|length| "ä".repeat(*length)).collect::<Vec<_>>();
        assert_eq!(program_of(words(&[1, 0, 9])), words(&[1, 0, 9]));
        for long in [words(&[PROGRAM_BYTES_MAX]), words(&[2_000, 47, 1, 9, 9]), vec![String::new(); 9_999]] {
            let kept = program_of(long);
            assert!(kept.last().unwrap().ends_with('…'), "{kept:?}");
            assert!(kept.iter().map(String::len).sum::<usize>() + kept.len() <= PROGRAM_BYTES_MAX + 4);
        }
    }
}
