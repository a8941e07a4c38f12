//! Finds out whether any control node delivers notices. The module `api::notifications` has the ledger that records it.

use phalanx::{Control, NodeId};

/// The key of the ledger.
pub(crate) const KEY: &str = "notices\0";

/// The format version of the stored ledger, which is its first byte.
pub(crate) const FORMAT: u8 = 1;

/// How long a claim lasts after its last renewal. After that, another control node may become the sender.
pub(crate) const CLAIM_MS: u64 = 10 * 60_000;

pub(crate) const NO_SENDER: &str =
    "no control node delivers notices: set `notify` on the control nodes, and restart them";

pub(crate) fn is_claimed(renewed_ms: u64, now_ms: u64) -> bool {
    now_ms.abs_diff(renewed_ms) < CLAIM_MS
}

/// Returns a warning for a batch that asks for a notice, if it is known that no control node delivers notices.
pub(crate) async fn warning(control: &Control) -> Option<String> {
    if let Some(ledger) = control.consensus().local_entry(KEY.to_owned()).await.ok()? {
        let (_sender, renewed_ms): (NodeId, u64) =
            postcard::from_bytes(ledger.value.strip_prefix(&[FORMAT])?).ok()?;
        if is_claimed(renewed_ms, control.certificates().cluster_time_ms()) {
            return None;
        }
    }
    Some(format!("the batch will give no notice, because {NO_SENDER}"))
}
