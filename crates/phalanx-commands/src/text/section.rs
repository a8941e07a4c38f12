//! A reader for one table of a job file or a batch file. It collects errors with their keys, and reports
//! keys that were never read as unknown.

use std::fmt::Display;
use std::str::FromStr;

use toml::{Table, Value};

use super::unknown_keys::{Synonyms, advice};
use crate::text::value_of;

/// A TOML table that is being read, and the errors found in it so far.
pub struct Section {
    /// The prefix of the table's keys in errors: empty at the top level, otherwise the table's name and a
    /// dot.
    prefix: String,
    unread: Table,
    known: Vec<&'static str>,
    synonyms: Synonyms,
    errors: Vec<String>,
    /// The keys of this table that have an error.
    invalid: Vec<String>,
}

impl Section {
    /// Creates the reader for the top level of a file.
    pub fn new(table: Table, synonyms: Synonyms) -> Self {
        Self {
            prefix: String::new(),
            unread: table,
            known: Vec::new(),
            synonyms,
            errors: Vec::new(),
            invalid: Vec::new(),
        }
    }

    /// Records an error for a key.
    pub fn add_error(&mut self, key: &str, message: impl Display) {
        self.invalid.push(key.to_owned());
        self.errors.push(format!("{}{key}: {message}", self.prefix));
    }

    /// Returns whether an error has already been recorded for a key.
    pub fn has_error(&self, key: &str) -> bool {
        self.invalid.iter().any(|invalid| invalid == key)
    }

    /// Records that a required key is missing, unless the key already has an error.
    pub fn missing(&mut self, key: &str, message: &str) {
        if !self.has_error(key) {
            self.add_error(key, format!("missing: {message}"));
        }
    }

    /// Removes and returns the raw value of a key, and marks the key as known.
    pub fn take(&mut self, key: &'static str) -> Option<Value> {
        self.known.push(key);
        self.unread.remove(key)
    }

    /// Parses the string, integer or boolean value of a key as `T`. Returns `None` if the key is absent or
    /// invalid.
    pub fn one<T: FromStr<Err: Display + 'static>>(&mut self, key: &'static str) -> Option<T> {
        let value = self.take(key)?;
        self.read(key, &value)
    }

    /// Parses the key `directory` or its alias `folder`. Records an error if both are set.
    pub fn directory<T: FromStr<Err: Display + 'static>>(&mut self) -> Option<T> {
        if self.unread.contains_key("directory") && self.unread.contains_key("folder") {
            self.add_error(
                "folder",
                "this is an alias of \"directory\", which is also set: remove one of them",
            );
        }
        self.one("directory").or(self.one("folder"))
    }

    /// Parses a scalar value as `T`, or records an error for `key`.
    pub fn read<T: FromStr<Err: Display + 'static>>(&mut self, key: &str, value: &Value) -> Option<T> {
        let text = match value {
            Value::String(text) => text.clone(),
            Value::Integer(number) => number.to_string(),
            Value::Boolean(flag) => flag.to_string(),
            other => {
                let remedy = match other {
                    Value::Float(_) | Value::Datetime(_) => ": put it in quotes, which keep its spelling",
                    _ => "",
                };
                self.add_error(
                    key,
                    format!(
                        "expected a string, an integer or a boolean, but found a value of type {}{remedy}",
                        other.type_str()
                    ),
                );
                return None;
            }
        };
        match value_of(&text) {
            Ok(value) => Some(value),
            Err(error) => {
                self.add_error(key, format!("{text:?}: {error}"));
                None
            }
        }
    }

    /// Parses each element of a list. A single value counts as a list of one.
    pub fn all<T: FromStr<Err: Display + 'static>>(&mut self, key: &'static str) -> Vec<T> {
        match self.take(key) {
            None => Vec::new(),
            Some(Value::Array(values)) => values.iter().filter_map(|value| self.read(key, value)).collect(),
            Some(value) => self.read(key, &value).into_iter().collect(),
        }
    }

    /// Parses a table of names and values, such as environment variables.
    pub fn named<T: FromStr<Err: Display + 'static>>(&mut self, key: &'static str) -> Vec<(String, T)> {
        match self.take(key) {
            None => Vec::new(),
            Some(Value::Table(table)) => {
                let read = |(name, value): (String, Value)| {
                    let value = self.read(&format!("{key}.{name}"), &value)?;
                    Some((name, value))
                };
                table.into_iter().filter_map(read).collect()
            }
            Some(_) => {
                self.add_error(key, "use a table of names and values");
                Vec::new()
            }
        }
    }

    /// Reads a nested table with `read`. Returns `None` if the key is absent, or is not a table.
    pub fn subtable<T>(&mut self, key: &'static str, read: impl FnOnce(&mut Section) -> T) -> Option<T> {
        match self.take(key)? {
            Value::Table(table) => {
                let prefix = format!("{}{key}.", self.prefix);
                let mut inner = Self { prefix, ..Self::new(table, self.synonyms) };
                let value = read(&mut inner);
                self.errors.append(&mut inner.finish());
                Some(value)
            }
            _ => {
                self.add_error(key, format!("use a table [{}{key}]", self.prefix));
                None
            }
        }
    }

    /// Returns all recorded errors, plus one for each key that was never read.
    pub fn finish(mut self) -> Vec<String> {
        let unread: Vec<String> = self.unread.keys().cloned().collect();
        for key in unread {
            let advice = advice(&key, self.prefix.trim_end_matches('.'), &self.known, self.synonyms);
            self.add_error(&key, format!("unknown key: {advice}"));
        }
        self.errors
    }
}

/// Converts one entry of a TOML table of resources to the text `NAME=AMOUNT`, which the caller must parse.
///
/// # Errors
/// Fails unless the value is a number or a string, or if the entry would parse as several.
pub fn resource_entry(name: &str, value: &toml::Value) -> Result<String, String> {
    let entry = match value {
        toml::Value::String(amount) => format!("{name}={amount}"),
        toml::Value::Integer(amount) => format!("{name}={amount}"),
        toml::Value::Float(amount) => format!("{name}={amount}"),
        _ => return Err(format!("invalid amount of {name}: use a number, or a size such as \"2GiB\"")),
    };
    if entry.contains(',') { Err(format!("{entry:?} must not contain a comma")) } else { Ok(entry) }
}
