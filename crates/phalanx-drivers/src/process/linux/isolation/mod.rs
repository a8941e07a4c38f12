//! Keeps one user's mistake from harming the other users of a worker. This is no defense against hostile code.

pub(super) mod disk;
pub(super) mod limiter;
mod sandbox;
pub(super) mod temporary;

use std::path::{Path, PathBuf};

pub use self::sandbox::IsolationLevel;
pub(super) use self::sandbox::Sandbox;

/// The start of the names of the directories that workers create in their first root.
const PRIVATE_PREFIX: &str = ".phalanx-";

/// The directory, in the first root, that holds the default working directories of tasks.
const HOMES: &str = ".phalanx-home";

const FILE_HINT: &str = "the worker isolates programs: they write only to the working directory, $TMPDIR \
     and drivers.process.writable, and cannot read hidden paths or new entries beside them";

const MOUNT_HINT: &str = "the worker isolates programs, so they cannot mount file systems, as Apptainer and other container \
     tools do: use --image, or a worker without drivers.process.isolation";

/// Returns a hint if a program's output reports `EACCES`, or `EPERM` for a mount. The kernel reports Landlock's denials
/// only to root.
pub(super) fn denial_hint(output: &[u8]) -> Option<&'static str> {
    let has = |text: &[u8], words: &[u8]| text.windows(words.len()).any(|it| it.eq_ignore_ascii_case(words));
    let is_denied_mount = |line: &[u8]| has(line, b"mount") && has(line, b"not permitted");

    if output.split(|byte| *byte == b'\n').any(is_denied_mount) {
        return Some(MOUNT_HINT);
    }
    has(output, b"permission denied").then_some(FILE_HINT)
}

/// The exceptions to the rule that an isolated program reads everything, and writes only its own directories.
#[derive(Debug, Clone, Default)]
pub struct Isolation {
    /// The paths that all programs may write.
    pub writable: Vec<PathBuf>,
    /// The paths that no program may read or write.
    pub hidden: Vec<PathBuf>,
}

impl Isolation {
    /// Returns whether callers are refused this real path as a working directory. A root may be inside a hidden path.
    pub(super) fn hides(&self, directory: &Path, roots: &[PathBuf]) -> bool {
        let root = roots.iter().filter(|root| directory.starts_with(root)).max();
        let mut below_root = directory.ancestors().take_while(|it| root.is_none_or(|root| it != root));
        let hidden: Vec<_> = self.hidden.iter().flat_map(|path| path.canonicalize()).collect();
        below_root.any(|path| is_private(path) || hidden.iter().any(|it| it == path))
    }
}

fn is_private(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PRIVATE_PREFIX.as_bytes()))
}

/// Returns the default working directory of a user's tasks.
pub(super) fn home(root: &Path, user: &str) -> PathBuf {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    match !user.is_empty() && !user.starts_with('.') && user.bytes().all(is_plain) {
        true => root.join(HOMES).join(user),
        false => root.join(HOMES).join(format!("+{:.16}", blake3::hash(user.as_bytes()).to_hex().as_str())),
    }
}
