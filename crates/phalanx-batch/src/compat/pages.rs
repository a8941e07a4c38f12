//! The released ways to cut the items of a command into pages, and to derive the pages' keys.
//!
//! The cluster stores a hash of each page under its key. A script may repeat an idempotency key with another release or
//! front end, which must then produce the same pages, so none of this can change.

use phalanx_jobs::items::{INLINE_BYTES_MAX, Item};

use crate::model::{PAGE_BYTES_MAX, encoded_len};

/// The bytes of a page that are available for its items.
const ITEMS_BYTES_MAX: usize = PAGE_BYTES_MAX - 8;

/// Returns the key of a page of commands.
pub(crate) fn command_page_key(key: &str, page: u64) -> u128 {
    let mut first = [0; 16];
    first.copy_from_slice(&blake3::hash(key.as_bytes()).as_bytes()[..16]);
    u128::from_le_bytes(first).wrapping_add(page.into())
}

/// The files of the items, as far as they affect the pages.
#[derive(Debug, Clone, Copy, Default)]
pub struct ItemFiles {
    /// Whether the items are the files of a directory.
    pub are_items: bool,
    /// Whether the batch has file columns.
    pub has_columns: bool,
}

/// The estimate of an item's size by which a front end of 0.1.13 or 0.1.14 filled its pages.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Estimate {
    /// The estimate of the CLI, and of `CommandBatch::add_files`.
    Cli,
    /// The estimate of the HTTP API, and of `CommandBatch::add`.
    Http,
}

impl Estimate {
    fn size(self, item: &Item, files: ItemFiles) -> usize {
        let text: usize = item.values.iter().map(|value| value.len()).sum();
        let count = item.values.len();
        match self {
            _ if files.are_items => text + 3 * count + 4 + INLINE_BYTES_MAX + 8,
            Self::Cli => text + 3 * count + 4,
            Self::Http => text + 8 * count + 8,
        }
    }

    /// Returns the first pages of `items`. There are several if the lists of the file columns have outgrown the estimate.
    pub(crate) fn first_pages(self, items: &[Item], files: ItemFiles) -> Vec<&[Item]> {
        let mut bytes = 0;
        let overflow = items.iter().position(|item| {
            bytes += self.size(item, files);
            bytes > ITEMS_BYTES_MAX
        });
        let page = &items[..overflow.map_or(items.len(), |at| at.max(1))];
        if !files.has_columns {
            return vec![page];
        }

        let largest = page.iter().map(encoded_len).max().unwrap_or(1);
        page.chunks((ITEMS_BYTES_MAX / largest).max(1)).collect()
    }
}
