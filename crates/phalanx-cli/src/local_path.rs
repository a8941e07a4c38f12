//! The type of every argument that names a file or directory on this machine.

use std::ops::Deref;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser, ValueParser, ValueParserFactory};
use phalanx::BatchError;
use phalanx_batch::internal::S3Url;
use phalanx_commands::staging::directory::refuse_url;

/// A path that is not a URL. The operating system would take `s3://bucket` for a path in the directory `s3:`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LocalPath(PathBuf);

impl LocalPath {
    pub(crate) fn new(path: PathBuf) -> Result<Self, BatchError> {
        refuse_url(&path)?;
        Ok(Self(path))
    }

    /// Wraps a path that the program has built, and that needs no check.
    pub(crate) fn unchecked(path: PathBuf) -> Self {
        Self(path)
    }
}

/// A local directory, or a URL such as `s3://bucket/prefix`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Location {
    Directory(LocalPath),
    /// The planner checks the URL, because clap's error would print a password in it.
    S3(String),
}

impl Location {
    fn new(path: PathBuf) -> Result<Self, String> {
        if !S3Url::is_url(&path) {
            return Self::directory(path).map(Self::Directory);
        }
        Ok(Self::S3(path.to_str().ok_or("the URL is not UTF-8")?.to_owned()))
    }

    /// Returns a local directory, unless the path looks like a mistyped URL.
    pub(crate) fn directory(path: PathBuf) -> Result<LocalPath, String> {
        if path.starts_with("s3:") || refuse_url(&path).is_err() {
            return Err(
                "this is a URL, but only s3://bucket/prefix works here; for a local directory of that name, \
                        start the path with ./"
                    .to_owned(),
            );
        }
        Ok(LocalPath(path))
    }
}

impl ValueParserFactory for Location {
    type Parser = ValueParser;

    fn value_parser() -> ValueParser {
        PathBufValueParser::new().try_map(Self::new).into()
    }
}

impl From<Location> for PathBuf {
    fn from(location: Location) -> Self {
        match location {
            Location::Directory(path) => path.0,
            Location::S3(url) => url.into(),
        }
    }
}

pub(crate) fn to_path_bufs(paths: &[LocalPath]) -> Vec<PathBuf> {
    paths.iter().map(|path| path.to_path_buf()).collect()
}

impl ValueParserFactory for LocalPath {
    type Parser = ValueParser;

    fn value_parser() -> ValueParser {
        PathBufValueParser::new().try_map(Self::new).into()
    }
}

impl Deref for LocalPath {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl AsRef<Path> for LocalPath {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl From<LocalPath> for PathBuf {
    fn from(path: LocalPath) -> Self {
        path.0
    }
}

#[cfg(test)]
mod tests {
    use std::any::TypeId;

    use clap::CommandFactory;

    use super::*;
    use crate::arguments::Arguments;

    #[test]
    fn only_urls_are_refused() {
        for url in ["s3://bucket/key", "GS://bucket", "file:///tmp/a", "git+ssh://host/a"] {
            assert!(LocalPath::new(url.into()).is_err(), "{url}");
        }
        for path in ["-", "a:b", "12:30/a", "./s3://bucket", "/mirror/https://host", "s3:/bucket"] {
            assert!(LocalPath::new(path.into()).is_ok(), "{path}");
        }
    }

    #[test]
    fn mistyped_url_is_no_directory() {
        for text in ["s3:/bucket/a", "S3://bucket", "s3a://bucket", "https://s3.test/bucket"] {
            assert!(Location::new(text.into()).unwrap_err().contains("s3://bucket/prefix"), "{text}");
        }
        assert!(matches!(Location::new("./s3:/bucket".into()), Ok(Location::Directory(_))));
    }

    #[test]
    fn no_argument_is_an_unchecked_path() {
        let mut commands = vec![Arguments::command()];
        while let Some(command) = commands.pop() {
            for argument in command.get_arguments() {
                let is_unchecked = argument.get_value_parser().type_id() == TypeId::of::<PathBuf>();
                assert!(!is_unchecked, "{} of `{command}` must be a LocalPath", argument.get_id());
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }
}
