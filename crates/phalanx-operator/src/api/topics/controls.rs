//! Queries all control nodes of a cluster concurrently.

use futures_util::future::join_all;
use phalanx::NodeId;
use phalanx_base::sorted::SharedSort;

use crate::api::Context;
use crate::forms::{ApiError, Code};
use crate::{Calls, Failure, FailureKind, Liveness, Part, Status};

/// Returns the control nodes that are alive or suspect. A worker's status has none.
#[must_use]
pub fn live_controls(status: Status) -> Vec<NodeId> {
    let Part::Control(mut control) = status.part else { return Vec::new() };
    control.members.retain(|member| matches!(member.liveness, Liveness::Alive | Liveness::Suspect));
    control.members.into_iter().map(|member| member.node.node).collect()
}

/// Returns the control nodes that are down, but have neither left nor been removed.
#[must_use]
pub fn down_controls(status: &Status) -> Vec<NodeId> {
    let Part::Control(control) = &status.part else { return Vec::new() };
    let down = control.members.iter().filter(|member| member.liveness == Liveness::Down);
    down.map(|member| member.node.node.clone()).collect()
}

/// Warns that a list of retained messages may be out of date, if a control node is down.
pub(super) async fn warn_of_unreachable(cx: &Context) -> Result<(), ApiError> {
    let names = Vec::from_iter(down_controls(&cx.status().await?).iter().map(NodeId::as_str)).join(", ");
    if !names.is_empty() {
        cx.warn(format!(
            "these control nodes are unreachable, and may have newer retained messages: {names}"
        ));
    }
    Ok(())
}

/// The responses of all live control nodes to one query.
#[derive(Debug)]
pub(crate) struct Responses<T> {
    pub(crate) received: Vec<(NodeId, T)>,
    pub(crate) failed: Vec<(NodeId, Failure)>,
}

impl<T> Responses<T> {
    /// Sends a query to every live control node. Fails if the operator lacks the permission for it.
    pub(crate) async fn query<F>(cx: &Context, query: impl Fn(Calls, NodeId) -> F) -> Result<Self, ApiError>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let calls = cx.calls().await?;
        let nodes = live_controls(cx.status().await?);
        let queries: Vec<F> = nodes.iter().map(|node| query(calls.clone(), node.clone())).collect();
        let results = join_all(queries).await;
        let mut responses = Self { received: Vec::new(), failed: Vec::new() };
        for (node, result) in nodes.into_iter().zip(results) {
            match result {
                Ok(response) => responses.received.push((node, response)),
                Err(it) if ApiError::from(it.clone()).code == Code::Denied => return Err(it.into()),
                Err(failure) => responses.failed.push((node, failure)),
            }
        }
        Ok(responses)
    }

    /// Warns of each node that failed, and ignores those that do not serve operators. Fails if only such
    /// nodes responded.
    pub(crate) fn skip_unsupported(self, warn: impl Fn(String)) -> Result<Self, ApiError> {
        let (older, failed): (Vec<_>, Vec<_>) =
            self.failed.into_iter().partition(|(_, failure)| failure.kind == FailureKind::NotUnderstood);
        failed.iter().for_each(|(node, failure)| warn(format!("{node} did not respond: {failure}")));
        let older: Vec<String> =
            older.iter().map(|(node, _)| format!("{node} does not serve operators")).collect();
        if self.received.is_empty() && !older.is_empty() {
            return Err(ApiError::failed(older.join("\n")));
        }
        older.into_iter().for_each(warn);
        Ok(Self { received: self.received, failed })
    }

    /// Returns the nodes that did not respond, and those that were not queried because they are down.
    pub(crate) async fn unreachable(&self, cx: &Context) -> Result<Vec<String>, ApiError> {
        let down = down_controls(&cx.status().await?);
        let down = down.iter().filter(|down| self.received.iter().all(|(node, _)| node != *down));
        let mut nodes: Vec<String> = down.map(NodeId::to_string).chain(self.silent()).collect();
        nodes.shared_sort();
        nodes.dedup();
        Ok(nodes)
    }

    pub(crate) fn silent(&self) -> Vec<String> {
        self.failed.iter().map(|(node, _)| node.to_string()).collect()
    }
}

/// Checks that every control node has responded.
///
/// # Errors
/// Returns an error that names the `silent` nodes, if there are any.
pub fn check_complete(silent: &[String]) -> Result<(), ApiError> {
    if silent.is_empty() {
        return Ok(());
    }
    let names = silent.join(", ");
    Err(ApiError::failed(format!(
        "the output is incomplete because these control nodes did not respond: {names}"
    )))
}

/// Sorts rows by `key`, and keeps the first `limit` and those that tie with the last, so that a key can serve
/// as the pagination cursor. Returns whether any row was dropped.
pub(crate) fn sort_and_limit<T, K: Ord + ?Sized>(
    rows: &mut Vec<T>,
    limit: Option<usize>,
    key: fn(&T) -> &K,
) -> bool {
    rows.shared_sort_by(|one, other| key(one).cmp(key(other)));
    let Some(last) = limit.and_then(|limit| rows.get(limit.saturating_sub(1))) else { return false };
    let (kept, all) = (rows.partition_point(|row| key(row) <= key(last)), rows.len());
    rows.truncate(kept);
    kept < all
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::*;

    #[test]
    fn unreachable_nodes_are_an_error_but_older_nodes_are_not() {
        let check = |received: &[u8], failed: &[FailureKind]| {
            let node = |number: usize| NodeId::new(&format!("control-{number}")).unwrap();
            let failed =
                failed.iter().zip(1..).map(|(kind, number)| (node(number), Failure::new(*kind, "no")));
            let received = received.iter().map(|response| (node(0), *response)).collect();
            check_complete(&Responses { received, failed: failed.collect() }.skip_unsupported(drop)?.silent())
        };
        assert_eq!(check(&[1], &[FailureKind::NotUnderstood]), Ok(()));
        assert!(
            check(&[1], &[FailureKind::Refused]).unwrap_err().message.ends_with("did not respond: control-1")
        );
        let none = check(&[], &[FailureKind::NotUnderstood; 2]).unwrap_err().message;
        assert!(none.starts_with("control-1 does not serve operators\n"), "{none}");
    }

    #[test]
    fn page_never_splits_rows_with_the_same_key() {
        for (limit, kept) in [(Some(1), 1), (Some(2), 3), (Some(4), 4), (Some(9), 4), (None, 4)] {
            let mut rows = vec![3, 2, 1, 2];
            assert_eq!(sort_and_limit(&mut rows, limit, |row| row), kept < 4);
            assert_eq!(rows, [1, 2, 2, 3][..kept]);
        }
    }
}
