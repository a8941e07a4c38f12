//! A file that holds disk space back from other programs. It shrinks when one of the node's databases finds the disk full.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::permissions;

/// The space that one failed write releases. Another program may take whatever the write leaves of it.
const STEP_BYTES: u64 = 64 << 10;

#[derive(Debug, Clone)]
pub(super) struct Reserve(PathBuf);

impl Reserve {
    pub(super) fn new(state_path: &Path) -> Self {
        Self(state_path.with_extension("reserve"))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.metadata().map_or(0, |file| file.len())
    }

    pub(super) fn grow_to(&self, bytes: u64) -> io::Result<()> {
        let mut file = locked(permissions::open(&self.0)?);
        #[cfg(target_os = "linux")]
        if rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes).is_ok() {
            return Ok(());
        }
        // A file system with compression would not store zeros.
        let mut content = vec![0; bytes.saturating_sub(file.seek(SeekFrom::End(0))?) as usize];
        blake3::Hasher::new().finalize_xof().fill(&mut content);
        file.write_all(&content)
    }

    /// Releases some space if `error` reports a full disk. Returns whether it has.
    pub(super) fn release_for(&self, error: &io::Error) -> bool {
        let shrink = || {
            let file = locked(OpenOptions::new().write(true).open(&self.0)?);
            let bytes = file.metadata()?.len();
            file.set_len(bytes.saturating_sub(STEP_BYTES)).map(|()| bytes > 0)
        };
        matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) && shrink().unwrap_or(false)
    }
}

/// Without the lock, concurrent changes could leave a hole in the file, which only makes the reserve smaller.
fn locked(file: File) -> File {
    let _ = file.lock();
    file
}
