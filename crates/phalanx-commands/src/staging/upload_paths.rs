//! Finds the files, directories and links of `--upload` and `--share`, and names them as an item will see them.

use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use phalanx_base::sorted::SharedSort;
use phalanx_batch::internal::{Patterns, is_kept_aside};
use phalanx_jobs::items::{TREE_ENTRIES_MAX, link_stays_inside};

use super::directory::is_same_directory;
use crate::error::unreadable;

const UNSENT_TARGET: Kind = Kind::Skipped("a link is kept only if its target is sent too");

/// An argument of `--upload` or `--share`. If it is a link, it is followed.
#[derive(Clone)]
pub struct Root {
    /// The path in the item's directory. It is empty for `.`.
    pub name: PathBuf,
    path: PathBuf,
    pub(super) canonical: PathBuf,
    pub is_shared: bool,
    /// The real paths of the subdirectories that are skipped.
    pub skipped: Vec<PathBuf>,
    /// The paths below the root that are skipped. They are matched by their names in the item's directory.
    pub excluded: Arc<Patterns>,
}

impl Root {
    /// A path below `directory` keeps its name on the worker, so that the command can use it as typed. Any other path
    /// keeps its last component.
    pub fn new(directory: &Path, path: &Path, is_shared: bool) -> Result<Self, String> {
        let name: PathBuf = path.components().filter(|part| *part != Component::CurDir).collect();
        let is_below = name.components().all(|part| matches!(part, Component::Normal(_)));
        let name = if is_below { name } else { path.file_name().unwrap_or_default().into() };
        let path = directory.join(path);
        let canonical = path.canonicalize().map_err(|error| unreadable(&path, &error))?;
        Ok(Self { name, path, canonical, is_shared, skipped: Vec::new(), excluded: Arc::default() })
    }

    fn skips(&self, directory: &Path) -> bool {
        let is_same =
            |other: &PathBuf| directory.canonicalize().is_ok_and(|path| is_same_directory(&path, other));
        self.skipped.iter().any(is_same)
    }

    /// Returns whether a path below the root is excluded. If the user has named an excluded path, all of it is sent.
    fn excludes(&self, name: &Path, is_directory: bool) -> bool {
        let is_match =
            |name: &Path, is_directory| self.excluded.matches(&name.to_string_lossy(), is_directory);
        is_match(name, is_directory) && (self.name.as_os_str().is_empty() || !is_match(&self.name, true))
    }
}

/// A path at or below a [`Root`].
pub struct Found<'a> {
    pub name: PathBuf,
    pub root: &'a Root,
    pub kind: Kind,
}

/// Of two paths with the same name, the one with the earlier kind is kept.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    File {
        modified: (i64, i64),
    },
    Directory,
    Link(PathBuf),
    /// A path that is not sent, with the reason.
    Skipped(&'static str),
}

impl Found<'_> {
    fn below_root(&self) -> &Path {
        self.name.strip_prefix(&self.root.name).unwrap_or(&self.name)
    }

    /// Returns the path on this machine.
    pub fn path(&self) -> PathBuf {
        self.root.path.iter().chain(self.below_root()).collect()
    }

    pub fn is_file(&self) -> bool {
        matches!(self.kind, Kind::File { .. })
    }
}

/// Returns everything below the roots, sorted by name. Each link that is kept leads to a file or directory among them.
/// Below the `reserved` names, which a worker refuses, only files are kept.
pub fn find<'a>(roots: &'a [Root], reserved: &[&str]) -> Result<Vec<Found<'a>>, String> {
    let mut found = Vec::new();
    roots.iter().try_for_each(|root| walk(root, &mut found))?;
    found.shared_sort_by(|a, b| {
        (&a.name, &a.kind, b.root.is_shared).cmp(&(&b.name, &b.kind, a.root.is_shared))
    });
    for [one, other] in found.array_windows().filter(|[a, b]| a.name == b.name && b.is_file()) {
        let (one, other) = (one.path(), other.path());
        if one.canonicalize().ok() != other.canonicalize().ok() {
            return Err(format!(
                "the uploads {} and {} would have the same name",
                one.display(),
                other.display()
            ));
        }
    }
    found.dedup_by(|later, earlier| later.name == earlier.name);
    let is_reserved = |it: &Found<'_>| reserved.iter().any(|name| it.name.starts_with(name));
    found.retain(|it| it.kind != Kind::Directory || !is_reserved(it));
    let (mut destinations, mut obstacles) = (Vec::new(), Vec::new());
    for (at, link) in found.iter().enumerate().filter(|(_, it)| matches!(it.kind, Kind::Link(_))) {
        // Another argument may name a path through this link, which then becomes a directory.
        let obstacle = if is_reserved(link) {
            Some("its name is reserved for a directory of the item, so rename it")
        } else {
            found
                .get(at + 1)
                .filter(|it| it.name.starts_with(&link.name))
                .map(|_| "only the paths that you named below this link are sent")
        };
        obstacles.push(obstacle.map_or(UNSENT_TARGET, Kind::Skipped));
        destinations.push((at, destination(link, roots, &found).filter(|_| obstacle.is_none())));
    }
    for (&(at, end), skipped) in destinations.iter().zip(obstacles) {
        found[at].kind = end.map_or(skipped, |end| {
            let leads_there = |next| next == end || destinations.binary_search(&(next, Some(end))).is_ok();
            Kind::Link(match next_hop(&found[at], &found) {
                Some((next, target)) if leads_there(next) => target.to_owned(),
                _ => relative(&found[at].name, &found[end].name),
            })
        });
    }
    found.retain(|it| !it.name.as_os_str().is_empty());
    Ok(found)
}

