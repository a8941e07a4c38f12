//! Lists the files of `--each`, for a client or for a worker.

use std::fs::{self, FileType};
use std::io;
use std::path::{Path, PathBuf};

use phalanx_base::sorted::SharedSort;

use crate::model::pattern::Patterns;
use crate::output::{is_kept_aside, is_same_directory};

fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("cannot read {path:?}: {error}")
}

/// The rules that select files.
pub struct Selection {
    /// The patterns of the files to take. No patterns include every file.
    pub include: Patterns,
    /// The patterns of the files and directories to skip.
    pub exclude: Patterns,
    /// Whether symbolic links are followed.
    pub follows_links: bool,
    /// The real path of a directory that is not entered.
    pub output: Option<PathBuf>,
}

/// The relative paths of the selected regular files below a directory, sorted by name.
pub struct Walk {
    root: PathBuf,
    selection: Selection,
    /// The entries to visit, with the next one at the end.
    stack: Vec<(PathBuf, FileType)>,
    /// The real paths of the directory that was entered last, and of those above it.
    parents: Vec<PathBuf>,
    /// The first link or special file, and their number.
    special: Option<(PathBuf, u64)>,
}

phalanx_base::opaque_debug!(Selection);
phalanx_base::opaque_debug!(Walk);

impl Walk {
    /// Opens the directory `root`, or returns why it cannot be listed.
    pub fn new(root: PathBuf, selection: Selection) -> Result<Self, String> {
        let mut walk = Self { root, selection, stack: Vec::new(), parents: Vec::new(), special: None };
        walk.enter(Path::new(""))?;
        if walk.parents.is_empty() {
            return Err("--out is the directory of --each, so results would replace their inputs".into());
        }
        Ok(walk)
    }

    /// Returns a warning if links or special files have been skipped since the last call.
    pub fn take_warning(&mut self) -> Option<String> {
        let (path, count) = self.special.take()?;
        let kinds =
            if count == 1 { "symbolic link or special file" } else { "symbolic link or special files" };
        Some(format!(
            "skipping {count} {kinds}, such as {}: only regular files are read, and links to them with --follow-links",
            self.root.join(path).display()
        ))
    }

    fn enter(&mut self, directory: &Path) -> Result<(), String> {
        let (path, start) = (self.root.join(directory), self.stack.len());
        let real = path.canonicalize().map_err(|error| unreadable(&path, &error))?;
        self.parents.truncate(directory.components().count());
        if self.selection.output.as_ref().is_some_and(|output| is_same_directory(output, &real)) {
            return Ok(());
        } else if self.parents.contains(&real) {
            return Err(format!("symbolic links form a loop at {}: skip it with --exclude", path.display()));
        }
        self.parents.push(real);
        for entry in fs::read_dir(&path).map_err(|error| unreadable(&path, &error))? {
            let entry = entry.and_then(|entry| Ok((directory.join(entry.file_name()), entry.file_type()?)));
            self.stack.push(entry.map_err(|error| unreadable(&path, &error))?);
        }
        self.stack[start..].shared_sort_by(|one, other| other.0.as_os_str().cmp(one.0.as_os_str()));
        Ok(())
    }

    /// Returns the path if it is a selected file.
    fn visit(&mut self, path: PathBuf, kind: FileType) -> Result<Option<PathBuf>, String> {
        let target = match kind.is_symlink() {
            true => fs::metadata(self.root.join(&path)).map(|it| it.file_type()),
            false => Ok(kind),
        };
        let Selection { include, exclude, follows_links, .. } = &self.selection;
        let (text, is_directory) = (path.to_string_lossy(), target.as_ref().is_ok_and(FileType::is_dir));
        let is_included = is_directory || include.is_empty() || include.matches(&text, false);
        if !is_included || is_kept_aside(&self.root.join(&path)) || exclude.matches(&text, is_directory) {
            return Ok(None);
        }
        let kind = match follows_links {
            true => target.map_err(|error| unreadable(&self.root.join(&path), &error))?,
            false => kind,
        };
        if kind.is_file() {
            return Ok(Some(path));
        } else if !kind.is_dir() {
            self.special.get_or_insert((path, 0)).1 += 1;
        } else {
            self.enter(&path)?;
        }
        Ok(None)
    }
}

impl Iterator for Walk {
    type Item = Result<PathBuf, String>;

    fn next(&mut self) -> Option<Self::Item> {
        while let Some((path, kind)) = self.stack.pop() {
            if let Some(found) = self.visit(path, kind).transpose() {
                return Some(found);
            }
        }
        None
    }
}
