//! The private `TMPDIR` of a slot or a task. It is outside the working directory, where `git clean` would delete it.
//!
//! Programs such as Python's `multiprocessing` create Unix sockets there, whose paths are limited to 107 bytes. The
//! variable therefore leads through a short symbolic link.

use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::items::directory::Directory;
use crate::process::linux::orphans::mark_of;

pub(in crate::process) const NAME: &str = ".phalanx-tmp";

/// Returns the directory that holds [`NAME`] for a slot.
pub(in crate::process) fn beside(slot: &Path) -> PathBuf {
    slot.with_extension("tmp")
}

/// Returns whether [`NAME`] in `parent` is an empty directory with its original mode.
pub(in crate::process) fn is_fresh(parent: &Directory) -> bool {
    let path = parent.entry(NAME);
    path.symlink_metadata().is_ok_and(|it| it.mode() & 0o777 == 0o700)
        && fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

pub(in crate::process) fn reset(parent: &Directory) -> io::Result<()> {
    if !is_fresh(parent) {
        parent.remove(NAME.as_ref())?;
        parent.descend(NAME.as_ref(), Some(None))?;
    }
    Ok(())
}

fn link_path(parent: &Path) -> PathBuf {
    format!("/dev/shm/phalanx-{:x}", mark_of(parent)).into()
}

/// The environment variable with options for every Java virtual machine.
pub(in crate::process) const JAVA_OPTIONS: &str = "JAVA_TOOL_OPTIONS";

/// Returns the start of [`JAVA_OPTIONS`] that makes Java use `directory`, because it ignores `TMPDIR`. A later option overrides it.
pub(in crate::process) fn java_option(directory: &Path) -> String {
    format!("-Djava.io.tmpdir=\"{}\" ", directory.display())
}

/// Returns the value of `TMPDIR` for the directory [`NAME`] in `parent`. Without a link, that is its real path.
pub(in crate::process) fn link(parent: &Path) -> PathBuf {
    let link = link_path(parent);
    unlink(parent);
    if symlink(parent, &link).is_ok() { link.join(NAME) } else { parent.join(NAME) }
}

pub(in crate::process) fn unlink(parent: &Path) {
    let _ = fs::remove_file(link_path(parent));
}
