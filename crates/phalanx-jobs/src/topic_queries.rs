//! The requests that control nodes exchange about topics: subscriptions and published messages. Relaying
//! nodes treat them as opaque.
//!
//! These are separate built-in classes, so an older node, which has no subscribers, refuses the request as an
//! unknown class.

use bytes::Bytes;

use crate::class::{JobClass, Nothing};
use crate::handler::JobHandler;
use crate::registry::JobHandlers;
use crate::wire::ClassId;

/// The built-in job class for requests about topics. Only control nodes have it.
pub enum TopicQuestions {}

impl JobClass for TopicQuestions {
    const NAME: &'static str = "phalanx.topics";
    const VERSION: u32 = 1;
    /// An encoded request of the topic protocol.
    type Request = Bytes;
    /// An encoded reply of the topic protocol.
    type Reply = Bytes;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

/// The built-in job class for requests about shared subscriptions. Only control nodes of version 0.1.5 or
/// later have it.
pub enum ShareQuestions {}

impl JobClass for ShareQuestions {
    const NAME: &'static str = "phalanx.shares";
    const VERSION: u32 = 1;
    /// An encoded request of the topic protocol.
    type Request = Bytes;
    /// An encoded reply of the topic protocol.
    type Reply = Bytes;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

impl JobHandlers {
    /// Registers the handler for other control nodes' requests about shared subscriptions. Returns the
    /// class's ID.
    pub fn answer_shares(&mut self, handler: impl JobHandler<ShareQuestions>) -> ClassId {
        self.register_builtin::<ShareQuestions, _>(handler)
    }

    /// Registers the handler for other control nodes' requests about topics. Returns the class's ID.
    pub fn answer_topics(&mut self, handler: impl JobHandler<TopicQuestions>) -> ClassId {
        self.register_builtin::<TopicQuestions, _>(handler)
    }
}
