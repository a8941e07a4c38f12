//! The handler that subscribes to topics.

use futures_util::StreamExt;
use futures_util::future::{ready, try_join_all};
use futures_util::stream::{BoxStream, select_all, unfold};
use phalanx::Topic;
use phalanx_jobs::TopicQuestions;
use phalanx_topics::Filter;

use crate::error::ApiError;
use crate::permissions::class;
use crate::quorum::RecordAccess;
use crate::service::Service;
use crate::topics::ToldMessage;

/// The maximum number of filters in one subscription. It is limited because the node buffers up to 16 MiB of
/// unread messages for each filter.
const FILTERS_MAX: usize = 16;

impl Service {
    /// Returns each message that matches any of the filters once, until the node stops.
    pub(crate) async fn messages(
        &self,
        filters: Vec<Filter>,
    ) -> Result<BoxStream<'static, ToldMessage>, ApiError> {
        self.admit("topics", None, &class::<TopicQuestions>(), RecordAccess::None).await?;
        let (topics, filters) = (&self.control()?.topics(), without_covered(filters));
        if filters.len() > FILTERS_MAX {
            return Err(ApiError::failed(format!(
                "too many filters: got {}, and the limit is {FILTERS_MAX}; split them over several \
                 subscriptions",
                filters.len()
            )));
        }
        let subscribe = |filter: String| async move { topics.subscribe(&Topic::bytes("#").at(filter)).await };
        let subscribers = try_join_all(filters.iter().map(Filter::to_string).map(subscribe)).await?;
        let streams = subscribers.into_iter().enumerate().map(|(index, subscriber)| {
            unfold(subscriber, move |mut it| async move { Some(((index, it.next().await?), it)) }).boxed()
        });
        let mut missed = 0;
        let messages = select_all(streams).filter_map(move |(index, message)| {
            missed += message.missed();
            // An earlier filter may deliver this message too.
            let is_first = !filters[..index].iter().any(|filter| filter.matches(message.topic()));
            ready(is_first.then(|| ToldMessage { missed: std::mem::take(&mut missed), ..(&message).into() }))
        });
        Ok(messages.boxed())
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
