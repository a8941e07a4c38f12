//! Relative paths that cannot escape their root.

use std::fmt;

use super::error::FilesError;

/// The maximum length of a path in bytes, as on Linux.
pub const PATH_BYTES_MAX: usize = 4_096;

/// The maximum length of a file or directory name in bytes, as on common file systems.
pub const NAME_BYTES_MAX: usize = 255;

/// The maximum number of components in a path. Each directory on the path is briefly held open.
pub const DEPTH_MAX: usize = 64;

/// The directory in each root that holds incomplete copies. Callers cannot access it.
pub(super) const PARTIALS: &str = ".phalanx-partials";

/// A path whose components each descend one level. The empty path is the root itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct RelativePath(Vec<String>);

impl RelativePath {
    /// Parses a `/`-separated path. The empty string is the root itself.
    ///
    /// # Errors
    ///
    /// [`FilesError::Path`] if the path is malformed or could leave the root.
    pub(super) fn parse(text: &str) -> Result<Self, FilesError> {
        let refuse = |why: &str| FilesError::Path { path: shown(text), why: why.to_owned() };
        if text.len() > PATH_BYTES_MAX {
            return Err(refuse("it is too long"));
        }
        if text.is_empty() {
            return Ok(Self::default());
        }
        if text.starts_with('/') {
            return Err(refuse("it is absolute: use a path relative to the root"));
        }
        let names: Vec<String> = text.split('/').map(str::to_owned).collect();
        if names.len() > DEPTH_MAX {
            return Err(refuse("it is too deep"));
        }
        match names.iter().find_map(|name| component_error(name)) {
            Some(why) => Err(refuse(why)),
            None => Ok(Self(names)),
        }
    }

    pub(super) fn names(&self) -> &[String] {
        &self.0
    }

    /// Splits the path into its parent directories and its last component. Returns `None` for the root
    /// itself.
    pub(super) fn split(&self) -> Option<(&[String], &str)> {
        let (last, parents) = self.0.split_last()?;
        Some((parents, last))
    }
}

impl fmt::Display for RelativePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("/"))
    }
}

/// Returns the reason why a path component is invalid, if it is.
fn component_error(name: &str) -> Option<&'static str> {
    match name {
        "" => Some("it contains an empty component"),
        "." | ".." => Some("it contains `.` or `..`: use a direct path from the root"),
        PARTIALS => Some("it contains a directory that is reserved for incomplete copies"),
        _ if name.contains('\0') => Some("it contains a NUL byte"),
        _ if name.len() > NAME_BYTES_MAX => Some("one of its components is too long"),
        _ => None,
    }
}

/// Returns whether `name` is a valid path component.
pub(super) fn is_name(name: &str) -> bool {
    !name.contains('/') && component_error(name).is_none()
}

/// Returns whether the target of a symbolic link, located `depth` directories below the top of the copy,
/// stays within the copy. `..` is allowed only at the start of the target, where it ascends through real
/// directories. Later in the target it could follow a component that is itself a link, and so lead anywhere.
pub(super) fn stays_inside(target: &str, depth: usize) -> bool {
    let mut names = target.split('/').filter(|name| !matches!(*name, "" | ".")).peekable();
    let mut ups = 0;
    while names.next_if_eq(&"..").is_some() {
        ups += 1;
    }
    !target.is_empty() && !target.starts_with('/') && ups <= depth && names.all(is_name)
}

/// The maximum number of bytes of an untrusted path to include in an error.
const SHOWN_BYTES_MAX: usize = 256;

/// Truncates and escapes a path for an error message.
pub(super) fn shown(text: &str) -> String {
    let mut end = text.len().min(SHOWN_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].escape_debug().collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn escaping_path_is_rejected() {
        let (long, deep, name) = ("n/".repeat(2_100), "a/".repeat(70), "n".repeat(256));
        for text in [
            "/",
            "/etc/passwd",
            "..",
            "../a",
            "a/..",
            "a/../b",
            ".",
            "./a",
            "a/.",
            "a//b",
            "a/",
            "//",
            "a\0b",
            "\0",
            "a/.phalanx-partials/b",
            ".phalanx-partials",
            &long,
            &deep,
            &name,
        ] {
            assert!(matches!(RelativePath::parse(text), Err(FilesError::Path { .. })), "{text:?}");
        }
        for text in ["", "a", "a/b", "...", "..a", "a..", "ä ö", "-", "a\\..\\b", ".hidden", "~"] {
            assert_eq!(RelativePath::parse(text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn escaping_link_target_is_rejected() {
        for (target, depth) in
            [("page", 0), ("a/b", 0), ("./a", 0), ("../page", 1), ("../../a/b", 2), ("..", 1), ("a/", 0)]
        {
            assert!(stays_inside(target, depth), "{target}");
        }
        for (target, depth) in [
            ("", 0),
            ("/etc/passwd", 3),
            ("../page", 0),
            ("../../a", 1),
            ("a/../b", 5),
            ("a/..", 1),
            (PARTIALS, 0),
        ] {
            assert!(!stays_inside(target, depth), "{target}");
        }
    }

    proptest! {
        #[test]
        fn each_component_descends_one_level(text in "[a./\0\\\\]{0,12}") {
            if let Ok(path) = RelativePath::parse(&text) {
                prop_assert_eq!(path.to_string(), text);
                for name in path.names() {
                    prop_assert!(!["", ".", "..", PARTIALS].contains(&name.as_str()));
                    prop_assert!(!name.contains('/') && !name.contains('\0'));
                }
            }
        }
    }
}
