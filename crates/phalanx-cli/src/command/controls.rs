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
pub(super) struct Answers<T> {
    pub(super) told: Vec<(NodeId, T)>,
    /// The control nodes that did not respond.
    pub(super) silent: Vec<NodeId>,
}

impl Controls {
    pub(super) async fn connect(target: &Target) -> Result<Self, Failure> {
        let (mut client, calls) = target.both().await?;
        let status = client.status().await?;
        let mut nodes = match status.part {
            Part::Control(control) => control.members,
            Part::Worker(_) => Vec::new(),
        };
        nodes.retain(|member| matches!(member.liveness, Liveness::Alive | Liveness::Suspect));
        Ok(Self { calls, nodes: nodes.into_iter().map(|member| member.node.node).collect() })
    }

    /// Sends a query to every live control node concurrently, and returns each node's result.
    pub(super) async fn each<T>(
        &self,
        ask: impl AsyncFn(&Calls, &NodeId) -> Result<T, Refusal>,
    ) -> Vec<(NodeId, Result<T, Refusal>)> {
        let ask = &ask;
        join_all(self.nodes.iter().map(async |node| (node.clone(), ask(&self.calls, node).await))).await
    }

    /// Sends a query about topics to every live control node. Nodes that are too old to support topics are
    /// reported, and treated as having none.
    pub(super) async fn ask<T>(
        &self,
        ask: impl AsyncFn(&Calls, &NodeId) -> Result<T, Refusal>,
    ) -> Result<Answers<T>, Failure> {
        Answers::sort(self.each(ask).await)
    }
}

impl<T> Answers<T> {
    fn sort(answers: Vec<(NodeId, Result<T, Refusal>)>) -> Result<Self, Failure> {
        let (mut told, mut silent, mut older) = (Vec::new(), Vec::new(), Vec::new());
        for (node, answer) in answers {
            match answer {
                Ok(answer) => told.push((node, answer)),
                Err(refusal) if refusal.kind == FailureKind::NotUnderstood => {
                    older.push(without_topics(&node))
                }
                Err(refusal) if Denied::is_told_by(&refusal.message) => {
                    return Err(Failure::new(Exit::Denied, refusal));
                }
                Err(refusal) => {
                    say!("phalanx: {node} did not respond: {refusal}");
                    silent.push(node);
                }
            }
        }
        if told.is_empty() && !older.is_empty() {
            return Err(Failure::failed(older.join("\n")));
        }
        for words in older {
            say!("phalanx: {words}");
        }
        Ok(Self { told, silent })
    }

    /// Returns the names of the control nodes that did not respond.
    pub(super) fn silent(&self) -> Vec<&str> {
        self.silent.iter().map(NodeId::as_str).collect()
    }

    /// Returns an error if a control node did not respond, because the output is then incomplete.
    pub(super) fn end(&self) -> Result<(), Failure> {
        if self.silent.is_empty() {
            return Ok(());
        }
        let silent = self.silent().join(", ");
        Err(Failure::new(
            Exit::Failed,
            format!("the output is incomplete because these control nodes did not respond: {silent}"),
        ))
    }
}

fn without_topics(node: &NodeId) -> String {
    format!("{node} runs a version that does not support topics: upgrade it")
}

/// Unwraps the connected node's response to a request about topics. If the node is too old to support topics,
/// the error names it.
pub(super) async fn answered<T>(target: &Target, answer: Result<T, AskError>) -> Result<T, Failure> {
    match answer {
        Err(AskError::Failed(refusal)) if refusal.kind == FailureKind::NotUnderstood => {
            let node = target.connect().await?.status().await?.node.node;
            Err(Failure::failed(without_topics(&node)))
        }
        answer => Ok(answer?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples::id;

    fn answers(answers: [Result<u8, FailureKind>; 2]) -> Result<Answers<u8>, Failure> {
        let nodes = [id("control-1"), id("control-2")];
        let refused = |answer: Result<u8, FailureKind>| answer.map_err(|kind| Refusal::new(kind, "no"));
        Answers::sort(nodes.into_iter().zip(answers.map(refused)).collect())
    }

    #[test]
    fn what_is_missing_is_told_and_older_nodes_miss_nothing() {
        let all = answers([Ok(1), Err(FailureKind::NotUnderstood)]).unwrap();
        assert_eq!((all.told.len(), all.end().is_ok()), (1, true));
        let some = answers([Ok(1), Err(FailureKind::Refused)]).unwrap();
        assert!(some.end().unwrap_err().to_string().ends_with("did not respond: control-2"));
        let none = answers([Err(FailureKind::NotUnderstood), Err(FailureKind::NotUnderstood)]).unwrap_err();
        assert!(
            none.to_string()
                .starts_with("control-1 runs a version that does not support topics: upgrade it\n"),
            "{none}"
        );
    }
}
