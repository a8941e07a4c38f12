//! Pagination of lists that may not fit in one message.

use std::iter::{Peekable, successors};

use serde::Serialize;

use crate::limits::PAGE_BYTES_MAX;

/// One page of a list.
pub(crate) struct Page<T> {
    pub(crate) items: Vec<T>,
    /// Whether more items follow this page.
    pub(crate) more: bool,
}

/// Takes items from `list` until the page reaches `PAGE_BYTES_MAX` or the list ends.
pub(crate) fn next_page<T: Serialize>(list: &mut Peekable<impl Iterator<Item = T>>) -> Page<T> {
    let (mut items, mut bytes) = (Vec::new(), 0);
    while bytes < PAGE_BYTES_MAX
        && let Some(item) = list.next()
    {
        bytes += encoded_bytes(&item);
        items.push(item);
    }
    Page { items, more: list.peek().is_some() }
}

/// Splits a list into at least one reply. `reply` takes a page's items, and whether more follow.
pub(crate) fn pages<T: Serialize, R>(list: Vec<T>, reply: impl Fn(Vec<T>, bool) -> R) -> Vec<R> {
    let mut list = list.into_iter().peekable();
    let pages = successors(Some(next_page(&mut list)), |last| last.more.then(|| next_page(&mut list)));
    pages.map(|page| reply(page.items, page.more)).collect()
}

/// Returns the encoded size of a value in bytes, without allocating a buffer.
pub(crate) fn encoded_bytes(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_cover_the_list_in_order() {
        let half = |first: u8| vec![first; PAGE_BYTES_MAX / 2];
        let all = [half(1), half(2), half(3), half(4), half(5)];
        for count in 0..=all.len() {
            let mut list = all[..count].iter().peekable();
            let mut collected = Vec::new();
            loop {
                let page = next_page(&mut list);
                assert!(page.items.len() <= 2 && page.items.is_empty() == (count == 0));
                collected.extend(page.items);
                if !page.more {
                    break;
                }
            }
            assert!(collected.into_iter().eq(&all[..count]));
        }
    }
}
