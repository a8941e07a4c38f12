//! The free space in the temporary directory.

use std::env::temp_dir;

/// The size of the unread outputs above which no item starts, unless an eighth of the free space is less.
const BACKLOG_BYTES_MAX: u64 = 256 << 20;

/// Returns the free space and the size of the file system. One without a limit reports a size of zero.
fn space() -> Option<[u64; 2]> {
    let disk = rustix::fs::statvfs(temp_dir()).ok().filter(|disk| disk.f_blocks > 0)?;
    Some([disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize)))
}

pub(super) fn backlog_bytes_max() -> u64 {
    space().map_or(u64::MAX, |[free, _]| free / 8).min(BACKLOG_BYTES_MAX)
}

/// Returns whether the node may refuse a write. It reserves 1 GiB or a tenth of the disk, and writes up to 32 MiB
/// at once.
pub fn is_disk_full() -> bool {
    space().is_some_and(|[free, total]| free < (total / 10).min(1 << 30) + (32 << 20))
}

/// Returns the advice for an error that a lack of space may have caused.
pub fn space_hint() -> String {
    let free = space().map(|[free, _]| format!(" ({} MiB free)", free >> 20)).unwrap_or_default();
    format!("if {} is too small{free}, set TMPDIR to a larger directory", temp_dir().display())
}
