//! A file lock that ends when its owner drops it.

use std::fs::File;

/// A locked file, which is unlocked on drop.
///
/// Closing the file is not enough. A child that another thread is starting shares the lock until its `exec`, so
/// an attempt to lock the file again could fail.
#[derive(Debug)]
#[must_use = "dropping the value releases the lock"]
pub(crate) struct FileLock(pub(crate) File);

impl Drop for FileLock {
    fn drop(&mut self) {
        // If this fails, closing the file still releases the lock.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_ends_although_a_copy_of_its_descriptor_is_open() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lock = FileLock(file.reopen().unwrap());
        lock.0.try_lock().unwrap();
        let _inherited = lock.0.try_clone().unwrap();
        assert!(file.as_file().try_lock().is_err());

        drop(lock);
        file.as_file().try_lock().unwrap();
    }
}
