//! The built-in job classes that every worker has in addition to the application's.

mod drain;

use tokio::sync::mpsc;

use self::drain::DrainHandler;
use super::task_queries::{HealthHandler, TaskQueryHandler};
use super::worker::Input;
use crate::operations::Operations;
use crate::registry::JobHandlers;
use crate::task_queries::{HealthQuestions, TaskQuestions};
use crate::wire::ClassId;

/// Registers the built-in classes that exist in wire version `wire` and returns their IDs.
pub(super) fn register(jobs: &mut JobHandlers, inbox: &mpsc::Sender<Input>, wire: u16) -> Vec<ClassId> {
    let operations = DrainHandler::new(inbox);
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
