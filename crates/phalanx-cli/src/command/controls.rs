//! Queries all control nodes of a cluster through the node that the CLI is connected to.

use futures_util::future::join_all;
use phalanx::NodeId;
use phalanx_operator::{AskError, Calls, Denied, Failure as Refusal, FailureKind, Liveness, Part};

use crate::exit::{Exit, Failure};
use crate::target::Target;

/// A handle for querying every live control node.
pub(super) struct Controls {
    calls: Calls,
    nodes: Vec<NodeId>,
}

/// The responses of all control nodes to one query.
#[derive(Debug)]
pub(super) struct Responses<T> {
    pub(super) received: Vec<(NodeId, T)>,
    /// The control nodes that did not respond.
    pub(super) unreachable: Vec<NodeId>,
}

impl Controls {
    pub(super) async fn connect(target: &Target) -> Result<Self, Failure> {
        let (mut client, calls) = target.client_and_calls().await?;
        let status = client.status().await?;
        let mut nodes = match status.part {
            Part::Control(control) => control.members,
            Part::Worker(_) => Vec::new(),
        };
        nodes.retain(|member| matches!(member.liveness, Liveness::Alive | Liveness::Suspect));
        Ok(Self { calls, nodes: nodes.into_iter().map(|member| member.node.node).collect() })
    }

    /// Sends a query to every live control node concurrently, and returns each node's result.
    pub(super) async fn query_each<T>(
        &self,
        query: impl AsyncFn(&Calls, &NodeId) -> Result<T, Refusal>,
    ) -> Vec<(NodeId, Result<T, Refusal>)> {
        let query = &query;
        join_all(self.nodes.iter().map(async |node| (node.clone(), query(&self.calls, node).await))).await
    }

    /// Sends a query about topics to every live control node. Nodes that are too old to support topics are
    /// reported, and treated as having none.
    pub(super) async fn query<T>(
        &self,
        query: impl AsyncFn(&Calls, &NodeId) -> Result<T, Refusal>,
    ) -> Result<Responses<T>, Failure> {
        Responses::collect(self.query_each(query).await)
    }
}

impl<T> Responses<T> {
    fn collect(results: Vec<(NodeId, Result<T, Refusal>)>) -> Result<Self, Failure> {
        let (mut received, mut unreachable, mut older) = (Vec::new(), Vec::new(), Vec::new());
        for (node, result) in results {
            match result {
                Ok(result) => received.push((node, result)),
                Err(refusal) if refusal.kind == FailureKind::NotUnderstood => {
                    older.push(topics_unsupported(&node))
                }
                Err(refusal) if Denied::is_told_by(&refusal.message) => {
                    return Err(Failure::new(Exit::Denied, refusal));
                }
                Err(refusal) => {
                    errln!("phalanx: {node} did not respond: {refusal}");
                    unreachable.push(node);
                }
            }
        }
        if received.is_empty() && !older.is_empty() {
            return Err(Failure::failed(older.join("\n")));
        }
        for message in older {
            errln!("phalanx: {message}");
        }
        Ok(Self { received, unreachable })
    }

    /// Returns the names of the control nodes that did not respond.
    pub(super) fn unreachable(&self) -> Vec<&str> {
        self.unreachable.iter().map(NodeId::as_str).collect()
    }

    /// Returns an error if a control node did not respond, because the output is then incomplete.
    pub(super) fn check_complete(&self) -> Result<(), Failure> {
        if self.unreachable.is_empty() {
            return Ok(());
        }
        let names = self.unreachable().join(", ");
        Err(Failure::new(
            Exit::Failed,
            format!("the output is incomplete because these control nodes did not respond: {names}"),
        ))
    }
}

fn topics_unsupported(node: &NodeId) -> String {
    format!("{node} runs a version that does not support topics: upgrade it")
}

/// Unwraps the response to a request about topics. If the connected node is too old to support topics,
/// returns an error that names that node.
pub(super) async fn topics_response<T>(target: &Target, response: Result<T, AskError>) -> Result<T, Failure> {
    match response {
        Err(AskError::Failed(refusal)) if refusal.kind == FailureKind::NotUnderstood => {
            let node = target.connect().await?.status().await?.node.node;
            Err(Failure::failed(topics_unsupported(&node)))
        }
        response => Ok(response?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples::id;

    fn results(results: [Result<u8, FailureKind>; 2]) -> Result<Responses<u8>, Failure> {
        let nodes = [id("control-1"), id("control-2")];
        let refused = |result: Result<u8, FailureKind>| result.map_err(|kind| Refusal::new(kind, "no"));
        Responses::collect(nodes.into_iter().zip(results.map(refused)).collect())
    }

    #[test]
    fn unreachable_nodes_are_an_error_but_older_nodes_are_not() {
        let all = results([Ok(1), Err(FailureKind::NotUnderstood)]).unwrap();
        assert_eq!((all.received.len(), all.check_complete().is_ok()), (1, true));
        let some = results([Ok(1), Err(FailureKind::Refused)]).unwrap();
        assert!(some.check_complete().unwrap_err().to_string().ends_with("did not respond: control-2"));
        let none = results([Err(FailureKind::NotUnderstood), Err(FailureKind::NotUnderstood)]).unwrap_err();
        assert!(
            none.to_string()
                .starts_with("control-1 runs a version that does not support topics: upgrade it\n"),
            "{none}"
        );
    }
}
