//! The private `TMPDIR` in the directory of a slot or a task.
//!
//! Programs such as Python's `multiprocessing` create Unix sockets there, whose paths are limited to 107 bytes. The
//! variable therefore leads through a short symbolic link.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::process::orphans::mark_of;

pub(in crate::process) const NAME: &str = ".phalanx-tmp";

fn link_path(parent: &Path) -> PathBuf {
    format!("/dev/shm/phalanx-{:x}", mark_of(parent)).into()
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
