//! Node labels, such as `core;group=group1;master, meta2;labelA=1`.
//!
//! Selectors match labels to decide where work can run. Labels come from configuration, from an operator's
//! update of one item, and from other nodes. The same parser validates all of them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize, Serializer};

use crate::item::{Item, ItemError};
use crate::label_text::{parse_item, split_items};

/// The labels of a node: uniquely named items in insertion order.
///
/// In the text format, commas separate items and semicolons separate an item's keys:
/// `core;group=group1;master, meta2;labelA=1`. Whitespace around a name, key or value is ignored. Inside one,
/// `, ; = %`, whitespace and control characters are printed as percent-escapes of their UTF-8 bytes, such as
/// `%2C`. Printing and parsing round-trip. Two values are equal if they print the same, so order matters.
/// Labels are serialized as their text.
///
/// # Examples
///
/// ```
/// use phalanx_base::Labels;
///
/// let mut labels: Labels = "host;zone=a;gpu, spot".parse()?;
/// assert_eq!(labels.items().len(), 2);
/// assert!(labels.item("spot").is_some());
///
/// labels.remove("spot");
/// assert_eq!(labels.to_string(), "host;zone=a;gpu");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Deserialize)]
#[serde(try_from = "String")]
pub struct Labels {
    items: Vec<Item>,
}

/// An error from parsing or updating [`Labels`]. A failed update leaves the labels unchanged.
///
/// Positions are byte offsets into the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LabelsError {
    /// A separator or control character appears where it must be escaped.
    #[error("{found:?} is not allowed at byte {at}: write it as a percent-escape, such as %2C for a comma")]
    Forbidden {
        /// The character that must be escaped.
        found: char,
        /// The byte offset of the character.
        at: usize,
    },
    /// A percent sign is not followed by two hexadecimal digits.
    #[error("the percent sign at byte {at} needs two hexadecimal digits: write %25 for the sign itself")]
    Escape {
        /// The byte offset of the percent sign.
        at: usize,
    },
    /// The percent-escapes in a name, key or value do not decode to valid UTF-8.
    #[error("the percent-escapes in the text at byte {at} are not valid UTF-8")]
    NotUtf8 {
        /// The byte offset of the name, key or value.
        at: usize,
    },
    /// A label item's name is followed by `=` and a value. Only an item's keys can have values.
    #[error("unexpected '=' at byte {at}: only keys can have a value, write name;key=value")]
    NameWithValue {
        /// The byte offset of the `=`.
        at: usize,
    },
    /// An item is invalid.
    #[error("bad item at byte {at}: {reason}")]
    Item {
        /// The byte offset of the invalid name or key.
        at: usize,
        /// The reason why the item is invalid.
        reason: ItemError,
    },
    /// Two items have the same name.
    #[error("duplicate item {name:?} at byte {at}: specify it only once")]
    RepeatedItem {
        /// The repeated item name.
        name: String,
        /// The byte offset of the item's second occurrence.
        at: usize,
    },
    /// There are more items than [`Labels::ITEMS_MAX`].
    #[error("more than {} labels: remove some", Labels::ITEMS_MAX)]
    TooManyItems,
    /// The input text or its printed form is longer than [`Labels::LENGTH_MAX`].
    #[error("the labels are {length} bytes long; the limit is {}: remove some", Labels::LENGTH_MAX)]
    TooLong {
        /// The length of the labels in bytes, including escapes.
        length: usize,
    },
}

impl Labels {
    /// The maximum number of items, which bounds the work of matching a selector against one node.
    pub const ITEMS_MAX: usize = 64;
    /// The maximum length of the labels' text in bytes. The limit exists because every worker's labels are
    /// replicated to every control node.
    pub const LENGTH_MAX: usize = 4096;
    /// The label that marks a worker as draining, so that its job instances move elsewhere. The label takes
    /// effect only while the worker accepts no new tasks.
    pub const DRAINING: &str = "phalanx.draining";
    /// The label that marks a worker whose labels differ from its permanent ones on purpose.
    #[doc(hidden)]
    pub const OVERRIDDEN: &str = "phalanx.overridden";
    /// The key of the label that says which stored object a worker holds. Its value has the form `SET/NAME`.
    /// Workers never carry this label themselves: the scheduler adds it temporarily for a single placement
    /// decision.
    pub const NEAR: &str = "phalanx.near";

