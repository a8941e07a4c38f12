//! Parses the source and destination of `phalanx cp`: a local path, or a path under a root on one or more
//! workers.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use phalanx::NodeId;

/// The source or destination of a copy, as given on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Location {
    /// A path on this machine.
    Local(PathBuf),
    /// A path under a root on one or more workers.
    Remote(RemotePath),
}

/// A path on workers, written as `NODE[,NODE…]:ROOT/PATH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RemotePath {
    pub(super) nodes: Vec<NodeId>,
    pub(super) root: String,
    /// The path relative to the root. Empty for the root itself.
    pub(super) path: String,
    /// Whether the path is the root or ends with `/`, and so names a directory to copy into.
    is_directory: bool,
}

impl FromStr for Location {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        // As in scp, a path with a `/` before its first `:` is local.
        let (nodes, rest) = match text.split_once(':') {
            Some((nodes, rest)) if !nodes.contains('/') => (nodes, rest),
            _ if text.is_empty() => return Err("empty path: use a local path, or NODE:ROOT/PATH".to_owned()),
            _ => return Ok(Self::Local(text.into())),
        };
        let nodes: Result<Vec<NodeId>, _> = nodes.split(',').map(str::parse).collect();
        let nodes =
            nodes.map_err(|error| format!("{error}; start a local path that contains `:` with ./ or /"))?;
        let (root, path) = rest.split_once('/').unwrap_or((rest, ""));
        if root.is_empty() {
            return Err(
                "missing root: use NODE:ROOT/PATH, where ROOT is named in the worker's configuration"
                    .to_owned(),
            );
        }
        let is_directory = path.is_empty() || path.ends_with('/');
        let path = path.trim_end_matches('/').to_owned();
        Ok(Self::Remote(RemotePath { nodes, root: root.to_owned(), path, is_directory }))
    }
}

impl RemotePath {
    /// Returns the destination path, relative to the root, for a source named `name`.
    pub(super) fn path_for(&self, name: &str) -> String {
        match (self.is_directory, self.path.is_empty()) {
            (false, _) => self.path.clone(),
            (true, true) => name.to_owned(),
            (true, false) => format!("{}/{name}", self.path),
        }
    }

    /// Returns the last component of the path, or the root's name if the path is empty.
    pub(super) fn name(&self) -> &str {
        match self.path.rsplit('/').next() {
            Some(name) if !name.is_empty() => name,
            _ => &self.root,
        }
    }
}

/// Returns the local destination for a source named `name`: inside `path` if that is a directory or ends with
/// `/`, otherwise `path` itself.
pub(super) fn local_destination(path: &Path, name: &str) -> PathBuf {
    let ends_with_slash = path.as_os_str().to_string_lossy().ends_with('/');
    if ends_with_slash || path.is_dir() { path.join(name) } else { path.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> RemotePath {
        match text.parse() {
            Ok(Location::Remote(path)) => path,
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn local_and_remote_paths_are_parsed() {
        for local in ["a", "/a:b", "./a:b", "a/b:c", "..", "-"] {
            assert_eq!(local.parse(), Ok(Location::Local(local.into())));
        }
        let location = path("worker-1,worker-2:models/v2/a.bin");
        assert_eq!(
            (location.nodes.len(), location.root.as_str(), location.path.as_str()),
            (2, "models", "v2/a.bin")
        );
        assert_eq!((location.path_for("x"), location.name()), ("v2/a.bin".to_owned(), "a.bin"));
        assert_eq!(
            (path("w:models").path_for("x"), path("w:models/").path_for("x")),
            ("x".into(), "x".into())
        );
        assert_eq!((path("w:models/v2/").path_for("x"), path("w:models").name()), ("v2/x".into(), "models"));
        for wrong in ["", "w:", "w:/etc/passwd", ",:a", "a b:c"] {
            assert!(wrong.parse::<Location>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn local_directory_is_copied_into() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(local_destination(directory.path(), "x"), directory.path().join("x"));
        assert_eq!(local_destination(&directory.path().join("y"), "x"), directory.path().join("y"));
        assert_eq!(local_destination(Path::new("new/"), "x"), Path::new("new/x"));
    }
}
