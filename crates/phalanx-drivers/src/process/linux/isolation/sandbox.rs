//! Restricts the file access and the signals of a process with Landlock. See landlock(7).
//!
//! A Landlock rule allows a whole tree, and none denies. To leave out a hidden path, the rules name the other entries of
//! each directory above it. Those directories cannot be listed, and their later entries are out of reach.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use landlock::{
    ABI, Access, AccessFs, BitFlags, CompatLevel, Compatible, PathBeneath, Ruleset, RulesetAttr,
    RulesetCreated, RulesetCreatedAttr, Scope, make_bitflags,
};
use phalanx_base::sorted::SortedSet;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

use super::is_private;
use crate::fault::Fault;

type Rights = BitFlags<AccessFs>;

const READ: Rights = make_bitflags!(AccessFs::{Execute | ReadFile | ReadDir | ResolveUnix});
const USE_FILES: Rights = make_bitflags!(AccessFs::{ReadFile | WriteFile | Truncate | ResolveUnix});

/// Semaphores and shared memory are files here. Nobody may list the directory, so their random names, and those of
/// secret files, keep them private.
const SHARED_MEMORY: &str = "/dev/shm";

/// The directory in which C's `tmpfile` opens unnamed files, regardless of `TMPDIR`. The sandbox supports that by
/// allowing reads and writes here, but not the creation or removal of entries.
const SYSTEM_TEMPORARY: &str = "/tmp";

/// How much of the isolation a kernel supports. Each level includes the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IsolationLevel {
    /// Landlock is unavailable, or so old that it forbids moving files between directories.
    Limits,
    /// File access is restricted.
    Files,
    /// Signals are restricted.
    Signals,
    /// Connections to Unix sockets are restricted.
    Full,
}

impl IsolationLevel {
    /// Queries the kernel.
    #[must_use]
    pub fn detect() -> Self {
        let strict = || Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
        if strict().handle_access(AccessFs::Refer).and_then(Ruleset::create).is_err() {
            Self::Limits
        } else if strict().scope(Scope::Signal).is_err() {
            Self::Files
        } else if strict().handle_access(AccessFs::ResolveUnix).is_err() {
            Self::Signals
        } else {
            Self::Full
        }
    }

    /// Returns the value of the worker's label `isolation`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Limits => "limits",
            Self::Files => "files",
            Self::Signals => "signals",
            Self::Full => "full",
        }
    }
}

/// The paths that one program may use. It may also read everything that is not hidden.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::process) struct Sandbox {
    /// The first root, whose private directories are hidden.
    pub(in crate::process) root: PathBuf,
    pub(in crate::process) hidden: Vec<PathBuf>,
    /// These paths may be inside hidden ones. Hidden paths inside them stay hidden.
    pub(in crate::process) readable: Vec<PathBuf>,
    pub(in crate::process) writable: Vec<PathBuf>,
}

impl Sandbox {
    /// Restricts the calling thread, and the threads and processes that it starts.
    pub(in crate::process) fn enter(&self) -> io::Result<()> {
        self.restrict().map_err(|error| io::Error::new(error.kind(), format!("cannot isolate it: {error}")))
    }

    /// Returns whether a rule for `directory` would also cover a hidden path or a root.
    fn protects_any_in(&self, directory: &str) -> bool {
        let Ok(top) = fs::metadata(directory) else { return true };
        let paths = self.hidden.iter().chain(&self.readable);
        paths
            .map(|path| path.canonicalize().unwrap_or_else(|_| path.clone()))
            .any(|path| path.ancestors().flat_map(fs::metadata).any(|it| inode(&it) == inode(&top)))
    }

    fn restrict(&self) -> io::Result<()> {
        let all = AccessFs::from_all(ABI::V3) | AccessFs::ResolveUnix;
        let ruleset = Ruleset::default().handle_access(all).and_then(|it| it.scope(Scope::Signal)?.create());
        let mut rules =
            Rules { ruleset: ruleset.map_err(io::Error::other)?, root: &self.root, hidden: Vec::new() };
        for path in &self.hidden {
            rules.hidden.extend(if_reachable(path.canonicalize())?.filter(|path| is_exposed(path)));
        }
        rules.allow("/dev", USE_FILES)?;
        // CUDA names its threads through this file system.
        rules.allow("/proc", USE_FILES)?;
        rules.allow(SHARED_MEMORY, USE_FILES | AccessFs::MakeReg | AccessFs::RemoveFile)?;
        if !self.protects_any_in(SYSTEM_TEMPORARY) {
            rules.allow(SYSTEM_TEMPORARY, USE_FILES)?;
        }
        self.writable.iter().try_for_each(|path| rules.allow(path, all))?;
        self.readable.iter().try_for_each(|path| rules.allow(path, READ))?;
        rules.hidden.extend(if_reachable(fs::canonicalize(SHARED_MEMORY))?);
        rules.allow("/", READ)?;
        rules.ruleset.restrict_self().map(drop).map_err(io::Error::other)
    }
}

struct Rules<'a> {
    ruleset: RulesetCreated,
    root: &'a Path,
    hidden: Vec<PathBuf>,
}

impl Rules<'_> {
    /// Allows a tree, except for the hidden paths in it.
    fn allow(&mut self, top: impl AsRef<Path>, rights: Rights) -> io::Result<()> {
        let Some(top) = if_reachable(top.as_ref().canonicalize())? else { return Ok(()) };
        let hidden: Vec<_> =
            self.hidden.iter().map(PathBuf::as_path).filter(|it| it.starts_with(&top)).collect();
        let above = hidden.iter().copied().chain([self.root]).flat_map(Path::ancestors);
        let excluded: SortedSet<_> = above.filter(|path| path.starts_with(&top)).collect();
        // A rule belongs to an inode, which a bind mount or a hard link may give a second name.
        let inodes: SortedSet<_> = excluded.iter().flat_map(fs::metadata).map(|it| inode(&it)).collect();
        let mut add = |path: &Path| -> io::Result<()> {
            let opened =
                rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty());
            if let Some(file) = if_reachable(opened.map(File::from).map_err(Into::into))?
                && file.metadata().is_ok_and(|it| !inodes.contains(&inode(&it)))
            {
                (&mut self.ruleset).add_rule(PathBeneath::new(file, rights)).map_err(io::Error::other)?;
            }
            Ok(())
        };
        if excluded.is_empty() {
            return add(&top);
        }
        for directory in excluded.iter().filter(|path| !hidden.iter().any(|it| path.starts_with(it))) {
            for entry in if_reachable(fs::read_dir(directory))?.into_iter().flatten().flatten() {
                // The target of a link decides about it, and the rules for writing cover the devices.
                let is_covered =
                    |it: fs::FileType| it.is_symlink() || (it.is_char_device() && rights == READ);
                let path = entry.path();
                if !entry.file_type().is_ok_and(is_covered)
                    && !is_private(&path)
                    && !excluded.contains(&*path)
                {
                    add(&path)?;
                }
            }
        }
        Ok(())
    }
}

fn inode(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// Returns `false` if file permissions already keep this user out, so that the directories above need not be split.
fn is_exposed(path: &Path) -> bool {
    let user = rustix::process::geteuid();
    user.is_root() || !path.metadata().is_ok_and(|it| it.uid() != user.as_raw() && it.mode() & 0o077 == 0)
}

/// Returns `None` for a path that the program could not use either, such as a missing one or a stale mount.
fn if_reachable<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.lacks_resources() => Err(error),
        result => Ok(result.ok()),
    }
}