    /// The label key that marks a worker as unable to run health checks. A job with health checks has a
    /// selector that excludes workers with this key. The label is never stored on a worker: the scheduler
    /// derives it from the features that the worker supports.
    pub const UNCHECKED: &str = "phalanx.unchecked";

    /// Returns all items in insertion order.
    #[must_use]
    pub fn items(&self) -> &[Item] {
        &self.items
    }

    /// Returns the item with the given name.
    #[must_use]
    pub fn item(&self, name: &str) -> Option<&Item> {
        self.items.iter().find(|item| item.name() == name)
    }

    /// Returns whether there are no items.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Replaces and returns the item with the same name, or appends `item` if there is none.
    ///
    /// # Errors
    /// Returns [`LabelsError::TooManyItems`] or [`LabelsError::TooLong`] if the result would exceed a limit.
    /// The labels are then unchanged.
    pub fn update(&mut self, item: Item) -> Result<Option<Item>, LabelsError> {
        let mut items = self.items.clone();
        let replaced = match items.iter().position(|own| own.name() == item.name()) {
            Some(index) => Some(std::mem::replace(&mut items[index], item)),
            None => {
                items.push(item);
                None
            }
        };
        *self = Self::checked(items)?;
        Ok(replaced)
    }

    /// Adds a [`NEAR`](Self::NEAR) label for each stored object that a worker holds, for use in one placement
    /// decision. The result may exceed the label limits and must not be serialized.
    #[must_use]
    pub fn near<'o>(mut self, objects: impl IntoIterator<Item = &'o str>) -> Self {
        self.items.extend(objects.into_iter().map(|object| Item::with_one(Self::NEAR, Self::NEAR, object)));
        self
    }

    /// Removes and returns the item with the given name.
    pub fn remove(&mut self, name: &str) -> Option<Item> {
        let index = self.items.iter().position(|item| item.name() == name)?;
        Some(self.items.remove(index))
    }

    /// Creates labels from uniquely named items, checking the count and length limits.
    fn checked(items: Vec<Item>) -> Result<Self, LabelsError> {
        if items.len() > Self::ITEMS_MAX {
            return Err(LabelsError::TooManyItems);
        }
        let labels = Self { items };
        let length = labels.print().len();
        if length > Self::LENGTH_MAX {
            return Err(LabelsError::TooLong { length });
        }
        Ok(labels)
    }

    fn parse(text: &str) -> Result<Self, LabelsError> {
        if text.len() > Self::LENGTH_MAX {
            return Err(LabelsError::TooLong { length: text.len() });
        }
        let mut items: Vec<Item> = Vec::new();
        for (item, at) in split_items(text) {
            if items.len() == Self::ITEMS_MAX {
                return Err(LabelsError::TooManyItems);
            }
            let start = at + item.len() - item.trim_start().len();
            let item = parse_item(item, at)?;
            if items.iter().any(|own| own.name() == item.name()) {
                return Err(LabelsError::RepeatedItem { name: item.name().to_owned(), at: start });
            }
            items.push(item);
        }
        Self::checked(items)
    }

    fn print(&self) -> String {
        let mut text = String::new();
        for (index, item) in self.items.iter().enumerate() {
            if index > 0 {
                text.push(',');
            }
            item.print_into(&mut text);
        }
        text
    }
}

impl Serialize for Labels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.print())
    }
}

impl FromStr for Labels {
    type Err = LabelsError;
    fn from_str(text: &str) -> Result<Self, LabelsError> {
        Self::parse(text)
    }
}

