//! Operations on the topic access rules for MQTT clients and workers.

use phalanx::NodeId;
use phalanx::OperatorRole::Admin;
use phalanx_mqtt::{Action, Rule, Who};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::{ApiOperation, Context, Method, Spec, Text};
use crate::forms::{ApiError, Code};
use crate::mqtt::WireRule;

/// List the topic access rules.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListTopicRules {}

/// A topic access rule. It applies to all clients unless it has `client`, `user`, `worker` or `workers`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TopicRuleView {
    pub client: Option<String>,
    pub user: Option<String>,
    pub worker: Option<String>,
    /// Whether the rule applies to all workers.
    pub workers: bool,
    pub publish: bool,
    pub subscribe: bool,
    /// Present if the rule forbids its operations, whatever other rules allow.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deny: bool,
    pub filter: String,
}

impl From<&Rule> for TopicRuleView {
    fn from(rule: &Rule) -> Self {
        let (client, user, worker) = match rule.who().clone() {
            Who::Client(id) => (Some(id), None, None),
            Who::User(name) => (None, Some(name), None),
            Who::Worker(name) => (None, None, Some(name)),
            _ => (None, None, None),
        };
        Self {
            client,
            user,
            worker,
            workers: *rule.who() == Who::AnyWorker,
            publish: rule.action() != Action::Subscribe,
            subscribe: rule.action() != Action::Publish,
            deny: rule.is_denial(),
            filter: rule.filter().to_owned(),
        }
    }
}

impl ApiOperation for ListTopicRules {
    const SPEC: Spec = Spec::get("list_topic_rules", "topics/rules");
    type Response = Vec<TopicRuleView>;

    async fn run(self, cx: &Context) -> Result<Vec<TopicRuleView>, ApiError> {
        Ok(cx.topic_rules().await?.iter().map(TopicRuleView::from).collect())
    }
}

/// The rule to add or remove.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RuleParameters {
    /// A topic filter, in which %c stands for the client's ID or the worker's name, %u for the user name, and
    /// %i for the client's ID without its user's prefix.
    pub filter: String,
    /// Apply only to the client with this ID. By default, the rule applies to all clients.
    pub client: Option<String>,
    /// Apply only to clients that authenticate as this user.
    pub user: Option<String>,
    /// Apply to the applications on this worker instead of to clients.
    pub worker: Option<Text<NodeId>>,
    /// Apply to the applications on all workers instead of to clients.
    #[serde(default)]
    pub workers: bool,
    /// Cover only publishing. By default, the rule covers publishing and subscribing.
    #[serde(default)]
    pub publish: bool,
    /// Cover only subscribing.
    #[serde(default)]
    pub subscribe: bool,
    /// Forbid the operations instead, whatever other rules allow.
    #[serde(default)]
    pub deny: bool,
}

impl RuleParameters {
    /// Returns the rule that the parameters describe.
    ///
    /// # Errors
    /// Returns a usage error if the filter is invalid, or the parameters conflict.
    pub fn rule(&self) -> Result<Rule, ApiError> {
        let who = match (&self.client, &self.user, &self.worker, self.workers) {
            (None, None, None, false) => Who::Anyone,
            (Some(id), None, None, false) => Who::Client(id.clone()),
            (None, Some(name), None, false) => Who::User(name.clone()),
            (None, None, Some(worker), false) => Who::Worker(worker.to_string()),
            (None, None, None, true) => Who::AnyWorker,
            _ => return Err(ApiError::usage("use only one of client, user, worker and workers")),
        };
        let action = match (self.publish, self.subscribe) {
            (true, false) => Action::Publish,
            (false, true) => Action::Subscribe,
            _ => Action::Both,
        };
        Rule::new(who, action, &self.filter)
            .map(|rule| if self.deny { rule.deny() } else { rule })
            .map_err(|error| ApiError::usage(format!("invalid topic filter {:?}: {error}", self.filter)))
    }

    fn subject(&self) -> String {
        self.rule().map_or_else(|_| self.filter.clone(), |rule| WireRule::subject(&rule))
    }

    /// Like [`rule`](Self::rule), but refuses a denial outside the node, because no released request has one.
    fn rule_for(&self, cx: &Context) -> Result<Rule, ApiError> {
        if self.deny { cx.in_node().and(self.rule()) } else { self.rule() }
    }
}

/// A rule, with `allowed` if it was added, or `revoked` if it was removed.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TopicRuleChange {
    #[serde(flatten)]
    pub rule: TopicRuleView,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowed: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revoked: Option<bool>,
}

/// Allow or forbid clients or workers to publish or subscribe to topics.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct AllowTopics(pub RuleParameters);

impl ApiOperation for AllowTopics {
    const SPEC: Spec = Spec::new("allow_topics", Method::Put, "topics/rule", Admin);
    type Response = TopicRuleChange;

    fn subject(&self) -> String {
        self.0.subject()
    }

    async fn run(self, cx: &Context) -> Result<TopicRuleChange, ApiError> {
        let rule = self.0.rule_for(cx)?;
        cx.allow_topics(&rule).await?;
        Ok(TopicRuleChange { rule: (&rule).into(), allowed: Some(!rule.is_denial()), revoked: None })
    }
}

/// Remove a topic access rule. The parameters must match the rule as it is listed.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RevokeTopics(pub RuleParameters);

impl ApiOperation for RevokeTopics {
    const SPEC: Spec = Spec::new("revoke_topics", Method::Delete, "topics/rule", Admin);
    type Response = TopicRuleChange;

    fn subject(&self) -> String {
        self.0.subject()
    }

    async fn run(self, cx: &Context) -> Result<TopicRuleChange, ApiError> {
        let rule = self.0.rule_for(cx)?;
        if !cx.revoke_topics(&rule).await? {
            return Err(ApiError::new(
                Code::NotFound,
                "no such rule: run `phalanx topic rules` to list the rules",
            ));
        }
        Ok(TopicRuleChange { rule: (&rule).into(), allowed: None, revoked: Some(true) })
    }
}
