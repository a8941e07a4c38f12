//! Explains errors about the relative paths in a configuration file. Such a path is resolved against the
//! agent's working directory, whereas many users expect the file's directory.

use std::env;
use std::path::{Path, PathBuf};

use super::key::{KEYS, is_store_directory};
use super::layers::{Layers, Origin};
use crate::exit::Failure;

/// The relative paths that a configuration file sets.
#[derive(Debug, Clone, Default)]
pub(crate) struct RelativePaths(Vec<RelativePath>);

#[derive(Debug, Clone)]
struct RelativePath {
    key: &'static str,
    value: String,
    file: PathBuf,
}

impl RelativePaths {
    pub(super) fn of(layers: &Layers) -> Self {
        let mut paths = Vec::new();
        // A relative cgroup is below the agent's own cgroup.
        for key in KEYS.iter().filter(|key| key.value == "PATH" && key.name != "drivers.process.cgroup") {
            let Some(entry) = layers.given(key.name) else { continue };
            let Origin::File(file) = &entry.origin else { continue };
            let relative =
                entry.values.iter().filter(|value| !value.trim_start().starts_with(['/', '~', '$']));
            let path =
                |value: &String| RelativePath { key: key.name, value: value.clone(), file: file.clone() };
            paths.extend(relative.map(path));
        }
        Self(paths)
    }

    /// Returns a warning for each relative directory of stored data. The agent creates a missing one, so a start
    /// from another working directory causes no error.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let stores = self.0.iter().filter(|path| is_store_directory(path.key));
        stores.map(|RelativePath { key, value, file }| {
            let resolved = std::path::absolute(value).unwrap_or_else(|_| value.into());
            format!(
                "{key} = {value:?} in {} is relative, and resolves to {}; a start from another working directory \
                 will not find this data, so use an absolute path",
                file.display(),
                resolved.display()
            )
        })
    }

    /// Adds a line for each relative path that the failure mentions, which says where the path leads.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        let message = failure.to_string();
        let mentioned = self.0.iter().filter(|path| mentions(&message, &path.value));
        mentioned.fold(failure, |failure, path| failure.with_hint(&path.hint()))
    }
}

impl RelativePath {
    fn hint(&self) -> String {
        let Self { key, value, file } = self;
        let base =
            env::current_dir().map_or_else(|error| format!("({error})"), |base| base.display().to_string());
        let beside = std::path::absolute(file.with_file_name(value));
        let remedy = match beside {
            Ok(beside) if beside.exists() && !Path::new(value).exists() => {
                format!("did you mean {beside:?}?")
            }
            _ => "use an absolute path if you meant another location".to_owned(),
        };
        format!(
            "{key} = {value:?} in {} is relative, so it was resolved against the working directory {base}; \
             {remedy}",
            file.display()
        )
    }
}

/// Returns whether `message` contains `path`, or a path below it, as a whole word.
fn mentions(message: &str, path: &str) -> bool {
    let path = path.trim_end_matches('/');
    let is_in_name = |character: char| character.is_alphanumeric() || "._-".contains(character);
    !path.is_empty()
        && message.match_indices(path).any(|(at, _)| {
            !message[..at].ends_with(|before| is_in_name(before) || before == '/')
                && !message[at + path.len()..].starts_with(is_in_name)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_paths_count_as_mentioned() {
        for message in ["state: denied", "cannot open state/node.redb", "data-dir = \"state\": full"] {
            assert!(mentions(message, "state") && mentions(message, "state/"), "{message}");
        }
        for message in ["/srv/state: denied", "states", "state-file", "a.state"] {
            assert!(!mentions(message, "state") && !mentions(message, ""), "{message}");
        }
    }
}
