//! Small records about earlier runs, in the user's cache directory. A batch also runs if that directory is unusable.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::local_files::user_cache;

const FORMAT: u8 = 1;

/// Returns the record with a relative path, unless it is missing or unreadable.
pub(super) fn read<T: DeserializeOwned>(name: &str) -> Option<T> {
    let bytes = fs::read(user_cache()?.join(name)).ok()?;
    postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
}

pub(super) fn remove(name: &str) {
    if let Some(root) = user_cache() {
        let _ = fs::remove_file(root.join(name));
    }
}

pub(super) fn write(name: &str, record: &impl Serialize) {
    if let Some(path) = user_cache().map(|root| root.join(name))
        && let Some(directory) = path.parent()
        && let Ok(bytes) = postcard::serialize_with_flavor(record, vec![FORMAT])
    {
        let _ = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .and_then(|()| fs::write(&path, bytes));
    }
}
