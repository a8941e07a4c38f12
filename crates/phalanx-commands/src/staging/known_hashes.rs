//! The user's table of file hashes, with which a cached run skips reading unchanged files.

use std::sync::{Arc, LazyLock};

use phalanx_batch::internal::{FileHashes, Refresh, Spec};

use crate::local_files::{HASHES, user_cache};

/// Returns the table if a batch may rely on it. A refresh reads every file, in case a file system has hidden a change.
pub fn known_hashes(spec: &Spec) -> Option<&'static Arc<FileHashes>> {
    static TABLE: LazyLock<Arc<FileHashes>> = LazyLock::new(|| {
        let stored = user_cache().and_then(|root| FileHashes::open(&root.join(HASHES)).ok());
        Arc::new(stored.unwrap_or_else(FileHashes::in_memory))
    });

    (spec.is_cached() && !spec.has::<Refresh>()).then(|| &*TABLE)
}
