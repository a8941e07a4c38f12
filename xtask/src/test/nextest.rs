//! The nextest configuration. It terminates and fails a test that hangs, so that the rest of the run
//! continues.

use std::path::Path;

/// The path of the nextest settings, relative to the workspace root. The workspace's own
/// `.config/nextest.toml` takes precedence.
const SETTINGS: &str = "xtask/src/test/nextest.toml";

/// Returns the value for nextest's `--tool-config-file`.
pub(super) fn tool_configuration(root: &Path) -> String {
    format!("xtask:{}", root.join(SETTINGS).display())
}

/// Returns the number of tests to run at once: two per core, because most tests wait for the network or a
/// process. CPU-bound tests take two slots (see `nextest.toml`).
pub(super) fn threads() -> usize {
    2 * std::thread::available_parallelism().map_or(1, usize::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Workspace;

    #[test]
    fn settings_file_exists() {
        let root = Workspace::load().expect("the tests run inside the workspace").root;
        assert!(root.join(SETTINGS).exists());
    }
}
