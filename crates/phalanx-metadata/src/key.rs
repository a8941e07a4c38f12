//! Record keys: a table that the application declares, and a name within it.

use std::fmt;
use std::sync::Arc;

use phalanx_base::NodeId;
use serde::{Deserialize, Serialize, Serializer};

/// The name of a table: 1 to [`Table::BYTES_MAX`] characters from `a-z 0-9 . _ -`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Table(Arc<str>);

/// The key of a record: its table and its name in that table. Cheap to clone, and ordered by table and then
/// by name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(try_from = "(String, String)")]
pub struct Key {
    table: Table,
    name: Arc<str>,
}

/// The error returned when a string is not a valid [`Table`] or [`Key`] name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The name is empty.
    #[error("a table or key name must not be empty")]
    Empty,
    /// The name is too long.
    #[error("a table or key name of {bytes} bytes exceeds the limit of {bytes_max}")]
    TooLong {
        /// The length of the name in bytes.
        bytes: usize,
        /// The maximum length in bytes.
        bytes_max: usize,
    },
    /// The name contains a character that is not allowed.
    #[error(
        "invalid character {found:?}: table names allow only a-z, 0-9, '.', '_' and '-', and key names \
         allow no control characters"
    )]
    Forbidden {
        /// The first invalid character.
        found: char,
    },
}

impl Table {
    /// The maximum length of a table name in bytes. The name is serialized with every record.
    pub const BYTES_MAX: usize = 32;

    /// Validates `name` and creates a table name from it.
    ///
    /// # Errors
    /// Returns [`KeyError`] if the name is empty, is too long or contains an invalid character.
    pub fn new(name: &str) -> Result<Self, KeyError> {
        let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '.' | '_' | '-');
        check(name, Self::BYTES_MAX, allowed)?;
        Ok(Self(name.into()))
    }

    /// Returns the table name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Key {
    /// The maximum length of a key name in bytes: enough for two node IDs and a few words and numbers.
    pub const NAME_BYTES_MAX: usize = 256;

    /// Validates `name` and creates a key in `table`.
    ///
    /// # Errors
    /// Returns [`KeyError`] if the name is empty, is too long or contains a control character.
    pub fn new(table: Table, name: &str) -> Result<Self, KeyError> {
        check(name, Self::NAME_BYTES_MAX, |c| !c.is_control())?;
        Ok(Self { table, name: name.into() })
    }

    /// Returns the key of a node's own record in a [`Rule::Single`](crate::Rule::Single) table.
    #[must_use]
    pub fn of_node(table: Table, node: &NodeId) -> Self {
        Self { table, name: node.as_str().into() }
    }

    /// Returns the key's table.
    #[must_use]
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Returns the key's name within its table.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether `node` owns this key: the name is the node's ID, optionally followed by `/` and a
    /// suffix.
    #[must_use]
    pub fn belongs_to(&self, node: &NodeId) -> bool {
        // Node IDs contain no slash, so no two nodes own the same key.
        self.name.split('/').next() == Some(node.as_str())
    }

    /// Returns a lower bound for all keys of `table`.
    pub(crate) fn first_of(table: &Table) -> Self {
        Self { table: table.clone(), name: "".into() }
    }

    /// Returns the combined length in bytes of the table name and the key name.
    pub(crate) fn bytes(&self) -> usize {
        self.table.0.len() + self.name.len()
    }
}

fn check(text: &str, bytes_max: usize, allowed: impl Fn(char) -> bool) -> Result<(), KeyError> {
    if text.is_empty() {
        return Err(KeyError::Empty);
    }
    if text.len() > bytes_max {
        return Err(KeyError::TooLong { bytes: text.len(), bytes_max });
    }
    text.chars().find(|c| !allowed(*c)).map_or(Ok(()), |found| Err(KeyError::Forbidden { found }))
}

impl TryFrom<(String, String)> for Key {
    type Error = KeyError;
    fn try_from((table, name): (String, String)) -> Result<Self, KeyError> {
        Self::new(Table::new(&table)?, &name)
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.table.as_str(), self.name()).serialize(serializer)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.table, self.name)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn node_owns_its_id_and_the_keys_below_it() {
        let key = |name: &str| Key::new(Table::new("labels").unwrap(), name).unwrap();
        let node = NodeId::new("a").unwrap();
        assert!(key("a").belongs_to(&node) && key("a/cpu").belongs_to(&node));
        assert!(!key("ab").belongs_to(&node) && !key("b/a").belongs_to(&node));
        assert!(Key::of_node(Table::new("labels").unwrap(), &node).belongs_to(&node));
    }

    proptest! {
        #[test]
        fn decoding_rejects_the_same_keys_as_the_parser(table in ".{0,40}", name in ".{0,300}") {
            let bytes = postcard::to_vec(&(&table, &name)).unwrap();
            let parsed = Table::new(&table).and_then(|table| Key::new(table, &name));
            prop_assert_eq!(postcard::from_bytes::<Key>(&bytes).ok(), parsed.clone().ok());
            if let Ok(key) = parsed {
                prop_assert_eq!(postcard::to_vec(&key).unwrap(), bytes);
            }
        }
    }
}
