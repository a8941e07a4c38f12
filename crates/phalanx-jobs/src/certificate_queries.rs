//! The requests with which a control node delivers a certificate to a worker. The messages are opaque to this
//! crate and the other lower layers.
//!
//! This is a separate built-in class, so a worker without its own certificate refuses the request as an
//! unknown class.

use bytes::Bytes;

use crate::class::{JobClass, Nothing};
use crate::handler::JobHandler;
use crate::registry::JobHandlers;
use crate::wire::ClassId;

/// The built-in job class for delivering certificates to workers. Only workers of version 0.1.8 or later that
/// joined with an invitation have it.
pub enum PassportQuestions {}

impl JobClass for PassportQuestions {
    const NAME: &'static str = "phalanx.passport";
    const VERSION: u32 = 1;
    /// A certificate request, in an encoding that is opaque to this crate.
    type Request = Bytes;
    /// The worker's reply, in an encoding that is opaque to this crate.
    type Reply = Bytes;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

impl JobHandlers {
    /// Registers the handler through which this node receives its certificate. Returns the ID of the
    /// handler's job class.
    pub fn answer_passports(&mut self, handler: impl JobHandler<PassportQuestions>) -> ClassId {
        self.register_builtin::<PassportQuestions, _>(handler)
    }
}
