//! The text syntax for changing a node's labels.

use std::fmt;
use std::str::FromStr;

use phalanx::Labels;
use phalanx_base::{Item, ItemError, LabelsError};

/// One change to a node's labels, such as `gpu`, `zone=a` or `gpu-`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelChange {
    item: Option<String>,
    /// The key to change. If `item` and `value` are both `None`, this field holds the name of a label instead
    /// of a key.
    target: String,
    value: Option<String>,
    is_removal: bool,
}

impl fmt::Display for LabelChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let item = self.item.as_ref().map_or(String::new(), |item| format!("{item};"));
        match &self.value {
            Some(value) => write!(f, "{item}{}={value}", self.target),
            None => write!(f, "{item}{}{}", self.target, if self.is_removal { "-" } else { "" }),
        }
    }
}

impl FromStr for LabelChange {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (rest, value) = match text.split_once('=') {
            Some((rest, value)) => (rest, Some(value.to_owned())),
            None => (text, None),
        };
        let is_removal = value.is_none() && rest.ends_with('-');
        let rest = if is_removal { &rest[..rest.len() - 1] } else { rest };
        let (item, target) = match rest.split_once(';') {
            Some((item, target)) => (Some(item.to_owned()), target.to_owned()),
            None => (None, rest.to_owned()),
        };
        let is_named = !target.is_empty() && item.as_ref().is_none_or(|item| !item.is_empty());
        match is_named && !target.contains([';', ',']) && !target.starts_with('-') {
            true => Ok(Self { item, target, value, is_removal }),
            false => Err("invalid label change: use NAME, KEY=VALUE, 'NAME;KEY=VALUE', NAME- or 'NAME;KEY-'"),
        }
    }
}

/// Returns a copy of `item` with `key` set to `value`, adding the key if needed.
fn with_key(item: &Item, key: &str, value: Option<&str>) -> Result<Item, ItemError> {
    let put = |item: Item, key: &str, value: Option<&str>| match value {
        Some(value) => item.with_value(key, value),
        None => item.with_key(key),
    };
    let mut entries = item.keys().map(|(own, old)| (own, if own == key { value } else { old }));
    let changed = entries.try_fold(Item::new(item.name())?, |item, (key, value)| put(item, key, value))?;
    if item.has(key) { Ok(changed) } else { put(changed, key, value) }
}

/// Returns a copy of `item` without `key`.
fn without_key(item: &Item, key: &str) -> Result<Item, ItemError> {
    let mut kept = item.keys().filter(|(own, _)| *own != key);
    kept.try_fold(Item::new(item.name())?, |item, (key, value)| match value {
        Some(value) => item.with_value(key, value),
        None => item.with_key(key),
    })
}

impl LabelChange {
    /// Applies the change, and returns the new labels.
    ///
    /// # Errors
    /// Fails if the resulting labels would be invalid or too many.
    pub fn apply(&self, mut labels: Labels) -> Result<Labels, String> {
        let to_message = |error: ItemError| error.to_string();
        if self.is_removal {
            return self.remove_from(labels).map_err(|error| error.to_string());
        }
        let changed = match (&self.item, &self.value) {
            (Some(name), value) => {
                let item = labels.item(name).cloned().map_or_else(|| Item::new(name.as_str()), Ok);
                vec![
                    item.and_then(|item| with_key(&item, &self.target, value.as_deref()))
                        .map_err(to_message)?,
                ]
            }
            (None, None) if labels.item(&self.target).is_some() => Vec::new(),
            (None, None) => vec![Item::new(self.target.as_str()).map_err(to_message)?],
            (None, Some(value)) => {
                let mut matching: Vec<Item> =
                    labels.items().iter().filter(|item| item.has(&self.target)).cloned().collect();
                if matching.is_empty() {
                    let own = labels
                        .item(&self.target)
                        .cloned()
                        .map_or_else(|| Item::new(self.target.as_str()), Ok);
                    matching.push(own.map_err(to_message)?);
                }
                matching
                    .iter()
                    .map(|item| with_key(item, &self.target, Some(value)).map_err(to_message))
                    .collect::<Result<_, _>>()?
            }
        };
        for item in changed {
            labels.update(item).map_err(|error| error.to_string())?;
        }
        Ok(labels)
    }

    /// Removes the target of this change from `labels`. If the change names an item (one label), the target
    /// key is removed from that item only. Otherwise, the target is removed both as a label name and as a key
    /// of every label.
    fn remove_from(&self, mut labels: Labels) -> Result<Labels, LabelsError> {
        let is_selected = |item: &Item| self.item.as_ref().is_none_or(|name| name == item.name());
        let matching: Vec<Item> = labels
            .items()
            .iter()
            .filter(|item| is_selected(item) && item.has(&self.target))
            .cloned()
            .collect();
        if self.item.is_none() {
            labels.remove(&self.target);
        }
        for item in matching.iter().filter(|item| self.item.is_some() || item.name() != self.target) {
            // This cannot fail, because the item was valid with one more key.
            if let Ok(item) = without_key(item, &self.target) {
                labels.update(item)?;
            }
        }
        Ok(labels)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_changes_are_parsed_and_applied() {
        for (before, change, after) in [
            ("", "gpu", "gpu"),
            ("gpu;a=1", "gpu", "gpu;a=1"),
            ("", "zone=a", "zone;zone=a"),
            ("zone;zone=a", "zone=b", "zone;zone=b"),
            ("core;zone=a;x", "zone=b", "core;zone=b;x"),
            ("core;zone=a,edge;zone=a", "zone=b", "core;zone=b,edge;zone=b"),
            ("core", "core;group=a", "core;group=a"),
            ("", "core;master", "core;master"),
            ("core;group=a", "core;group", "core;group"),
            ("core,gpu", "gpu-", "core"),
            ("core;gpu;x=1,gpu", "gpu-", "core;x=1"),
            ("zone;zone=a", "zone-", ""),
            ("core;group=a;x,edge;group=b", "core;group-", "core;x,edge;group=b"),
            ("core", "absent-", "core"),
            ("", "empty=", "empty;empty="),
        ] {
            let (text, change) = (change, change.parse::<LabelChange>().expect(change));
            assert_eq!(change.to_string(), text);
            let labels = change.apply(before.parse().unwrap()).unwrap();
            assert_eq!(labels.to_string(), after, "{before} {change:?}");
        }
        for invalid in ["", "-", "=a", ";a", "a;", "--gpu", "a;b;c", "a,b"] {
            assert!(invalid.parse::<LabelChange>().is_err(), "{invalid}");
        }
    }
}
