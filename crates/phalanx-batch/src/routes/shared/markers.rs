//! Determines whether a missing marker was deleted, or is on a file system that this worker has not mounted.
//!
//! A batch's *marker* is the hidden directory that the submitting client creates in the output directory. The client
//! cannot identify its file system to a worker, because device and inode numbers differ between machines. So each worker
//! remembers the device on which it has seen a marker. If the marker is missing later, and its nearest existing ancestor
//! is on that same device, the marker was deleted.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// The number of markers that a worker remembers.
const REMEMBERED_MAX: usize = 1_024;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum MarkerState {
    Present,
    /// The marker was deleted or moved. The file system on which this worker saw it is still mounted.
    Deleted,
    /// The marker is not at its path, but may exist on a file system that this worker has not mounted.
    Unseen,
}

/// The path of each marker directory that this worker has seen, and the device ID of the file system that it was on. The
/// most recently seen marker is last.
#[derive(Clone, Default)]
pub(super) struct SeenMarkers(Arc<Mutex<VecDeque<(PathBuf, u64)>>>);

impl SeenMarkers {
    /// Returns the state of the marker at `path`, and remembers the marker if it is present. Performs blocking I/O.
    pub(super) fn inspect(&self, path: &Path) -> io::Result<MarkerState> {
        match path.symlink_metadata() {
            Ok(metadata) if metadata.is_dir() => {
                self.remember(path, metadata.dev());
                return Ok(MarkerState::Present);
            }
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }

        let nearest = path.ancestors().find(|ancestor| ancestor.symlink_metadata().is_ok());
        let Some(Ok(nearest)) = nearest.map(Path::metadata) else { return Ok(MarkerState::Unseen) };

        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let was_there = seen.iter().any(|(marker, device)| marker == path && *device == nearest.dev());
        Ok(if was_there { MarkerState::Deleted } else { MarkerState::Unseen })
    }

    fn remember(&self, path: &Path, device: u64) {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.retain(|(marker, _)| marker != path);
        if seen.len() == REMEMBERED_MAX {
            seen.pop_front();
        }
        seen.push_back((path.to_owned(), device));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn marker_counts_as_deleted_only_on_the_device_on_which_it_was_seen() {
        let root = tempfile::tempdir().unwrap();
        let out = root.path().join("out");
        let marker = out.join("marker");
        let markers = SeenMarkers::default();
        assert_eq!(markers.inspect(&marker).unwrap(), MarkerState::Unseen);

        fs::create_dir_all(&marker).unwrap();
        assert_eq!(markers.inspect(&marker).unwrap(), MarkerState::Present);

        fs::remove_dir_all(&out).unwrap();
        assert_eq!(markers.inspect(&marker).unwrap(), MarkerState::Deleted);

        std::os::unix::fs::symlink("/dev", &out).unwrap();
        assert_eq!(markers.inspect(&marker).unwrap(), MarkerState::Unseen);
    }
}
