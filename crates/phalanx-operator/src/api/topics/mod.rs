//! Operations on topics: their subscribers, messages and access rules.

pub(super) mod controls;
mod rules;
pub(super) mod transfer;

use std::collections::BTreeMap;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, try_unfold};
use phalanx::NodeId;
use phalanx::OperatorRole::Run;
use phalanx_base::sorted::SortedMap;
use phalanx_topics::{Filter, Qos, TOPIC_BYTES_MAX, TopicName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::controls::{Responses, warn_of_unreachable};
pub use self::controls::{check_complete, down_controls, live_controls};
pub use self::rules::{
    AllowTopics, ListTopicRules, RevokeTopics, RuleParameters, TopicRuleChange, TopicRuleView,
};
pub use self::transfer::{ExportRetained, RetainedRecord, import_retained};
use super::{ApiOperation, Context, Entry, Method, Notice, Spec, Text};
use crate::forms::{ApiError, Code, TimeSpan, hex};
use crate::{NodeTopics, Publication, REQUEST_BYTES_MAX, ToldMessage};

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<ListTopics>(),
    Entry::of::<PublishMessage>(),
    Entry::of::<ListRetainedMessages>(),
    Entry::of::<ListTopicRules>(),
    Entry::of::<AllowTopics>(),
    Entry::of::<RevokeTopics>(),
];

/// The size limit of a message that an operator publishes. Applications and MQTT clients may send larger ones.
pub const PAYLOAD_BYTES_MAX: usize = 60 << 10;

// The request also carries the topic and a few numbers.
const _: () = assert!(PAYLOAD_BYTES_MAX + TOPIC_BYTES_MAX + 64 <= REQUEST_BYTES_MAX);

/// List the subscribed topic filters, and each control node's message counters.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListTopics {
    /// Do not list control nodes that are too old to have topics as silent, and fail if all are too old.
    #[serde(default)]
    pub skip_unsupported: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TopicList {
    pub filters: Vec<TopicFilterView>,
    pub nodes: Vec<TopicCounters>,
    /// The control nodes that are down or did not respond, so that their subscribers are not listed.
    pub silent: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TopicFilterView {
    pub filter: String,
    pub subscribers: u64,
    pub nodes: Vec<NodeSubscribers>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeSubscribers {
    pub node: String,
    pub subscribers: u64,
}

/// A control node's message counters by name, such as `published` and `retained`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TopicCounters {
    pub node: String,
    #[serde(flatten)]
    pub counters: BTreeMap<String, u64>,
}

impl TopicList {
    /// Groups the subscriptions of all nodes by filter.
    #[must_use]
    pub fn new(reports: Vec<(NodeId, NodeTopics)>, silent: Vec<String>) -> Self {
        let (mut filters, mut nodes) = (SortedMap::<Filter, Vec<NodeSubscribers>>::new(), Vec::new());
        for (node, topics) in reports {
            for (filter, subscribers) in topics.filters {
                filters
                    .entry(filter)
                    .or_default()
                    .push(NodeSubscribers { node: node.to_string(), subscribers });
            }
            nodes.push(TopicCounters { node: node.to_string(), counters: topics.figures });
        }
        let filters = filters.into_iter().map(|(filter, nodes)| TopicFilterView {
            filter: filter.to_string(),
            subscribers: nodes.iter().map(|node| node.subscribers).sum(),
            nodes,
        });
        Self { filters: filters.collect(), nodes, silent }
    }
}

impl ApiOperation for ListTopics {
    const SPEC: Spec = Spec::get("list_topics", "topics");
    type Response = TopicList;

    async fn run(self, cx: &Context) -> Result<TopicList, ApiError> {
        let mut responses =
            Responses::query(cx, |calls, node| async move { calls.topics_of(&node).await }).await?;
        if self.skip_unsupported {
            responses = responses.skip_unsupported(|text| cx.warn(text))?;
        }
        let silent = responses.unreachable(cx).await?;
        Ok(TopicList::new(responses.received, silent))
    }
}

/// Publish the request body, of at most 60 KiB, on a topic.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PublishMessage {
    /// The name of the topic.
    pub topic: Text<TopicName>,
    /// Store the message as the topic's retained message. An empty message removes the retained one.
    #[serde(default)]
    pub retain: bool,
    /// The delivery guarantee: 0 for at most once, 1 for at least once (the default), 2 for exactly once.
    pub qos: Option<u8>,
    /// The time after which the message expires, such as 1h.
    pub expires: Option<Text<TimeSpan>>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PublishedMessage {
    pub topic: String,
    pub payload_bytes: usize,
    pub retained: bool,
    pub qos: u8,
}

/// Converts a QoS number, which defaults to 1.
fn qos(number: Option<u8>) -> Result<Qos, &'static str> {
    match number {
        Some(0) => Ok(Qos::AtMostOnce),
        Some(1) | None => Ok(Qos::AtLeastOnce),
        Some(2) => Ok(Qos::ExactlyOnce),
        Some(_) => Err("qos: use 0, 1 or 2"),
    }
}

