//! A node's channel to the parent: JSON lines on stdout.

use std::io::Write;

use crate::protocol::Notice;

/// Writes a notice to the parent and flushes it, so that it arrives even if this process is killed next.
pub(crate) fn notify(notice: &Notice) {
    let Ok(mut line) = serde_json::to_string(notice) else { return };
    line.push('\n');
    let mut out = std::io::stdout().lock();
    // The write fails only if the parent is gone, and the node then exits when its stdin closes.
    let _ = out.write_all(line.as_bytes()).and_then(|()| out.flush());
}
