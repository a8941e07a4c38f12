//! The user's table of file hashes, with which a cached run skips reading unchanged files.

use std::sync::{Arc, LazyLock};

use phalanx_batch::internal::{FileHashes, Refresh, Spec};

use crate::local_files::{HASHES, user_cache};

/// Returns the table if the batch is cached. A refresh reads every file, in case a file system has hidden a change.
pub fn known_hashes(spec: &Spec) -> Option<&'static Arc<FileHashes>> {
    static TABLE: LazyLock<Arc<FileHashes>> = LazyLock::new(|| {
        let stored = user_cache().and_then(|root| FileHashes::open(&root.join(HASHES)).ok());
        Arc::new(stored.unwrap_or_else(FileHashes::in_memory))
    });
    static REFRESHING: LazyLock<Arc<FileHashes>> = LazyLock::new(|| Arc::new(TABLE.refreshing()));

    spec.is_cached().then(|| if spec.has::<Refresh>() { &*REFRESHING } else { &*TABLE })
}
