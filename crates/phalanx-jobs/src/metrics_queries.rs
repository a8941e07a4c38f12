//! The query with which one node fetches another's metrics. Relaying nodes treat the messages as opaque.
//!
//! This is a separate built-in class, so an older node, which has no metrics to report, refuses the query as
//! an unknown class.

use bytes::Bytes;

use crate::class::{JobClass, Nothing};
use crate::handler::JobHandler;
use crate::registry::JobHandlers;
use crate::wire::ClassId;

/// The built-in job class for fetching a node's metrics. Nodes of version 0.1.5 and earlier do not have it.
pub enum MetricsQuestions {}

impl JobClass for MetricsQuestions {
    const NAME: &'static str = "phalanx.metrics";
    const VERSION: u32 = 1;
    /// Currently empty. Reserved for later versions.
    type Request = Bytes;
    /// The node's metrics, in an encoding that is opaque to this crate.
    type Reply = Bytes;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

impl JobHandlers {
    /// Registers the handler that reports this node's metrics to other nodes. Returns the class's ID.
    pub fn answer_metrics(&mut self, handler: impl JobHandler<MetricsQuestions>) -> ClassId {
        self.register_builtin::<MetricsQuestions, _>(handler)
    }
}