impl ApiOperation for PublishMessage {
    const SPEC: Spec = Spec::post("publish_message", "topics/publish", Run).with_body(PAYLOAD_BYTES_MAX);
    type Response = PublishedMessage;

    async fn run(self, cx: &Context) -> Result<PublishedMessage, ApiError> {
        let (topic, qos) = (self.topic.to_string(), qos(self.qos).map_err(ApiError::usage)?);
        let publication = Publication {
            topic: self.topic.0,
            payload: cx.body(),
            qos,
            is_retained: self.retain,
            expires_after_ms: self.expires.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        };
        cx.publish_on_topic(publication).await?;
        Ok(PublishedMessage { topic, payload_bytes: cx.body().len(), retained: self.retain, qos: qos as u8 })
    }
}

/// List retained messages, sorted by topic. A page is also limited in bytes, and the last page is empty.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListRetainedMessages {
    /// A topic filter, such as plant/+/heat, or # for all topics.
    pub filter: Text<Filter>,
    /// The pagination cursor: only topics that sort after this one.
    pub after: Option<Text<TopicName>>,
    /// The maximum number of rows per page. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MessageView {
    pub topic: Text<TopicName>,
    /// The payload, if it is valid UTF-8.
    pub payload: Option<String>,
    /// The payload in hexadecimal, if it is not valid UTF-8.
    pub payload_hex: Option<String>,
    pub retained: bool,
    pub qos: u8,
    /// The number of messages that were dropped just before this one because the subscriber read too slowly.
    pub missed: u64,
}

impl From<&ToldMessage> for MessageView {
    fn from(message: &ToldMessage) -> Self {
        Self {
            topic: Text(message.topic.clone()),
            payload: std::str::from_utf8(&message.payload).ok().map(str::to_owned),
            payload_hex: hex(&message.payload),
            retained: message.is_retained,
            qos: match message.qos {
                Qos::AtMostOnce => 0,
                Qos::AtLeastOnce => 1,
                Qos::ExactlyOnce => 2,
            },
            missed: message.missed,
        }
    }
}

impl MessageView {
    /// Returns the payload as it was published.
    #[must_use]
    pub fn payload_bytes(&self) -> Vec<u8> {
        let Some(hex) = &self.payload_hex else { return self.payload.clone().unwrap_or_default().into() };
        phalanx_base::hex::decode(hex).unwrap_or_default()
    }
}

impl ApiOperation for ListRetainedMessages {
    const SPEC: Spec = Spec::new("list_retained_messages", Method::Get, "topics/retained", Run).in_caller();
    type Response = Vec<MessageView>;

    async fn run(self, cx: &Context) -> Result<Vec<MessageView>, ApiError> {
        let (filter, after) = (self.filter.0, self.after.map(|after| after.0));
        let is_single_topic = after.is_none() && TopicName::new(filter.as_str()).is_ok();
        if after.is_none() {
            warn_of_unreachable(cx).await?;
        }
        let mut page = cx.retained(filter.clone(), after).await?;
        if page.is_empty() && is_single_topic {
            return Err(ApiError::new(Code::NotFound, format!("{filter} has no retained message")));
        }
        page.truncate(self.limit.unwrap_or(usize::MAX));
        cx.notify(Notice::Page { total: None, next: page.last().map(|last| last.topic.to_string()) });
        Ok(page.iter().map(MessageView::from).collect())
    }
}

/// Subscribes to the topics that match any of the filters.
///
/// # Errors
/// Fails if the node is unreachable, or refuses the subscription.
pub async fn subscribe(
    cx: &Context,
    filters: Vec<Filter>,
) -> Result<BoxStream<'static, Result<ToldMessage, ApiError>>, ApiError> {
    if let Some(service) = cx.service() {
        return Ok(service.messages(filters).await?.map(Ok).boxed());
    }
    let messages = cx.client().await?.messages(filters).await?;
    Ok(try_unfold(messages, |mut it| async move { Ok(it.next().await?.map(|next| (next, it))) }).boxed())
}
