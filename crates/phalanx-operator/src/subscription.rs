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
use crate::message::{LaterReply, LaterRequest};
use crate::topics::{ToldMessage, TopicsAsked, TopicsTold};
use crate::{FailureKind, Operated, Reply};

/// The maximum number of filters in one subscription. The node buffers up to 16 MiB of unread messages for
/// each.
const FILTERS_MAX: usize = 16;

/// An operator's subscription to the topics that match a list of filters.
pub(crate) struct Subscription {
    control: Control,
    filters: Vec<Filter>,
}

/// A message, with the index of the filter that delivered it.
type Found = (usize, TopicMessage<Bytes>);

impl Subscription {
    /// Returns the subscription if `message` is a subscribe request and the node supports topics.
    pub(crate) fn asked(node: &Operated, message: &[u8]) -> Option<Self> {
        let Operated::Control(control) = node else { return None };
        match LaterRequest::decode(message) {
            Ok(LaterRequest::Topics(TopicsAsked::Subscribe(filters))) if node.wire_max() >= 2 => {
                Some(Self { control: control.clone(), filters: needed(filters) })
            }
            _ => None,
        }
    }

    pub(crate) async fn tell(self, channel: &mut Channel) -> io::Result<()> {
        if self.filters.len() > FILTERS_MAX {
            let words = format!(
                "too many filters: got {}, and the limit is {FILTERS_MAX}; split them over several \
                 subscriptions",
                self.filters.len()
            );
            return channel.deliver(Reply::failed(FailureKind::Refused, words).encode()).await;
        }
        let subscribed =
            try_join_all(self.filters.iter().enumerate().map(|(at, filter)| self.messages(at, filter)));
        let mut messages = match subscribed.await {
            Ok(messages) => select_all(messages),
            Err(error) => {
                let refused = Reply::failed(FailureKind::Refused, error.to_string());
                return channel.deliver(refused.encode()).await;
            }
        };
        channel.deliver(LaterReply::Topics(TopicsTold::Done).encode()).await?;
        let mut missed = 0;
        loop {
            let next = tokio::select! {
                biased;
                _ = channel.receive() => return Ok(()),
                next = messages.next() => next,
            };
            let Some((at, message)) = next else { return Ok(()) };
            missed += message.missed();
            // An earlier filter delivers this message too.
            if self.filters[..at].iter().any(|filter| filter.matches(message.topic())) {
                continue;
            }
            let told = ToldMessage { missed: std::mem::take(&mut missed), ..ToldMessage::from(&message) };
            channel.deliver(LaterReply::Topics(TopicsTold::Message(told)).encode()).await?;
        }
    }

    async fn messages(
        &self,
        at: usize,
        filter: &Filter,
    ) -> Result<BoxStream<'static, Found>, TopicSubscribeError> {
        let topic = Topic::bytes("#").at(filter.to_string());
        let subscriber = self.control.topics().subscribe(&topic).await?;
        let next = move |mut subscriber: phalanx::TopicSubscriber<Bytes>| async move {
            let message = subscriber.next().await?;
            Some(((at, message), subscriber))
        };
        Ok(unfold(subscriber, next).boxed())
    }
}

/// Removes each filter that another filter covers.
fn needed(filters: Vec<Filter>) -> Vec<Filter> {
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
    fn what_another_filter_covers_is_not_needed() {
        let needed = |filters: &[&str]| {
            let filters = filters.iter().map(|filter| Filter::new(filter).unwrap()).collect();
            needed(filters).iter().map(Filter::to_string).collect::<Vec<_>>()
        };
        assert_eq!(needed(&["a/b", "a/+", "b", "a/b", "a/c"]), ["a/+", "b"]);
        assert_eq!(needed(&["a/+", "+/b"]), ["a/+", "+/b"], "neither filter covers the other");
    }
}
