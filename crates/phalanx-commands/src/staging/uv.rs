//! Finds uv, the installer of Python packages.

use std::env;
use std::path::PathBuf;

use phalanx_batch::BatchError;

use crate::error::invalid;

/// Returns the uv that pip has installed beside this program, or else the one in `PATH` or in its installer's directory.
pub fn find() -> Result<PathBuf, BatchError> {
    let sibling = env::current_exe().ok().map(|program| program.with_file_name("uv"));
    let search = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&search).chain(env::home_dir().map(|home| home.join(".local/bin")));
    let mut candidates = sibling.into_iter().chain(directories.map(|directory| directory.join("uv")));
    candidates.find(|path| path.is_absolute() && path.is_file()).ok_or_else(|| {
        invalid("Python environments need uv, which is not in PATH: install it, as with `pip install uv`")
    })
}
