#![doc = include_str!("../README.md")]

#[cfg(test)]
mod benchmarks;
mod exchange;
mod filter;
mod fingerprint;
mod gaps;
mod message;
mod now;
mod outbox;
mod peer;
mod retained;
mod route_sync;
mod routes;
#[cfg(test)]
mod samples;
mod share;
mod subscriptions;
mod topic;
mod wire;

pub use exchange::{Answer, Exchange, ExchangeStatus, PublishError, Question, Receipt, Subscribed};
pub use filter::Filter;
pub use gaps::{Missed, SubscribedAt};
pub use message::{Delivery, MESSAGE_BYTES_MAX, Message, Properties, Qos, SubscriberId, Subscription};
pub use now::Now;
pub use retained::{Correction, Displaced, RetainedError, RetainedPlace, WillTag};
pub use share::Shared;
pub use subscriptions::FilterIndex;
pub use topic::{LEVELS_MAX, TOPIC_BYTES_MAX, TopicError, TopicName};
