//! The built-in job classes that every worker has in addition to the application's.

mod drain;

use tokio::sync::mpsc;

use self::drain::DrainHandler;
use super::task_queries::{HealthHandler, TaskQueryHandler};
use super::worker::Input;
use crate::certificate_queries::PassportQuestions;
use crate::class::JobClass;
use crate::client_queries::ClientQuestions;
use crate::data_queries::DataQuestions;
use crate::health_queries::HealthQuestions;
use crate::metrics_queries::MetricsQuestions;
use crate::operations::Operations;
use crate::operator_queries::OperatorQuestions;
use crate::registry::JobHandlers;
use crate::task_queries::TaskQuestions;
use crate::topic_queries::{ShareQuestions, TopicQuestions};
use crate::wire::ClassId;

/// Registers the built-in classes that exist in wire version `wire` and returns their IDs.
pub(super) fn register(jobs: &mut JobHandlers, inbox: &mpsc::Sender<Input>, wire: u16) -> Vec<ClassId> {
    let operations = DrainHandler::new(inbox, jobs.drain_store.take());
    let mut names = vec![jobs.register_builtin::<Operations, _>(operations)];
    if wire >= 2 {
        let handler = TaskQueryHandler { inbox: inbox.downgrade() };
        names.push(jobs.register_builtin::<TaskQuestions, _>(handler));
    }
    if wire >= 5 {
        let handler = HealthHandler { inbox: inbox.downgrade() };
        names.push(jobs.register_builtin::<HealthQuestions, _>(handler));
    }
    names
}

/// Returns whether `class` is built in. Built-in handlers run no application code and must not wait behind
/// it.
pub(super) fn is_builtin(class: &str) -> bool {
    let node_classes =
        [Operations::NAME, OperatorQuestions::NAME, TaskQuestions::NAME, MetricsQuestions::NAME];
    let topic_classes = [TopicQuestions::NAME, ShareQuestions::NAME, ClientQuestions::NAME];
    let others = [DataQuestions::NAME, HealthQuestions::NAME, PassportQuestions::NAME];
    node_classes.contains(&class) || topic_classes.contains(&class) || others.contains(&class)
}
