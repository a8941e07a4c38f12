//! Names and encodings that remain only for applications, peers and stored data of 0.1.12 and earlier.

mod classes;
mod exit_text;
pub(crate) mod pin_trailer;

pub use classes::{
    ClientQuestions, DataQuestions, MetricsQuestions, OperatorQuestions, PassportQuestions, ShareQuestions,
    TopicQuestions,
};
