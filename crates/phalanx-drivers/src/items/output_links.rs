//! Replaces the symbolic links below `out/` with the files to which they lead.
//!
//! Links are resolved against the listing of `out/`, never by the file system. A link can therefore only give a second name
//! to a file that is collected anyway. An item cannot use a link to obtain a file that only the worker has permission to
//! read.

use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{Cause, ItemFailure, TREE_BYTES_MAX};

use super::directory::as_path;
use super::outputs::{ENTRY_BYTES, Output, Outputs};

/// The number of links that one path may pass through, as on Linux.
const HOPS_MAX: usize = 40;

/// The limit on the total size of the paths that are listed or visited. The limit is needed because nested links to
/// directories multiply the number of visits.
const PATH_BYTES_MAX: u64 = 4 * TREE_BYTES_MAX;

enum Entry {
    /// A regular file, with its position in [`Outputs::files`].
    File(usize),
    Directory,
    Link(PathBuf),
}

#[derive(Clone, Copy)]
enum LinkError {
    Dangling,
    Outside,
    Loop,
    TooMany,
}

impl LinkError {
    fn at(self, link: &Path) -> ItemFailure {
        let reason = match self {
            Self::Dangling => "whose target is not in out/: remove it, or copy with `cp -rL`",
            Self::Outside => {
                "that is absolute or points outside out/: use `ln -sr` within out/, or copy with `cp -rL`"
            }
            Self::Loop => "that forms a loop: remove it",
            Self::TooMany => {
                let message = "out/ has too many directories and symbolic links: pack them into an archive";
                return ItemFailure::new(Cause::OutputLimit, message);
            }
        };

        let message = format!("cannot collect out/{:.300}, a symbolic link {reason}", link.to_string_lossy());
        ItemFailure::new(Cause::Aborted, &message)
    }
}

/// The bytes that count toward [`PATH_BYTES_MAX`].
#[derive(Default)]
struct Cost(u64);

impl Cost {
    fn add(&mut self, path: &Path) -> Result<(), LinkError> {
        self.0 += path.as_os_str().len() as u64 + ENTRY_BYTES;
        if self.0 > PATH_BYTES_MAX { Err(LinkError::TooMany) } else { Ok(()) }
    }
}

/// The links below `out/`, and the entries to which they may lead. All paths are relative to `out/`.
#[derive(Default)]
pub(crate) struct OutputLinks {
    entries: SortedMap<PathBuf, Entry>,
    cost: Cost,
}

impl OutputLinks {
    pub(crate) fn add_directory(&mut self, path: &Path) -> Result<(), ItemFailure> {
        self.insert(path, Entry::Directory)
    }

    pub(crate) fn add_link(&mut self, path: &Path, target: PathBuf) -> Result<(), ItemFailure> {
        self.cost.add(&target).map_err(|error| error.at(path))?;
        self.insert(path, Entry::Link(target))
    }

    fn insert(&mut self, path: &Path, entry: Entry) -> Result<(), ItemFailure> {
        self.cost.add(path).map_err(|error| error.at(path))?;
        self.entries.insert(path.to_owned(), entry);
        Ok(())
    }

    /// Adds the directories to `outputs`, and a further output for each file that is reached through a link. `locate`
    /// receives the link's target file, and returns the location of the new output's content.
    pub(crate) fn expand<T: Send>(
        mut self,
        mut outputs: Outputs<T>,
        locate: fn(&mut Output<T>) -> T,
    ) -> Result<Outputs<T>, ItemFailure> {
        for (path, entry) in &self.entries {
            if let Entry::Directory = entry {
                outputs.add_directory(path);
            }
        }
        if !self.entries.values().any(|entry| matches!(entry, Entry::Link(_))) {
            return Ok(outputs);
        }

        for (position, file) in outputs.files.iter().enumerate() {
            self.entries.insert(as_path(&file.path).to_owned(), Entry::File(position));
        }

        let mut resolver =
            Resolver { entries: &self.entries, cost: self.cost, outputs: &mut outputs, locate };
        for (path, entry) in &self.entries {
            if let Entry::Link(_) = entry {
                resolver.copy_target(path, path, &[])?;
            }
        }
        Ok(outputs)
    }
}

struct Resolver<'a, T> {
    entries: &'a SortedMap<PathBuf, Entry>,
    cost: Cost,
    outputs: &'a mut Outputs<T>,
    locate: fn(&mut Output<T>) -> T,
}

impl<T: Send> Resolver<'_, T> {
    /// Adds the target of `link` to the outputs under the path `name`. `outer` has the links to the enclosing directories
    /// that are being copied, and is used to detect loops.
    fn copy_target(&mut self, link: &Path, name: &Path, outer: &[&Path]) -> Result<(), ItemFailure> {
        if outer.contains(&link) || outer.len() == HOPS_MAX {
            return Err(LinkError::Loop.at(link));
        }
        let target = self.resolve(PathBuf::new(), link, &mut 0).map_err(|error| error.at(link))?;
        let outer = [outer, &[link]].concat();

        // Paths are ordered by component, so the entries below a directory directly follow it.
        let entries = self.entries;
        for (path, entry) in entries.range(target.clone()..) {
            let Ok(below) = path.strip_prefix(&target) else { break };
            let name: PathBuf = name.iter().chain(below).collect();
            self.cost.add(&name).map_err(|error| error.at(link))?;

            match entry {
                Entry::File(position) => self.copy_file(*position, &name)?,
                Entry::Link(_) => self.copy_target(path, &name, &outer)?,
                Entry::Directory => self.outputs.add_directory(&name),
            }
        }
        Ok(())
    }

    fn copy_file(&mut self, position: usize, name: &Path) -> Result<(), ItemFailure> {
        let file = &mut self.outputs.files[position];
        let location = (self.locate)(file);
        let path = Bytes::copy_from_slice(name.as_os_str().as_bytes());

        let copy = Output { path, mode: file.mode, len: file.len, modified: file.modified, location };
        self.outputs.add(copy)
    }

    /// Follows `path` from the directory `current`, and returns a path without links.
    fn resolve(&mut self, mut current: PathBuf, path: &Path, hops: &mut usize) -> Result<PathBuf, LinkError> {
        let entries = self.entries;
        for component in path.components() {
            self.cost.add(&current)?;
            if let Some(Entry::File(_)) = entries.get(&current) {
                return Err(LinkError::Dangling);
            }

            current = match component {
                Component::CurDir => current,
                Component::ParentDir => current.parent().ok_or(LinkError::Outside)?.to_owned(),
                Component::RootDir | Component::Prefix(_) => return Err(LinkError::Outside),
                Component::Normal(name) => {
                    let next = current.join(name);
                    match entries.get(&next).ok_or(LinkError::Dangling)? {
                        Entry::Link(_) if *hops == HOPS_MAX => return Err(LinkError::Loop),
                        Entry::Link(target) => {
                            *hops += 1;
                            self.resolve(current, target, hops)?
                        }
                        Entry::File(_) | Entry::Directory => next,
                    }
                }
            };
        }
        Ok(current)
    }
}
