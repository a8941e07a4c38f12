//! Queries between control nodes about MQTT clients: where a client was last connected, and its stored
//! session. Payloads are opaque to this layer.
//!
//! The queries are a built-in class so that an older node rejects them as an unknown class. The MQTT sessions
//! of that node's clients then stay on that node.

use bytes::Bytes;

use crate::class::{JobClass, Nothing};
use crate::handler::JobHandler;
use crate::registry::JobHandlers;
use crate::wire::ClassId;

/// The built-in job class for queries about MQTT clients. Only control nodes register it.
pub enum ClientQuestions {}

impl JobClass for ClientQuestions {
    const NAME: &'static str = "phalanx.clients";
    const VERSION: u32 = 1;
    /// An encoded request of the MQTT session protocol.
    type Request = Bytes;
    /// The encoded response to the request.
    type Reply = Bytes;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

impl JobHandlers {
    /// Registers the handler for other control nodes' queries about MQTT clients. Returns the class ID.
    pub fn answer_clients(&mut self, handler: impl JobHandler<ClientQuestions>) -> ClassId {
        self.register_builtin::<ClientQuestions, _>(handler)
    }
}
