//! The handler that lists missing workers, which disconnected without leaving gracefully.

use phalanx::{Control, NodeId};

use crate::message::ReplyV2;
use crate::page::{Page, next_page};

/// Returns one page of the missing workers. `only` selects a single worker, and `after` is the pagination
/// cursor.
pub(super) fn list(control: &Control, only: Option<&NodeId>, after: Option<&NodeId>) -> ReplyV2 {
    let missing = match only {
        Some(worker) => control.missing_worker(worker).into_iter().collect(),
        None => control.missing(),
    };
    let rest = missing.iter().filter(|worker| after.is_none_or(|after| worker.node > *after));
    let Page { items: workers, more } = next_page(&mut rest.map(|worker| worker.as_ref().into()).peekable());
    ReplyV2::Missing { workers, more }
}
