//! Operator requests that reach a node through another node's gateway. They use the operator protocol, which
//! relaying nodes treat as opaque.
//!
//! This is a separate built-in class, so an older node refuses the request as an unknown class and the
//! operator can continue without the reply.

use bytes::Bytes;

use crate::class::{JobClass, Nothing};
use crate::handler::JobHandler;
use crate::registry::JobHandlers;
use crate::wire::ClassId;

/// The built-in job class for relayed operator requests. Only nodes that serve operators have it.
pub enum OperatorQuestions {}

impl JobClass for OperatorQuestions {
    const NAME: &'static str = "phalanx.operator";
    const VERSION: u32 = 1;
    /// An encoded request of the operator protocol.
    type Request = Bytes;
    /// An encoded reply of the operator protocol.
    type Reply = Bytes;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

impl JobHandlers {
    /// Registers the handler for requests from operators who are connected to another node. Returns the
    /// class's ID.
    pub fn answer_operators(&mut self, handler: impl JobHandler<OperatorQuestions>) -> ClassId {
        self.register_builtin::<OperatorQuestions, _>(handler)
    }
}
