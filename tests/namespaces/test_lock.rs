//! A file lock that runs these tests one at a time, even across processes.

use std::fs::File;

/// The lock that the running test holds. It is released on drop.
pub(crate) struct TestLock(#[allow(dead_code, reason = "closing the file releases the lock")] File);

impl TestLock {
    /// Blocks until the lock is available.
    pub(crate) fn acquire() -> Self {
        // Use cargo's temporary directory for integration tests, in which other users cannot create files.
        let path = concat!(env!("CARGO_TARGET_TMPDIR"), "/namespaces.lock");
        let opened = File::options().create(true).append(true).open(path);
        let file = opened.unwrap_or_else(|error| panic!("{path}: {error}; these tests need root"));
        file.lock().unwrap();
        Self(file)
    }
}
