//! Queries from nodes and operators to a control node about data sets and the locations of their replicas.
//! Payloads are opaque to this layer.

use bytes::Bytes;

use crate::class::{JobClass, Nothing};
use crate::handler::JobHandler;
use crate::registry::JobHandlers;
use crate::wire::ClassId;

/// The built-in job class for queries about data sets. Only control nodes of version 0.1.6 or later register
/// it.
pub enum DataQuestions {}

impl JobClass for DataQuestions {
    const NAME: &'static str = "phalanx.data";
    const VERSION: u32 = 1;
    /// An encoded query about data sets.
    type Request = Bytes;
    /// The encoded response to the query.
    type Reply = Bytes;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

impl JobHandlers {
    /// Registers the handler for queries about data sets. Returns the class ID.
    pub fn answer_data(&mut self, handler: impl JobHandler<DataQuestions>) -> ClassId {
        self.register_builtin::<DataQuestions, _>(handler)
    }
}
