//! Routes that list nodes and describe one node.

use std::ops::Bound;
use std::time::Duration;

use axum::response::Response;
use phalanx::{NodeId, Selector};
use phalanx_operator::forms::{Known, Trouble, details, node as row};
use serde_json::{Value, json};

use super::watch::{LIMIT, limit};
use crate::node_cache::Snapshot;
use crate::query::Query;
use crate::request::ApiRequest;
use crate::response::{Rows, json_response, page};
use crate::route::{Parameter, Route, optional, required};

pub(super) const FILTER: [Parameter; 5] = [
    optional("where", "Only nodes whose labels match this selector, such as gpu && zone=a"),
    optional("status", "Only nodes in this state, such as ready"),
    optional("owner", "Only workers that this control node hosts"),
    optional("after", "The pagination cursor: only nodes that sort after this name"),
    LIMIT,
];

/// The maximum age of the cached node list for a one-off request.
const AGE_MAX: Duration = Duration::from_secs(1);

pub(super) const ROUTES: &[Route] = &[
    Route::get(
        "nodes",
        "List all nodes of the cluster, including missing workers, sorted by name",
        &FILTER,
        r#"{"nodes": [{"node": "worker-1", "role": "worker", "state": "ready"}], "silent": []}"#,
        |request| Box::pin(list(request)),
    ),
    Route::get(
        "node",
        "Get a node's status, labels and tasks",
        &[required("name", "The name of the node")],
        r#"{"node": "worker-1", "role": "worker", "state": "ready", "tasks": []}"#,
        |request| Box::pin(describe(request)),
    ),
];

async fn list(request: ApiRequest) -> Result<Response, Trouble> {
    let rows = rows(&request, AGE_MAX).await?;
    Ok(page(&request.query, &body(&rows), &rows))
}

pub(super) fn body(rows: &Rows) -> Value {
    let nodes: Vec<&Value> = rows.rows.iter().map(|(_, row)| row).collect();
    json!({"nodes": nodes, "silent": rows.unreachable})
}

/// The filter and pagination parameters of a node list request.
#[derive(Debug, Default)]
struct NodeFilter {
    selector: Option<Selector>,
    owner: Option<NodeId>,
    status: Option<String>,
    after: Option<NodeId>,
    limit: usize,
}

impl NodeFilter {
    fn from_query(query: &Query) -> Result<Self, Trouble> {
        Ok(Self {
            selector: query.one("where")?,
            owner: query.one("owner")?,
            status: query.one("status")?,
            after: query.one("after")?,
            limit: limit(query)?,
        })
    }

    fn matches(&self, known: &Known<'_>) -> bool {
        let (worker, missing) = (known.worker, known.missing);
        let labels = worker.map(|worker| &worker.labels).or(missing.map(|missing| &missing.labels));
        let host = worker.map(|worker| &worker.owner).or(missing.map(|missing| &missing.owner));
        self.selector.as_ref().is_none_or(|selector| labels.is_some_and(|labels| selector.matches(labels)))
            && self.owner.as_ref().is_none_or(|owner| host == Some(owner))
            && self.status.as_ref().is_none_or(|status| known.state().as_ref() == Some(status))
    }

    /// Returns the page of matching nodes.
    fn page(&self, snapshot: &Snapshot) -> Rows {
        let mut found = snapshot.rows();
        found.retain(|_, known| self.matches(known));
        let begin = self.after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut rest = found.range::<&NodeId, _>((begin, Bound::Unbounded));
        let rows =
            rest.by_ref().take(self.limit).map(|(name, known)| (name.to_string(), row(*known))).collect();
        let unreachable = snapshot.nodes.silent.iter().map(ToString::to_string).collect();
        Rows { rows, total: Some(found.len()), more: rest.next().is_some(), unreachable }
    }
}

/// Returns the page of the node list that the request's query selects.
pub(super) async fn rows(request: &ApiRequest, age_max: Duration) -> Result<Rows, Trouble> {
    let filter = NodeFilter::from_query(&request.query)?;
    Ok(filter.page(&*request.shared.node_cache.get(&request.shared.connector, age_max).await?))
}

async fn describe(request: ApiRequest) -> Result<Response, Trouble> {
    let name = request.query.required::<NodeId>("name")?;
    let mut client = request.client().await?;
    let found = client.node(name).await?;
    let missing = match found.lost {
        Some(_) => client.missing_node(found.node.clone()).await?,
        None => None,
    };
    Ok(json_response(&details(&found, missing.as_ref())))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use phalanx::{Fence, Generation, NodeStatus, Usage};
    use phalanx_operator::{Node, Nodes};

    use super::*;

    fn node(number: usize) -> Node {
        Node {
            node: NodeId::new(&format!("worker-{number:05}")).unwrap(),
            generation: Generation::from_u64(0x1a29_8df1_ebba_28b0),
            owner: NodeId::new("control-1").unwrap(),
            fence: Fence(3),
            status: if number.is_multiple_of(10) { NodeStatus::Standby } else { NodeStatus::Ready },
            tasks: 3,
            labels: "core;group=a,zone;zone=b".parse().unwrap(),
            classes: ["process/1", "phalanx.node/1", "phalanx.tasks/1", "phalanx.metrics/1"]
                .map(String::from)
                .into(),
            usage: Usage { memory_percent: Some(41), cpu_percent: Some(7), ..Usage::default() },
        }
    }

    #[test]
    fn page_of_ten_thousand_nodes_is_small_and_paginates() {
        let snapshot =
            Snapshot::from_nodes(Nodes { nodes: (0..10_000).map(node).collect(), silent: Vec::new() });
        let filter = |query: &str| NodeFilter::from_query(&Query::new(query)).unwrap();
        let began = tokio::time::Instant::now();
        let first = filter("where=group%3Da").page(&snapshot);
        let text = body(&first).to_string();
        println!("{} bytes in {:?}", text.len(), began.elapsed());
        assert!(text.len() < 50_000, "{} bytes", text.len());
        assert_eq!((first.rows.len(), first.total, first.more), (100, Some(10_000), true));
        let last = filter("status=standby&after=worker-09980&limit=5").page(&snapshot);
        let names: Vec<&str> = last.rows.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!((names, last.total, last.more), (vec!["worker-09990"], Some(1_000), false));
        assert_eq!(filter("where=spot").page(&snapshot).total, Some(0));
        assert_eq!(filter("owner=control-2").page(&snapshot).total, Some(0));
    }
}
