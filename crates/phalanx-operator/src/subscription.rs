//! Streams topic messages to an operator until the operator sends a message or disconnects, or the node
//! stops.

use std::io;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::{BoxStream, select_all, unfold};
use phalanx::{Control, Topic, TopicMessage, TopicSubscribeError};
use phalanx_topics::Filter;

use crate::channel::Channel;
use crate::message::{ReplyV2, RequestV2};
use crate::topics::{ToldMessage, TopicReply, TopicRequest};
use crate::{FailureKind, Operated, Reply};

/// The maximum number of filters in one subscription. It is limited because the node buffers up to 16 MiB of
/// unread messages for each filter.
const FILTERS_MAX: usize = 16;

/// An operator's subscription to the topics that match a list of filters.
pub(crate) struct Subscription {
    control: Control,
    filters: Vec<Filter>,
}

/// A message, with the index of the filter that delivered it.
type Delivery = (usize, TopicMessage<Bytes>);

impl Subscription {
    /// Returns the subscription if `message` is a subscribe request and the node supports topics.
    pub(crate) fn from_request(node: &Operated, message: &[u8]) -> Option<Self> {
        let Operated::Control(control) = node else { return None };
        match RequestV2::decode(message) {
            Ok(RequestV2::Topics(TopicRequest::Subscribe(filters))) if node.wire_max() >= 2 => {
                Some(Self { control: control.clone(), filters: without_covered(filters) })
            }
            _ => None,
        }
    }

    pub(crate) async fn serve(self, channel: &mut Channel) -> io::Result<()> {
        if self.filters.len() > FILTERS_MAX {
            let text = format!(
                "too many filters: got {}, and the limit is {FILTERS_MAX}; split them over several \
                 subscriptions",
                self.filters.len()
            );
            return channel.deliver(Reply::failed(FailureKind::Refused, text).encode()).await;
        }
        let subscribed =
            try_join_all(self.filters.iter().enumerate().map(|(index, filter)| self.messages(index, filter)));
        let mut messages = match subscribed.await {
            Ok(messages) => select_all(messages),
            Err(error) => {
                let refused = Reply::failed(FailureKind::Refused, error.to_string());
                return channel.deliver(refused.encode()).await;
            }
        };
        channel.deliver(ReplyV2::Topics(TopicReply::Done).encode()).await?;
        let mut missed = 0;
        loop {
            let next = tokio::select! {
                biased;
                _ = channel.receive() => return Ok(()),
                next = messages.next() => next,
            };
            let Some((index, message)) = next else { return Ok(()) };
            missed += message.missed();
            // An earlier filter delivers this message too.
            if self.filters[..index].iter().any(|filter| filter.matches(message.topic())) {
                continue;
            }
            let outgoing = ToldMessage { missed: std::mem::take(&mut missed), ..ToldMessage::from(&message) };
            channel.deliver(ReplyV2::Topics(TopicReply::Message(outgoing)).encode()).await?;
        }
    }

    async fn messages(
        &self,
        index: usize,
        filter: &Filter,
    ) -> Result<BoxStream<'static, Delivery>, TopicSubscribeError> {
        let topic = Topic::bytes("#").at(filter.to_string());
        let subscriber = self.control.topics().subscribe(&topic).await?;
        let next = move |mut subscriber: phalanx::TopicSubscriber<Bytes>| async move {
            let message = subscriber.next().await?;
            Some(((index, message), subscriber))
        };
        Ok(unfold(subscriber, next).boxed())
    }
}

/// Removes each filter that another filter covers.
fn without_covered(filters: Vec<Filter>) -> Vec<Filter> {
    let mut kept: Vec<Filter> = Vec::new();
    for filter in filters {
        if !kept.iter().any(|other| other.covers(&filter)) {
            kept.retain(|other| !filter.covers(other));
            kept.push(filter);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn covered_filters_are_removed() {
        let reduce = |filters: &[&str]| {
            let filters = filters.iter().map(|filter| Filter::new(filter).unwrap()).collect();
            without_covered(filters).iter().map(Filter::to_string).collect::<Vec<_>>()
        };
        assert_eq!(reduce(&["a/b", "a/+", "b", "a/b", "a/c"]), ["a/+", "b"]);
        assert_eq!(reduce(&["a/+", "+/b"]), ["a/+", "+/b"], "neither filter covers the other");
    }
}
