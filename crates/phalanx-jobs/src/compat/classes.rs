//! The released declarations of built-in classes that belong to higher layers. Nothing in this crate uses
//! them. A new service declares its class in its own crate and calls [`JobHandlers::register_builtin`].

use bytes::Bytes;

use crate::class::{JobClass, Nothing};
use crate::handler::JobHandler;
use crate::registry::JobHandlers;
use crate::wire::ClassId;

macro_rules! opaque_classes {
    ($($(#[$doc:meta])* $class:ident = $name:literal, $register:ident;)*) => {$(
        $(#[$doc])*
        ///
        /// Requests and replies are opaque to this crate.
        #[derive(Debug)]
        pub enum $class {}

        impl JobClass for $class {
            const NAME: &'static str = $name;
            const VERSION: u32 = 1;
            type Request = Bytes;
            type Reply = Bytes;
            type Task = Nothing;
            type Output = Nothing;
            type Command = Nothing;
            type CommandReply = Nothing;
            type Event = Nothing;
            type Error = Nothing;
        }

        impl JobHandlers {
            #[doc = concat!("Registers the handler of [`", stringify!($class), "`] and returns the class's ID.")]
            pub fn $register(&mut self, handler: impl JobHandler<$class>) -> ClassId {
                self.register_builtin::<$class, _>(handler)
            }
        }
    )*};
}

opaque_classes! {
    /// The built-in job class for queries between control nodes about MQTT clients and their sessions.
    ClientQuestions = "phalanx.clients", answer_clients;
    /// The built-in job class for queries to a control node about data sets and their replicas.
    DataQuestions = "phalanx.data", answer_data;
    /// The built-in job class for fetching a node's metrics.
    MetricsQuestions = "phalanx.metrics", answer_metrics;
    /// The built-in job class for operator requests that another node relays.
    OperatorQuestions = "phalanx.operator", answer_operators;
    /// The built-in job class for delivering a certificate to a worker that joined with an invitation.
    PassportQuestions = "phalanx.passport", answer_passports;
    /// The built-in job class for requests between control nodes about shared subscriptions.
    ShareQuestions = "phalanx.shares", answer_shares;
    /// The built-in job class for requests between control nodes about topics.
    TopicQuestions = "phalanx.topics", answer_topics;
}
