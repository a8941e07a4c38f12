//! The keys of the recorded usage in the cluster state, and the merge of two versions of them after a fork.
//!
//! | key | value |
//! |---|---|
//! | `usage` | the boot that wrote last, since 0.1.16; a state without epochs keeps a losing version only if its root differs |
//! | `usage\0` | the [`Books`] |
//! | `usage\0MONTH` | the month's total |
//! | `usage\0MONTH/BOOT` | the part of that total which one boot of a control node has recorded, since 0.1.16 |

use std::collections::BTreeMap;

use bytes::Bytes;
use phalanx_base::fields;
use phalanx_consensus::internal::{LosingVersion, View};
use phalanx_consensus::{StateError, Transaction};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::meter::{Books, Month};

pub(super) const ROOT: &str = "usage";
pub(super) const BOOKS: &str = "usage\0";

/// The format number that begins each value.
const FORMAT: u8 = 1;

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    super::protocol::encode(&(FORMAT, value))
}

pub(super) fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    let Ok((FORMAT, value)) = fields::decode(value) else { return None };
    Some(value)
}

pub(super) fn total_key(month: &str) -> String {
    format!("{BOOKS}{month}")
}

pub(super) fn part_key(month: &str, boot: &str) -> String {
    format!("{BOOKS}{month}/{boot}")
}

/// Returns the condition of every write: that the books still have the revision at which they were read.
pub(super) fn if_unchanged(revision: Option<u64>) -> Transaction {
    match revision {
        Some(revision) => Transaction::new().if_revision(BOOKS, revision),
        None => Transaction::new().if_absent(BOOKS),
    }
}

/// All recorded usage.
#[derive(Default)]
struct Usage {
    books: Books,
    months: BTreeMap<String, Month>,
}

impl Usage {
    fn decode<'a>(entries: impl IntoIterator<Item = (&'a String, &'a Bytes)>) -> Option<Self> {
        let mut usage = Self::default();
        for (key, value) in entries {
            let Some(name) = key.strip_prefix(BOOKS) else { continue };
            if name.is_empty() {
                usage.books = decode(value)?;
            } else if let Some((month, boot)) = name.split_once('/') {
                usage
                    .months
                    .entry(month.to_owned())
                    .or_default()
                    .recorded_by
                    .insert(boot.to_owned(), decode(value)?);
            } else {
                usage.months.entry(name.to_owned()).or_default().total = decode(value)?;
            }
        }
        Some(usage)
    }
}

/// Returns the writes that add the usage which has lost a merge, or `None` if a value cannot be decoded.
pub(super) fn combine(view: &View, losing: &LosingVersion) -> Result<Option<Transaction>, StateError> {
    let entries = view.entries(BOOKS)?;
    let Some(mut ours) = Usage::decode(entries.iter().map(|it| (&it.key, &it.value))) else {
        return Ok(None);
    };
    let Some(theirs) = Usage::decode(losing) else { return Ok(None) };

    ours.books.merge(&theirs.books);
    let revision = entries.first().filter(|entry| entry.key == BOOKS).map(|entry| entry.revision);
    let mut writes = if_unchanged(revision).put(BOOKS, encode(&ours.books));

    for (name, month) in &theirs.months {
        let before = ours.months.remove(name).unwrap_or_default();
        let mut merged = before.clone();
        merged.merge(month);

        if merged.total != before.total {
            writes = writes.put(total_key(name), encode(&merged.total));
        }
        for (boot, part) in &merged.recorded_by {
            if before.recorded_by.get(boot) != Some(part) {
                writes = writes.put(part_key(name, boot), encode(part));
            }
        }
    }
    Ok(Some(writes))
}