fn walk<'a>(root: &'a Root, found: &mut Vec<Found<'a>>) -> Result<(), String> {
    let kind = |path: &Path, metadata: Metadata| match metadata {
        it if it.is_file() => Ok(Kind::File { modified: (it.mtime(), it.mtime_nsec()) }),
        it if it.is_dir() => Ok(Kind::Directory),
        it if it.is_symlink() => fs::read_link(path).map(Kind::Link),
        _ => Ok(Kind::Skipped("a FIFO, socket or device cannot be sent")),
    };
    let (mut next, path) = (found.len(), &root.path);
    match fs::metadata(path).and_then(|it| kind(path, it)).map_err(|error| unreadable(path, &error))? {
        Kind::Skipped(_) => return Err(format!("{} is not a regular file", path.display())),
        kind => found.push(Found { name: root.name.clone(), root, kind }),
    }
    while let Some(parent) = found.get(next) {
        next += 1;
        if parent.kind != Kind::Directory {
            continue;
        }
        let (name, directory) = (parent.name.clone(), parent.path());
        for entry in fs::read_dir(&directory).map_err(|error| unreadable(&directory, &error))? {
            let entry = entry.map_err(|error| unreadable(&directory, &error))?;
            let path = entry.path();
            let kind =
                entry.metadata().and_then(|it| kind(&path, it)).map_err(|error| unreadable(&path, &error))?;
            if found.len() >= TREE_ENTRIES_MAX {
                return Err(format!(
                    "there are more than {TREE_ENTRIES_MAX} files: pack them into an archive"
                ));
            }

            let name = name.join(entry.file_name());
            let is_directory = kind == Kind::Directory;
            let is_skipped = is_kept_aside(&path)
                || root.excludes(&name, is_directory)
                || (is_directory && root.skips(&path));
            if !is_skipped {
                found.push(Found { name, root, kind });
            }
        }
    }
    Ok(())
}

fn position(found: &[Found<'_>], name: &Path) -> Option<usize> {
    found.binary_search_by(|it| it.name.as_path().cmp(name)).ok()
}

/// Returns the position of the file or directory at the end of a chain of links. A shared link cannot lead to an upload.
fn destination(link: &Found<'_>, roots: &[Root], found: &[Found<'_>]) -> Option<usize> {
    let end = link.path().canonicalize().ok()?;
    [link.root].into_iter().chain(roots).find_map(|root| {
        let at = position(found, &root.name.join(end.strip_prefix(&root.canonical).ok()?))?;
        (found[at].kind <= Kind::Directory && (found[at].root.is_shared || !link.root.is_shared))
            .then_some(at)
    })
}

/// Returns the position that a link names and its target, unless that target may mean something else on a worker.
fn next_hop<'a>(link: &'a Found<'_>, found: &[Found<'_>]) -> Option<(usize, &'a Path)> {
    let (Kind::Link(target), mut name) = (&link.kind, link.name.parent()?.to_owned()) else { return None };
    for part in target.components() {
        match part {
            Component::ParentDir => _ = name.pop(),
            Component::Normal(part) => name.push(part),
            _ => {}
        }
    }
    let is_inside =
        link_stays_inside(link.below_root().as_os_str().as_bytes(), target.as_os_str().as_bytes());
    is_inside.then_some((position(found, &name)?, target))
}

/// Returns the shortest target for a link at `link` that leads to `end`.
fn relative(link: &Path, end: &Path) -> PathBuf {
    let directory = link.parent().unwrap_or(link);
    let common = directory.iter().zip(end).take_while(|(one, other)| one == other).count();
    let ups = directory.iter().skip(common).map(|_| Component::ParentDir);
    let target: PathBuf = ups.chain(end.components().skip(common)).collect();
    if target.as_os_str().is_empty() { ".".into() } else { target }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_kept_only_if_their_chains_end_in_an_upload() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        fs::create_dir_all(path("src/sub")).unwrap();
        for name in ["src/file", "outside", "extra", "shared"] {
            fs::write(path(name), "").unwrap();
        }
        let absolute = path("src/file");
        let links = [
            ("src/one", "./file", Some("./file")),
            ("src/two", "one", Some("one")),
            ("src/sub/up", "..", Some("..")),
            ("src/sub/absolute", absolute.to_str().unwrap(), Some("../file")),
            ("src/detour", "sub/up/../src/two", Some("file")),
            ("src/other", "../shared", Some("../shared")),
            ("src/escape", "sub/up/../outside", None),
            ("src/indirect", "escape", None),
            ("src/dangling", "missing", None),
            ("src/loop", "loop", None),
        ];
        for (name, target, _) in links.into_iter().chain([("src/named", "../extra", None)]) {
            std::os::unix::fs::symlink(target, path(name)).unwrap();
        }
        let roots = ["src", "src/named", "shared"]
            .map(|it| Root::new(top.path(), it.as_ref(), it == "shared").unwrap());
        let found = find(&roots, &[]).unwrap();
        let get = |name: &str| &found[position(&found, name.as_ref()).unwrap()];
        for (name, _, kept) in links {
            assert!(get(name).kind == kept.map_or(UNSENT_TARGET, |it| Kind::Link(it.into())), "{name}");
        }
        assert!(get("src/named").is_file());
        let is_reserved = |it: &Found<'_>| matches!(it.kind, Kind::Skipped(why) if why.contains("reserved"));
        assert!(find(&roots, &["src/two"]).unwrap().iter().any(is_reserved));
    }
}
