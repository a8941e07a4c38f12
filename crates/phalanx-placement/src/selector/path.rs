//! Label paths, which name a key of any item or of one specific item.

use std::fmt;
use std::str::FromStr;

use phalanx_base::Labels;
use serde::{Deserialize, Serialize};

use super::SelectorError;
use super::parse::Parser;
use super::token::print_into;

/// The name by which a selector refers to a label. A worker's labels are a list of items, and each item can
/// have keys. `gpu` means the item `gpu`, or the key `gpu` of any item. `core;group` means the key `group` of
/// the item `core`. The syntax is that of [`Labels`], with the escapes of a [`Selector`](crate::Selector).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct LabelPath {
    pub(super) item: Option<String>,
    pub(super) key: String,
}

impl LabelPath {
    /// Returns whether `labels` contain this label, with or without a value.
    #[must_use]
    pub fn is_in(&self, labels: &Labels) -> bool {
        match &self.item {
            Some(item) => labels.item(item).is_some_and(|item| item.has(&self.key)),
            None => labels.items().iter().any(|item| item.name() == self.key || item.has(&self.key)),
        }
    }

    /// Returns the label's values in item order. There are several if several items have the key. An item
    /// name, or a key without a value, yields none.
    pub fn values<'l>(&self, labels: &'l Labels) -> impl Iterator<Item = &'l str> {
        let named = |item: &str| self.item.as_deref().is_none_or(|own| own == item);
        labels.items().iter().filter(move |item| named(item.name())).filter_map(|item| item.value(&self.key))
    }
}

impl FromStr for LabelPath {
    type Err = SelectorError;
    fn from_str(text: &str) -> Result<Self, SelectorError> {
        Parser::new(text)?.parse_path()
    }
}

impl TryFrom<String> for LabelPath {
    type Error = SelectorError;
    fn try_from(text: String) -> Result<Self, SelectorError> {
        text.parse()
    }
}

impl From<LabelPath> for String {
    fn from(path: LabelPath) -> Self {
        path.to_string()
    }
}

impl fmt::Display for LabelPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        if let Some(item) = &self.item {
            print_into(item, &mut text);
            text.push(';');
        }
        print_into(&self.key, &mut text);
        f.pad(&text)
    }
}
