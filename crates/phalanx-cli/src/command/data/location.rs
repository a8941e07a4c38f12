//! Parses object locations of the form `SET/NAME`.

use std::fmt;
use std::str::FromStr;

use phalanx_data::{DataNameError, ObjectName, SetName};

/// A set, an object in a set, or a name prefix in a set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) set: SetName,
    /// The text after the first slash. Empty for the entire set.
    pub(super) path: String,
}

impl FromStr for Location {
    type Err = DataNameError;
    fn from_str(text: &str) -> Result<Self, DataNameError> {
        let (set, path) = text.split_once('/').unwrap_or((text, ""));
        let set = SetName::new(set)?;
        match path.trim_end_matches('/') {
            "" => {}
            name => drop(ObjectName::new(name)?),
        }
        Ok(Self { set, path: path.to_owned() })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.is_empty() {
            true => write!(f, "{}", self.set),
            false => write!(f, "{}/{}", self.set, self.path),
        }
    }
}

impl Location {
    /// Returns the object name for uploading `file` to this location. If the location is a directory or a
    /// set, `file` is appended to it.
    pub(super) fn object(&self, file: &str) -> String {
        match self.is_directory() {
            true => format!("{}{file}", self.path),
            false => self.path.clone(),
        }
    }

    /// Returns whether this location is an entire set or ends with a slash.
    pub(super) fn is_directory(&self) -> bool {
        self.path.is_empty() || self.path.ends_with('/')
    }

    /// Returns the name prefix of all objects under this location.
    pub(super) fn prefix(&self) -> String {
        if self.is_directory() { self.path.clone() } else { format!("{}/", self.path) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_and_object_name_are_parsed() {
        let location = |text: &str| text.parse::<Location>().unwrap();
        assert_eq!(location("photos/2026/cat.jpg").object("x"), "2026/cat.jpg");
        assert_eq!(location("photos/2026/").object("cat.jpg"), "2026/cat.jpg");
        assert_eq!(location("photos").object("cat.jpg"), "cat.jpg");
        assert_eq!(
            (location("photos/2026").prefix(), location("photos").prefix()),
            ("2026/".into(), String::new())
        );
        for wrong in ["", "/a", "a b/c", "photos/../x", "photos//x"] {
            assert!(wrong.parse::<Location>().is_err(), "{wrong}");
        }
    }
}
