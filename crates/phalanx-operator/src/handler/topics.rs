//! Handlers that publish on topics, and report subscribers and retained messages.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use phalanx::{Control, Topic, TopicSubscribeError, TopicsStatus};
use phalanx_jobs::TopicQuestions;
use phalanx_topics::{Filter, TopicName};

use crate::error::{ApiError, Code};
use crate::page::{Page, next_page};
use crate::permissions::class;
use crate::quorum::RecordAccess;
use crate::service::Service;
use crate::topics::{Publication, ToldMessage, TopicReply, TopicRequest};

impl Service {
    pub(crate) async fn publish_on_topic(&self, publication: Publication) -> Result<(), ApiError> {
        let topic = publication.topic.clone();
        let work = async { publish(self.control()?, publication).await };
        self.change("publish_topic", topic, &class::<TopicQuestions>(), RecordAccess::None, work).await
    }

    pub(crate) async fn retained(
        &self,
        filter: Filter,
        after: Option<TopicName>,
    ) -> Result<Vec<ToldMessage>, ApiError> {
        self.admit("topics", None, &class::<TopicQuestions>(), RecordAccess::None).await?;
        let page = self.control()?.topics().retained(filter.as_str(), after.as_ref()).await?;
        Ok(page.iter().map(ToldMessage::from).collect())
    }

    pub(crate) async fn request_topics(&self, request: TopicRequest) -> Result<TopicReply, ApiError> {
        match request {
            TopicRequest::Publish(it) => self.publish_on_topic(it).await.map(|()| TopicReply::Done),
            TopicRequest::Status { after } => {
                Ok(status(&self.read("topics").await?.control()?.topics().status().await, after))
            }
            TopicRequest::Retained { filter, after } => {
                self.retained(filter, after).await.map(TopicReply::Retained)
            }
            TopicRequest::Subscribe(_) => {
                Err(ApiError::failed("a subscription needs a dedicated connection"))
            }
        }
    }
}

impl From<TopicSubscribeError> for ApiError {
    fn from(error: TopicSubscribeError) -> Self {
        let is_invalid = matches!(error, TopicSubscribeError::Filter { .. });
        Self::new(if is_invalid { Code::Invalid } else { Code::Failed }, error)
    }
}

async fn publish(control: &Control, publication: Publication) -> Result<(), ApiError> {
    let Publication { topic, payload, qos, is_retained, expires_after_ms } = publication;
    let mut message =
        control.topics().publish(topic.as_str(), &Topic::bytes("#").at(topic.to_string()), &payload);
    message = message.qos(qos);
    if is_retained {
        message = message.retain();
    }
    if let Some(expires_after_ms) = expires_after_ms {
        message = message.expires_after(Duration::from_millis(expires_after_ms));
    }
    message.await.map_err(ApiError::failed)
}

fn status(status: &TopicsStatus, after: Option<Filter>) -> TopicReply {
    let after = after.map_or(Bound::Unbounded, Bound::Excluded);
    let filters = status.filters.range((after, Bound::Unbounded));
    let mut filters = filters.map(|(filter, count)| (filter.clone(), *count as u64)).peekable();
    let Page { items: filters, more } = next_page(&mut filters);
    TopicReply::Status { filters, more, figures: counters(status) }
}

/// Returns the node's topic counters by name. Scripts rely on the names, so neither a name nor its meaning
/// may change.
fn counters(status: &TopicsStatus) -> BTreeMap<String, u64> {
    let exchange = &status.exchange;
    let counters = [
        ("routes", exchange.routes),
        ("routes_of_others", exchange.routes_of_others),
        ("retained", exchange.retained),
        ("retained_bytes", exchange.retained_bytes),
        ("not_retained", exchange.not_retained),
        ("retained_refused", exchange.retained_refused),
        ("nodes_sent_all", exchange.nodes_sent_all),
        ("outbox_bytes", exchange.outbox_bytes),
        ("published", exchange.published),
        ("forwarded", exchange.forwarded),
        ("received", exchange.received),
        ("lost", exchange.lost),
        ("unconfirmed", exchange.unconfirmed),
        ("missed", status.missed),
        ("overflowed", status.clients.overflowed),
        ("oversized", status.clients.oversized),
    ];
    counters.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
