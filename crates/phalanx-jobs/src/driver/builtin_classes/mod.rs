//! The built-in job classes that every worker has in addition to the application's.

mod drain;

use tokio::sync::mpsc;

use self::drain::DrainHandler;
use super::task_questions::{HealthHandler, QuestionsHandler};
use super::worker::Input;
use crate::class::JobClass;
use crate::client_questions::ClientQuestions;
use crate::data_questions::DataQuestions;
use crate::health_questions::HealthQuestions;
use crate::metrics_questions::MetricsQuestions;
use crate::operations::Operations;
use crate::operator_questions::OperatorQuestions;
use crate::passport_questions::PassportQuestions;
use crate::registry::JobHandlers;
use crate::task_questions::TaskQuestions;
use crate::topic_questions::{ShareQuestions, TopicQuestions};
use crate::wire::ClassId;

/// Registers the built-in classes that exist in wire version `wire` and returns their IDs.
pub(super) fn register(jobs: &mut JobHandlers, inbox: &mpsc::Sender<Input>, wire: u16) -> Vec<ClassId> {
    let operations = DrainHandler::new(inbox, jobs.drain_store.take());
    let mut names = vec![jobs.register_builtin::<Operations, _>(operations)];
    if wire >= 2 {
        let questions = QuestionsHandler { inbox: inbox.downgrade() };
        names.push(jobs.register_builtin::<TaskQuestions, _>(questions));
    }
    if wire >= 5 {
        let questions = HealthHandler { inbox: inbox.downgrade() };
        names.push(jobs.register_builtin::<HealthQuestions, _>(questions));
    }
    names
}

/// Returns whether `class` is built in. Built-in handlers run no application code and must not wait behind
/// it.
pub(super) fn is_builtin(class: &str) -> bool {
    let of_nodes = [Operations::NAME, OperatorQuestions::NAME, TaskQuestions::NAME, MetricsQuestions::NAME];
    let of_topics = [TopicQuestions::NAME, ShareQuestions::NAME, ClientQuestions::NAME];
    let others = [DataQuestions::NAME, HealthQuestions::NAME, PassportQuestions::NAME];
    of_nodes.contains(&class) || of_topics.contains(&class) || others.contains(&class)
}
