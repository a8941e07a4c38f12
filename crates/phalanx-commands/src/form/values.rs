//! The values of a form that are more than a number or a string.

use std::collections::BTreeMap;
use std::str::FromStr;

use phalanx_base::Resources;
use phalanx_batch::internal::ITEM_BYTES_MAX;
use phalanx_jobs::items::Item;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use toml::Value;

use super::error::FormError;
use super::placeholders::{ITEM_TEXT_BYTES_MAX, check_memory_unit};
use crate::text::{Section, Size, check_memory_need, resource_entry};

/// An upper bound on the encoded size of a length or a tag.
const OVERHEAD_BYTES: usize = 8;

/// One item: a value, or a list of values.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "an item must be a string or a list of strings")]
pub enum ItemValues {
    One(String),
    Many(Vec<String>),
}

/// The framing of items and results on the standard input and output of a pooled process.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PoolFraming {
    Lines,
    Frames,
}

impl FromStr for PoolFraming {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "lines" => Ok(Self::Lines),
            "frames" => Ok(Self::Frames),
            _ => Err("use lines or frames"),
        }
    }
}

/// The character between the fields of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delimiter(pub(crate) u8);

impl FromStr for Delimiter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.as_bytes() {
            b"tab" | b"\\t" => Ok(Self(b'\t')),
            b"space" => Ok(Self(b' ')),
            [byte] if !b"\"\r\n".contains(byte) => Ok(Self(*byte)),
            _ => Err("use tab, space, or one ASCII character other than a quote"),
        }
    }
}

/// Returns the items of a list, and the number of values of each, unless the list is empty.
pub(crate) fn parse_items(rows: &[ItemValues]) -> Result<Option<(Vec<Item>, usize)>, FormError> {
    let mut items = Vec::with_capacity(rows.len());
    let mut width = None;
    for (number, row) in (1_u64..).zip(rows) {
        let values = match row {
            ItemValues::One(value) => std::slice::from_ref(value),
            ItemValues::Many(values) => values,
        };

        let count = values.len();
        let first = *width.get_or_insert(count);
        if count != first {
            return Err(FormError::new(
                "items",
                format!("item {number} has {count} values, but item 1 has {first}"),
            ));
        }

        let text_bytes: usize = values.iter().map(String::len).sum();
        if text_bytes > ITEM_TEXT_BYTES_MAX || text_bytes + (count + 1) * OVERHEAD_BYTES > ITEM_BYTES_MAX {
            let limit = Size(ITEM_TEXT_BYTES_MAX as u64);
            return Err(FormError::new(
                "items",
                format!("item {number} exceeds {limit}: pass a path instead"),
            ));
        }
        items.push(Item::new(values.iter().map(|value| value.clone().into()).collect(), None));
    }
    Ok(width.map(|width| (items, width)))
}

pub(super) fn read_command(section: &mut Section) -> Vec<String> {
    match section.take("command") {
        None => Vec::new(),
        Some(Value::Array(words)) => words.iter().filter_map(|word| section.read("command", word)).collect(),
        Some(Value::String(program)) if !program.contains(char::is_whitespace) => vec![program],
        Some(_) => {
            let hint = r#"no shell splits the command: write a list of arguments, such as ["gzip", "-k", "{in}"], or use `script`"#;
            section.add_error("command", hint);
            Vec::new()
        }
    }
}

pub(super) fn read_items(section: &mut Section) -> Option<Vec<ItemValues>> {
    let items = match section.take("items")? {
        Value::Array(items) => items,
        item => vec![item],
    };
    if items.is_empty() {
        section.add_error("items", "the list is empty");
    }
    let mut item = |item: &Value| match item {
        Value::Array(values) => {
            Some(ItemValues::Many(values.iter().filter_map(|value| section.read("items", value)).collect()))
        }
        value => section.read("items", value).map(ItemValues::One),
    };
    Some(items.iter().filter_map(&mut item).collect())
}

/// Reads `cores`, `memory` and `gpu`, and the table `needs`.
pub(super) fn read_needs(section: &mut Section) -> BTreeMap<String, f64> {
    let named = ["cores", "memory", "gpu"].map(|key| Some((key, key.to_owned(), section.take(key)?)));
    let mut amounts: Vec<_> = named.into_iter().flatten().collect();
    match section.take("needs") {
        None => {}
        Some(Value::Table(table)) => amounts.extend(table.into_iter().map(|(name, it)| ("needs", name, it))),
        Some(_) => section.add_error("needs", "use a table of amounts, such as needs = { licence = 1 }"),
    }
    let mut needs = BTreeMap::new();
    for (key, name, amount) in amounts {
        let parsed = resource_entry(&name, &amount).and_then(|entry| {
            entry.strip_prefix("memory=").map_or(Ok(()), check_memory_unit)?;
            let parsed = entry.parse::<Resources>().map_err(|error| error.to_string())?;
            check_memory_need(&parsed).map(|()| parsed)
        });
        match parsed {
            Err(problem) => section.add_error(key, problem),
            Ok(_) if needs.contains_key(&name) => section.add_error(key, format!("{name} is given twice")),
            Ok(parsed) => needs.extend(parsed.iter().map(|(name, amount)| (name.to_owned(), amount))),
        }
    }
    needs
}
