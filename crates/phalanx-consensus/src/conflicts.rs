//! Resolves the conflicts on objects that the cluster writes for itself, about which an operator can do nothing.
//!
//! The merge treats every object alike, because replicas of all versions must agree on its outcome. The service that owns
//! an object then combines the two versions in an ordinary transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use crate::error::StateError;
use crate::handle::Consensus;
use crate::storage::CONFLICTS;
use crate::transaction::Transaction;
use crate::view::View;

/// The delay before a failed resolution is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The values of an object that has lost a merge, by their original keys.
pub type LosingVersion = BTreeMap<String, Bytes>;

/// Returns the writes that add a losing version to the current one, conditional on what they have read. Returns `None` to
/// leave the conflict to the operator, for example if a value cannot be decoded.
type Combine = fn(&View, &LosingVersion) -> Result<Option<Transaction>, StateError>;

impl Consensus {
    /// Combines and deletes every conflict whose root key `is_selected`, until the node stops. Several nodes may do so at
    /// once. Call it on the node's executor.
    pub async fn resolve_conflicts(self, is_selected: fn(&str) -> bool, combine: Combine) {
        let mut changes = self.changes();
        self.opened().await;

        loop {
            match self.resolve_next(is_selected, combine).await {
                Ok(true) => {}
                Ok(false) => {
                    if self.wait_for_change(&mut changes, CONFLICTS).await.is_err() {
                        return;
                    }
                }
                Err(StateError::Stopped) => return,
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Resolves one conflict, and returns whether there was one.
    async fn resolve_next(
        &self,
        is_selected: fn(&str) -> bool,
        combine: Combine,
    ) -> Result<bool, StateError> {
        if self.local_status().conflicts == 0 {
            return Ok(false);
        }

        let resolution = self.local_view(move |view| next_resolution(view, is_selected, combine)).await?;
        let Some(resolution) = resolution.flatten() else { return Ok(false) };
        self.commit_large(resolution).await.map(|_| true)
    }
}

fn next_resolution(
    view: &View,
    is_selected: fn(&str) -> bool,
    combine: Combine,
) -> Result<Option<Transaction>, StateError> {
    let mut start = String::new();
    while let Some(conflict) = view.seek(CONFLICTS, &start)? {
        start = format!("{}\x01", conflict.key);
        let Some((_time, root)) = conflict.key[CONFLICTS.len()..].split_once('/') else { continue };
        if !is_selected(root) {
            continue;
        }

        let children = format!("{}\0", conflict.key);
        let prefix_len = conflict.key.len() - root.len();
        let mut version = LosingVersion::from([(root.to_owned(), conflict.value)]);
        for child in view.entries(&children)? {
            version.insert(child.key[prefix_len..].to_owned(), child.value);
        }

        if let Some(writes) = combine(view, &version)? {
            let unresolved = writes.if_revision(&conflict.key, conflict.revision);
            return Ok(Some(unresolved.delete(&conflict.key).delete_prefix(children)));
        }
    }
    Ok(None)
}
