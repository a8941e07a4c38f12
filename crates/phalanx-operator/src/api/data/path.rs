//! Parses object paths of the form `SET/NAME`.

use std::fmt;
use std::str::FromStr;

use phalanx_data::{DataNameError, ObjectName, SetName};

/// A set, an object in a set, or a name prefix in a set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataPath {
    pub set: SetName,
    /// The text after the first slash. Empty for the entire set.
    pub path: String,
}

impl FromStr for DataPath {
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

impl fmt::Display for DataPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.is_empty() {
            true => write!(f, "{}", self.set),
            false => write!(f, "{}/{}", self.set, self.path),
        }
    }
}

impl DataPath {
    /// Returns the object name for uploading `file` to this path. If the path is a directory or a
    /// set, `file` is appended to it.
    pub fn object(&self, file: &str) -> String {
        match self.is_directory() {
            true => format!("{}{file}", self.path),
            false => self.path.clone(),
        }
    }

    /// Returns whether this path is an entire set or ends with a slash.
    pub fn is_directory(&self) -> bool {
        self.path.is_empty() || self.path.ends_with('/')
    }

    /// Returns the name prefix of all objects under this path.
    pub fn prefix(&self) -> String {
        if self.is_directory() { self.path.clone() } else { format!("{}/", self.path) }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::*;

    #[test]
    fn set_and_object_name_are_parsed() {
        let path = |text: &str| text.parse::<DataPath>().unwrap();
        assert_eq!(path("photos/2026/cat.jpg").object("x"), "2026/cat.jpg");
        assert_eq!(path("photos/2026/").object("cat.jpg"), "2026/cat.jpg");
        assert_eq!(path("photos").object("cat.jpg"), "cat.jpg");
        assert_eq!((path("photos/2026").prefix(), path("photos").prefix()), ("2026/".into(), String::new()));
        for wrong in ["", "/a", "a b/c", "photos/../x", "photos//x"] {
            assert!(wrong.parse::<DataPath>().is_err(), "{wrong}");
        }
        for text in ["photos", "photos/2026/", "photos/2026/cat.jpg"] {
            assert_eq!(path(text).to_string(), text);
        }
    }
}
