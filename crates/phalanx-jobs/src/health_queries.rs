//! The query with which a control node gets the result of a task's health checks from its worker.
//!
//! This is a separate job class so that it appears in each worker's class list. A scheduler can then see
//! whether the worker supports health checks.

use crate::class::{JobClass, Nothing};
use crate::wire::TaskId;

/// The built-in job class for querying a task's health. Workers of version 0.1.6 and earlier do not have it.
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

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Generation, NodeId};

    use super::*;
    use crate::wire::CallId;

    /// Nodes of adjacent versions exchange these bytes, so the encoding must not change.
    #[test]
    fn the_wire_format_is_pinned() {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(7) };
        let query: <HealthQuestions as JobClass>::Request = TaskId(CallId { caller, sequence: 300 });
        assert_eq!(postcard::to_stdvec(&query).unwrap(), [1, b'c', 7, 0xac, 0x02]);
        for (answer, bytes) in [(None, &[0][..]), (Some(false), &[1, 0]), (Some(true), &[1, 1])] {
            assert_eq!(postcard::from_bytes::<<HealthQuestions as JobClass>::Reply>(bytes), Ok(answer));
        }
    }
}
