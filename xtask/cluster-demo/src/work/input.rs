//! The workload's input files, and their expected summaries.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::protocol::Summary;

/// An input file, with the summary that the parent computed for it.
#[derive(Debug, Clone)]
pub(crate) struct Expected {
    pub(crate) path: PathBuf,
    pub(crate) summary: Summary,
    /// Whether a worker has returned the correct result.
    pub(super) is_verified: bool,
}

impl Expected {
    /// Reads the file again, and returns whether it has changed.
    pub(super) async fn reload(&mut self) -> bool {
        let Ok(summary) = Summary::read(self.path.clone()).await else { return false };
        std::mem::replace(&mut self.summary, summary) != self.summary
    }
}

/// Lists the input files in `directory`, and computes their summaries.
pub(crate) fn load(directory: &Path) -> std::io::Result<Vec<Expected>> {
    let mut expected = Vec::new();
    for path in list(directory)? {
        expected.push(Expected { summary: Summary::of_file(&path)?, path, is_verified: false });
    }
    Ok(expected)
}

/// Returns the sorted paths of the files that git tracks in `directory`. If there are none, returns all files
/// outside `.git` and `target`.
fn list(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let git = Command::new("git").arg("-C").arg(directory).args(["ls-files", "-z"]).output();
    let mut paths: Vec<PathBuf> = match git {
        Ok(output) if output.status.success() && !output.stdout.is_empty() => output
            .stdout
            .split(|byte| *byte == 0)
            .filter(|name| !name.is_empty())
            .map(|name| directory.join(String::from_utf8_lossy(name).as_ref()))
            .filter(|path| path.is_file())
            .collect(),
        _ => {
            let mut found = Vec::new();
            walk(directory, &mut found)?;
            found
        }
    };
    paths.sort();
    Ok(paths)
}

fn walk(directory: &Path, found: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let (name, kind) = (entry.file_name(), entry.file_type()?);
        if kind.is_dir() && name != ".git" && name != "target" {
            walk(&entry.path(), found)?;
        } else if kind.is_file() {
            found.push(entry.path());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_outside_git_is_walked() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["b.txt", "a/c.txt", "target/x", ".git/y"] {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "two words\n").unwrap();
        }
        let expected = load(directory.path()).unwrap();
        let names: Vec<_> =
            expected.iter().map(|file| file.path.strip_prefix(directory.path()).unwrap()).collect();
        assert_eq!(names, [Path::new("a/c.txt"), Path::new("b.txt")]);
        assert_eq!((expected[0].summary.lines, expected[0].summary.words), (1, 2));
    }
}
