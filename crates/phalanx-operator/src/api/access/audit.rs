//! The operation that merges the audit logs of all control nodes.

use std::time::Duration;

use phalanx::OperatorRole::Admin;
use phalanx::{NodeId, SystemWallClock, WallClock};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::topics::controls::{Responses, down_controls, sort_and_limit};
use crate::api::{ApiOperation, Context, Method, Notice, Spec, Text};
use crate::audit::AuditQuery;
use crate::forms::{ApiError, Since, time};
use crate::{AuditEntry, Calls, FailureKind};

const SINCE_DEFAULT: Since = Since::Span(Duration::from_secs(24 * 60 * 60));

/// List the audit log entries of all control nodes, oldest first.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListAuditEntries {
    /// Only entries newer than a duration such as 1d (the default), or a time such as 2026-05-01T12:00:00Z.
    pub since: Option<Text<Since>>,
    /// Only this operator's entries: a name, secret for holders of the cluster's secret, or uid:NUMBER for a
    /// local user.
    pub who: Option<String>,
    /// The pagination cursor, which overrides since: only entries after this Unix time in milliseconds.
    pub after: Option<u64>,
    /// The number of rows per page, which never splits a millisecond. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntryList {
    pub entries: Vec<AuditEntryView>,
    /// The control nodes whose logs could not be read.
    pub silent: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntryView {
    pub time: String,
    /// The control node that logged the entry.
    pub node: String,
    pub who: String,
    /// The origin of the request: a network address, or socket.
    pub from: String,
    pub action: String,
    /// Null if the entry aggregates `count` operations.
    pub object: Option<String>,
    pub count: u32,
    /// One of done, failed, denied and unknown.
    pub result: String,
}

impl ApiOperation for ListAuditEntries {
    // The CLI's list is not paged, and can have 64 MiB from each node.
    const SPEC: Spec = Spec::new("list_audit_entries", Method::Get, "audit", Admin).in_caller();
    type Response = AuditEntryList;

    async fn run(self, cx: &Context) -> Result<AuditEntryList, ApiError> {
        let since = self.since.map_or(SINCE_DEFAULT, |since| since.0).unix_ms(SystemWallClock.unix_ms());
        let since =
            since.ok_or_else(|| ApiError::usage("since: expected a duration such as 1d, or a time"))?;
        let since_unix_ms = self.after.map_or(since, |after| after.saturating_add(1));
        let query = &AuditQuery { since_unix_ms, who: self.who, after: None };
        let down = down_controls(&cx.status().await?);
        // Read each log to its end, because it is not sorted by time if the node's clock has jumped back.
        let oldest = |calls: Calls, node: NodeId| async move {
            let mut has_more = false;
            let entries = calls.read_audit(&node, query.clone(), |all: &mut Vec<AuditEntry>| {
                has_more |= self.limit.is_some() && sort_and_limit(all, self.limit, |it| &it.unix_ms);
            });
            Ok((entries.await?, has_more))
        };
        let responses = Responses::query(cx, oldest).await?;
        let (mut entries, mut silent, mut has_more) = (Vec::new(), Vec::new(), false);
        let is_queried = |node: &NodeId| {
            responses.received.iter().any(|(queried, _)| queried == node)
                || responses.failed.iter().any(|(queried, _)| queried == node)
        };
        for node in down.iter().filter(|node| !is_queried(node)) {
            cx.warn(format!("cannot read the audit log of {node}: it is down"));
            silent.push(node.to_string());
        }
        for (node, failure) in responses.failed {
            if failure.kind == FailureKind::NotUnderstood {
                cx.warn(format!("{node} does not serve operators, so it has no audit log"));
            } else {
                cx.warn(format!("cannot read the audit log of {node}: {failure}"));
                silent.push(node.to_string());
            }
        }
        for (node, (logged, is_truncated)) in responses.received {
            entries.extend(logged.into_iter().map(|entry| (node.to_string(), entry)));
            has_more |= is_truncated;
        }
        has_more |= sort_and_limit(&mut entries, self.limit, |(_, entry)| &entry.unix_ms);
        let next = entries.last().filter(|_| has_more).map(|(_, last)| last.unix_ms.to_string());
        cx.notify(Notice::Page { total: None, next });
        let entries = entries.into_iter().map(|(node, entry)| {
            let AuditEntry { unix_ms, who, from, action, object, count, result } = entry;
            let result = result.as_str().to_owned();
            AuditEntryView { time: time(unix_ms), node, who, from, action, object, count, result }
        });
        Ok(AuditEntryList { entries: entries.collect(), silent })
    }
}