impl TryFrom<&str> for Labels {
    type Error = LabelsError;
    fn try_from(text: &str) -> Result<Self, LabelsError> {
        Self::parse(text)
    }
}

impl TryFrom<String> for Labels {
    type Error = LabelsError;
    fn try_from(text: String) -> Result<Self, LabelsError> {
        Self::parse(&text)
    }
}

impl From<Labels> for String {
    fn from(labels: Labels) -> Self {
        labels.print()
    }
}

impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.print())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ItemPart;
    use proptest::prelude::*;

    fn labels(text: &str) -> Labels {
        text.parse().expect(text)
    }

    fn parse_error(text: &str) -> LabelsError {
        text.parse::<Labels>().expect_err(text)
    }

    #[test]
    fn labels_expose_their_items() {
        let labels = labels("core;group=group1;master, meta2;labelA=1");
        assert_eq!(labels.items().len(), 2);
        assert_eq!(labels.item("core").and_then(|item| item.value("group")), Some("group1"));
        assert!(labels.item("core").is_some_and(|item| item.has("master")));
        assert_eq!(labels.item("Core"), None);
        assert_eq!(labels.to_string(), "core;group=group1;master,meta2;labelA=1");
    }

    #[test]
    fn text_is_canonical_after_one_print() {
        for (given, printed) in [
            ("", ""),
            (" \t", ""),
            (" b , a ; k = v ;k2 ", "b,a;k=v;k2"),
            ("a;k=two words", "a;k=two%20words"),
            ("%61;%c3%bc=%C3%BC", "a;ü=ü"),
            ("a;k=%2c%3B%3d%25%0a", "a;k=%2C%3B%3D%25%0A"),
            ("größe;名前=值", "größe;名前=值"),
            ("a;k=%20 x %20", "a;k=%20%20x%20%20"),
        ] {
            assert_eq!(labels(given).to_string(), printed);
            assert_eq!(labels(printed), labels(given));
        }
    }

    #[test]
    fn errors_report_position_and_cause() {
        let empty = |at, part| LabelsError::Item { at, reason: ItemError::Empty { part } };
        assert_eq!(parse_error("a,,b"), empty(2, ItemPart::Name));
        assert_eq!(parse_error("a, "), empty(3, ItemPart::Name));
        assert_eq!(parse_error("a;"), empty(2, ItemPart::Key));
        assert_eq!(parse_error("a; =v"), empty(3, ItemPart::Key));
        assert_eq!(parse_error("ä,a=1"), LabelsError::NameWithValue { at: 4 });
        assert_eq!(parse_error("a;k=1=2"), LabelsError::Forbidden { found: '=', at: 5 });
        assert_eq!(parse_error("a;k=1\u{7}2"), LabelsError::Forbidden { found: '\u{7}', at: 5 });
        assert_eq!(parse_error("a;k=%2"), LabelsError::Escape { at: 4 });
        assert_eq!(parse_error("a;k=%+1"), LabelsError::Escape { at: 4 });
        assert_eq!(parse_error("a;k=%é1"), LabelsError::Escape { at: 4 });
        assert_eq!(parse_error("a;k=%ff"), LabelsError::NotUtf8 { at: 4 });
        assert_eq!(parse_error("a, b, a"), LabelsError::RepeatedItem { name: "a".into(), at: 6 });
        let reason = ItemError::RepeatedKey { item: "a".into(), key: "k".into() };
        assert_eq!(parse_error("a;k;%6B=1"), LabelsError::Item { at: 4, reason });
        assert_eq!(
            parse_error("a, b;k;k").to_string(),
            "bad item at byte 7: duplicate key \"k\" in item \"b\": specify it only once"
        );
    }

    #[test]
    fn update_and_remove_affect_one_item() {
        let mut labels = labels("a;k=1,b,c");
        let update = |labels: &mut Labels, text: &str| labels.update(text.parse().unwrap()).unwrap();
        assert_eq!(update(&mut labels, "a;k=2").map(String::from), Some("a;k=1".to_owned()));
        assert_eq!(update(&mut labels, "d;x"), None);
        assert_eq!(labels.to_string(), "a;k=2,b,c,d;x");
        assert_eq!(labels.remove("b").map(String::from), Some("b".to_owned()));
        assert_eq!(labels.remove("b"), None);
        assert_eq!(labels.to_string(), "a;k=2,c,d;x");
    }

    #[test]
    fn limits_are_enforced_and_failed_update_changes_nothing() {
        let full: Vec<String> = (0..Labels::ITEMS_MAX).map(|number| format!("i{number}")).collect();
        let mut full = labels(&full.join(","));
        let before = full.clone();
        assert_eq!(full.update(Item::new("one-more").unwrap()), Err(LabelsError::TooManyItems));
        assert_eq!(full, before);
        assert!(full.update(Item::new("i0").unwrap()).is_ok());
        assert_eq!(parse_error(&format!("{full},one-more")), LabelsError::TooManyItems);

        let value = "v".repeat(250);
        let long: Vec<String> = (0..16).map(|number| format!("{number:x};k={value}")).collect();
        let mut long = labels(&long.join(","));
        assert_eq!(long.to_string().len(), 16 * 254 + 15);
        let item = Item::new("x").unwrap().with_value("k", "v".repeat(30)).unwrap();
        assert_eq!(long.update(item), Err(LabelsError::TooLong { length: 4079 + 35 }));
        assert_eq!(long.items().len(), 16);
        assert_eq!(parse_error(&" ".repeat(4097)), LabelsError::TooLong { length: 4097 });
        let spaces = vec![format!("i;k=x{}x", " ".repeat(250)); 6];
        let spaces: Vec<String> = spaces.iter().enumerate().map(|(n, item)| format!("{n}{item}")).collect();
        assert!(matches!(parse_error(&spaces.join(",")), LabelsError::TooLong { length } if length > 4096));
    }

    /// Returns a proptest strategy that generates random text from separators, escapes, whitespace and
    /// letters. Some of the texts are valid labels.
    fn label_like_text() -> impl Strategy<Value = String> {
        "([a-dä ]{0,3}(;[a-d\\x00-\\x20é%]{0,3}(=[0-9a-f% ]{0,4})?){0,3},){0,3}[a-d,;=%]{0,6}"
    }

    proptest! {
        #[test]
        fn arbitrary_text_round_trips_or_is_rejected(text in prop_oneof!["(?s).{0,60}", label_like_text()]) {
            if let Ok(labels) = text.parse::<Labels>() {
                let printed = labels.to_string();
                prop_assert_eq!(printed.parse::<Labels>(), Ok(labels.clone()));
                prop_assert_eq!(labels.to_string(), printed);
            }
        }

        #[test]
        fn arbitrary_labels_round_trip_through_text_and_serde(
            items in prop::collection::vec(("(?s).{1,8}", prop::collection::btree_map("(?s).{1,8}",
                prop::option::of("(?s).{0,8}"), 0..4)), 0..6)
        ) {
            let mut labels = Labels::default();
            for (name, keys) in items {
                let item = keys.into_iter().fold(Item::new(name).unwrap(), |item, (key, value)| {
                    item.with(key, value).unwrap()
                });
                labels.update(item.clone()).unwrap();
                prop_assert_eq!(labels.item(item.name()), Some(&item));
            }
            prop_assert_eq!(labels.to_string().parse::<Labels>(), Ok(labels.clone()));
            let bytes = postcard::to_vec(&labels).unwrap();
            prop_assert_eq!(postcard::from_bytes::<Labels>(&bytes), Ok(labels));
        }

        #[test]
        fn serde_and_parser_reject_the_same_input(text in label_like_text()) {
            let bytes = postcard::to_vec(&text).unwrap();
            prop_assert_eq!(postcard::from_bytes::<Labels>(&bytes).ok(), text.parse().ok());
        }
    }
}
