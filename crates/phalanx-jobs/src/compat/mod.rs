//! The frozen names, encodings and text markers that released applications, peers and stored data depend on.

mod classes;
mod environment;
mod exit_text;
pub(crate) mod pin_trailer;
pub(crate) mod placeholder;
pub(crate) mod refusals;
pub(crate) mod release;

pub use classes::{
    ClientQuestions, DataQuestions, MetricsQuestions, OperatorQuestions, PassportQuestions, ShareQuestions,
    TopicQuestions,
};
