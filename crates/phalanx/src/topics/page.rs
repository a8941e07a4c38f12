//! Pagination of retained messages.

use std::sync::Arc;

use phalanx_topics::{Exchange, Filter, Message, Now, TopicName};

/// The size in bytes at which a page is complete. The last message may exceed it.
const PAGE_BYTES_MAX: usize = 512 << 10;

/// The maximum number of retained messages per page.
const PAGE_MAX: usize = 1_000;

/// Returns the next page of retained messages that match `filter`, starting after the topic `after`.
pub(super) fn page(
    now: Now,
    exchange: &Exchange,
    filter: &Filter,
    mut after: Option<TopicName>,
) -> Vec<Arc<Message>> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while page.len() < PAGE_MAX
        && bytes < PAGE_BYTES_MAX
        && let Some(message) = exchange.next_retained(now, filter, after.as_ref())
    {
        bytes += message.bytes();
        after = Some(message.topic.clone());
        page.push(message);
    }
    page
}
