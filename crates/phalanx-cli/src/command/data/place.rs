//! Parses object locations of the form `SET/NAME`.

use std::fmt;
use std::str::FromStr;

use phalanx_data::{DataNameError, ObjectName, SetName};

/// A set, an object in a set, or a name prefix in a set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) set: SetName,
    /// The text after the first slash. Empty for the entire set.
    pub(super) path: String,
}

impl FromStr for Place {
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

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.is_empty() {
            true => write!(f, "{}", self.set),
            false => write!(f, "{}/{}", self.set, self.path),
        }
    }
}

impl Place {
    /// Returns the object name for uploading `file` to this location. If the location is a directory or a
    /// set, `file` is appended to it.
    pub(super) fn object(&self, file: &str) -> String {
        match self.is_folder() {
            true => format!("{}{file}", self.path),
            false => self.path.clone(),
        }
    }

    /// Returns whether this location is an entire set or ends with a slash.
    pub(super) fn is_folder(&self) -> bool {
        self.path.is_empty() || self.path.ends_with('/')
    }

    /// Returns the name prefix of all objects under this location.
    pub(super) fn prefix(&self) -> String {
        if self.is_folder() { self.path.clone() } else { format!("{}/", self.path) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_named_behind_its_set() {
        let place = |text: &str| text.parse::<Place>().unwrap();
        assert_eq!(place("photos/2026/cat.jpg").object("x"), "2026/cat.jpg");
        assert_eq!(place("photos/2026/").object("cat.jpg"), "2026/cat.jpg");
        assert_eq!(place("photos").object("cat.jpg"), "cat.jpg");
        assert_eq!(
            (place("photos/2026").prefix(), place("photos").prefix()),
            ("2026/".into(), String::new())
        );
        for wrong in ["", "/a", "a b/c", "photos/../x", "photos//x"] {
            assert!(wrong.parse::<Place>().is_err(), "{wrong}");
        }
    }
}
