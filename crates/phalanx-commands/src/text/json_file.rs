//! Reads a job file or batch file that is written in JSON, with the keys of the TOML format.

use phalanx_base::sorted::SortedSet;
use serde_json::Value;

/// Returns whether a file is JSON. No TOML document starts with a brace.
pub(super) fn is_json(text: &str) -> bool {
    text.trim_start().starts_with('{')
}

/// Parses a JSON object into a table. A key whose value is null counts as absent.
///
/// # Errors
/// Returns the line number and a message.
pub(super) fn json_table(text: &str) -> Result<toml::Table, (usize, String)> {
    let mut value: Value = serde_json::from_str(text).map_err(|error| {
        let message = error.to_string();
        let problem = message.split(" at line ").next().unwrap_or_default();
        (error.line().max(1), format!("invalid JSON at column {}: {problem}", error.column()))
    })?;
    let (keys, mut seen) = (keys(text), SortedSet::new());
    if let Some(key) = keys.iter().find(|key| !seen.insert((key.parent, &key.name))) {
        return Err((key.line, format!("{}: duplicate key", key.name)));
    }
    remove_nulls(&mut value);
    let invalid = "a list contains null, or an integer is too large: use a string instead";
    toml::Table::try_from(value).map_err(|_| (1, invalid.to_owned()))
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(object) = value {
        object.retain(|_, value| !value.is_null());
        object.values_mut().for_each(remove_nulls);
    }
}

/// A key of a JSON object.
pub(super) struct Key {
    /// The index of the key whose value contains this one.
    parent: Option<usize>,
    name: String,
    line: usize,
}

/// Returns the keys of a valid JSON object in the order of the text, except for those within lists.
pub(super) fn keys(text: &str) -> Vec<Key> {
    let (mut keys, mut parents, mut string) = (Vec::<Key>::new(), Vec::new(), String::new());
    let (mut at, mut line, mut lists) = (0, 1, 0_usize);
    while let Some(byte) = text.as_bytes().get(at) {
        match byte {
            b'"' => {
                let mut strings = serde_json::Deserializer::from_str(&text[at..]).into_iter::<String>();
                let Some(Ok(next)) = strings.next() else { break };
                (string, at) = (next, at + strings.byte_offset() - 1);
            }
            b'\n' => line += 1,
            b'[' => lists += 1,
            b']' => lists = lists.saturating_sub(1),
            b'{' if lists == 0 => parents.push(keys.len().checked_sub(1)),
            b'}' if lists == 0 => parents.truncate(parents.len().saturating_sub(1)),
            b':' if lists == 0 => {
                let (parent, name) = (parents.last().copied().flatten(), std::mem::take(&mut string));
                keys.push(Key { parent, name, line });
            }
            _ => {}
        }
        at += 1;
    }
    keys
}

/// Returns the line of the innermost key below `parent` that `error` begins with.
pub(super) fn key_line(keys: &[Key], parent: Option<usize>, error: &str) -> Option<usize> {
    keys.iter().enumerate().filter(|(_, key)| key.parent == parent).find_map(|(index, key)| {
        let rest = error.strip_prefix(&key.name)?;
        match rest.starts_with(": ") {
            true => Some(key.line),
            false => key_line(keys, Some(index), rest.strip_prefix('.')?).or(Some(key.line)),
        }
    })
}
