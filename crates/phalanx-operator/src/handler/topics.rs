//! Handlers that publish on topics, and report subscribers and retained messages.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use phalanx::{Control, Topic, TopicsStatus};
use phalanx_topics::Filter;

use super::control_only;
use crate::page::{Page, next_page};
use crate::topics::{Publication, ToldMessage, TopicReply, TopicRequest};
use crate::{Failure, FailureKind, Operated};

impl Operated {
    pub(super) async fn handle_topics(&self, request: TopicRequest) -> Result<TopicReply, Failure> {
        let control = match self {
            Self::Control(control) => control,
            Self::Worker { worker, .. } => return Err(control_only(worker)),
        };
        match request {
            TopicRequest::Publish(publication) => publish(control, publication).await,
            TopicRequest::Status { after } => Ok(status(&control.topics().status().await, after)),
            TopicRequest::Retained { filter, after } => {
                let page = control
                    .topics()
                    .retained(filter.as_str(), after.as_ref())
                    .await
                    .map_err(|error| refused(&error))?;
                Ok(TopicReply::Retained(page.iter().map(ToldMessage::from).collect()))
            }
            // A subscription streams its replies, so `Subscription` serves it instead.
            TopicRequest::Subscribe(_) => Err(refused("a subscription needs a dedicated connection")),
        }
    }
}

fn refused(error: &(impl ToString + ?Sized)) -> Failure {
    Failure::new(FailureKind::Refused, error.to_string())
}

async fn publish(control: &Control, publication: Publication) -> Result<TopicReply, Failure> {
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
    message.await.map_err(|error| refused(&error))?;
    Ok(TopicReply::Done)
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
