//! The values and files of a batch's items, which the scheduler loads one page at a time.

use std::collections::VecDeque;
use std::ops::Range;

use phalanx_jobs::items::Content;

use crate::engine::protocol::size;
use crate::model::Items;

/// The number of cached pages of items for each batch.
const PAGES_MAX: usize = 4;

/// The most recently loaded pages. At most one page is being loaded.
#[derive(Default)]
pub(super) struct Pages {
    /// The pages, newest first, each with the index of its first item.
    cached: VecDeque<(u64, Items)>,
    load: Load,
    /// Why the items could not be read, until that succeeds.
    pub(super) error: Option<String>,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Load {
    #[default]
    None,
    /// The page with this index is needed.
    Requested(u64),
    InFlight,
}

impl Pages {
    /// Requests the page that has an item. Has no effect during another load, so callers try again after each one.
    pub(super) fn request(&mut self, index: u64) {
        if self.load == Load::None {
            self.load = Load::Requested(index);
        }
    }

    /// Returns the item whose page the driver must load now.
    pub(super) fn begin_load(&mut self) -> Option<u64> {
        let Load::Requested(index) = self.load else { return None };
        self.load = Load::InFlight;
        Some(index)
    }

    pub(super) fn end_load(&mut self, page: Result<(u64, Items), String>) {
        self.load = Load::None;
        self.error = None;
        match page {
            Ok(page) => {
                self.cached.truncate(PAGES_MAX - 1);
                self.cached.push_front(page);
            }
            Err(error) => self.error = Some(error),
        }
    }

    /// Returns an item's input file, if it has one and is cached.
    pub(super) fn file(&self, index: u64) -> Option<&Content> {
        self.cached.iter().find_map(|(first, page)| match page {
            Items::List(items) => items.get(usize::try_from(index.checked_sub(*first)?).ok()?)?.file.as_ref(),
            Items::Range { .. } => None,
        })
    }

    /// Returns the first items of `indexes`: at least one, and no more than fit into `bytes`. Returns `None`
    /// if the first one is not cached.
    pub(super) fn slice(&self, indexes: &Range<u64>, bytes: usize) -> Option<Items> {
        let (offset, page) = self.cached.iter().find_map(|(first, page)| {
            Some((indexes.start.checked_sub(*first).filter(|offset| *offset < page.count())?, page))
        })?;
        let count = (indexes.end - indexes.start).min(page.count() - offset);
        Some(match *page {
            Items::Range { first, step, width, .. } => Items::Range {
                first: first.wrapping_add(step.wrapping_mul(offset as i64)),
                step,
                count,
                width,
            },
            Items::List(ref items) => {
                let mut total = 0;
                let fitting = items[offset as usize..][..count as usize].iter().take_while(|item| {
                    let is_first = total == 0;
                    total += size(item);
                    is_first || total <= bytes
                });
                Items::List(fitting.cloned().collect())
            }
        })
    }
}
